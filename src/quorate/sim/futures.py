"""Futures and tasks that hash by serial number instead of address.

asyncio keeps tasks in sets and cancels, gathers and returns them in set order; if they hash by address, that order
changes from process to process even under a fixed PYTHONHASHSEED.
"""

import asyncio
from typing import Any


class SimFuture(asyncio.Future[Any]):
    """A future of the simulated loop."""

    __slots__ = ("birth",)

    birth: int

    def __hash__(self) -> int:
        return self.birth


class SimTask(asyncio.Task[Any]):
    """A task of the simulated loop."""

    __slots__ = ("birth",)

    def __init__(
        self, birth: int, coroutine: Any, *, loop: asyncio.AbstractEventLoop, name: str | None, context: Any = None
    ) -> None:
        # Before the base: its constructor already puts the task into a set.
        self.birth = birth
        super().__init__(coroutine, loop=loop, name=name or f"Task-{birth}", context=context)

    def __hash__(self) -> int:
        return self.birth


def settle(future: asyncio.Future[Any], result: Any = None, error: BaseException | None = None) -> None:
    """Set the result or the error of a future, unless it is done, for example cancelled."""
    if not future.done():
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
