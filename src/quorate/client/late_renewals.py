"""Sends QUORATE.KEEP for leases whose renewal is late; see `node/server/early_renewals.py`.

It needs a connection of its own, because the usual one waits for that renewal. One request carries many leases.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any, Final

from quorate.kernel.errors import QuorateError

_COUNT_MAX: Final = 128


class LateRenewals:
    """The late renewals of one client. `ask` sends a request to its node."""

    def __init__(self, ask: Callable[[list[bytes]], Awaitable[Any]]) -> None:
        self._ask = ask
        self._waiting: dict[asyncio.Future[int], list[bytes]] = {}
        self._task: asyncio.Task[None] | None = None

    async def renew(self, lease: list[bytes]) -> int:
        """Return the epoch of a lease that the node has renewed; otherwise 0."""
        epoch: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiting[epoch] = lease
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._send(), name="send late renewals")
        try:
            return await epoch
        finally:
            del self._waiting[epoch]
            if not self._waiting:
                self._task.cancel()
                self._task = None

    async def _send(self) -> None:
        while batch := list(islice((one for one in self._waiting if not one.done()), _COUNT_MAX)):
            try:
                epochs = await self._ask([b"QUORATE.KEEP", *(word for one in batch for word in self._waiting[one])])
            except QuorateError:
                epochs = [0] * len(batch)
            for one, epoch in zip(batch, epochs, strict=True):
                if not one.done():
                    one.set_result(epoch)
