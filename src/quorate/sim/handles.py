"""The callbacks in the scheduler's queues, and the gates through which they pass."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, Final, Protocol

OPEN: Final = 0
STALLED: Final = 1
DEAD: Final = 2


class Gate:
    """Whether callbacks of one process run now (open), queue in order (stalled) or are dropped (dead)."""

    __slots__ = ("backlog", "loop", "number", "state")

    def __init__(self, number: int) -> None:
        self.state = OPEN
        # The host's number in the trace hash; 0 is the world itself.
        self.number = number
        # The event loop to enter before a callback runs; None at core level.
        self.loop: asyncio.AbstractEventLoop | None = None
        self.backlog: list[Happening | SimHandle] = []


class Happening:
    """One callback of the world or of a core-level host: cheaper than an asyncio handle."""

    __slots__ = ("_args", "_callback", "gate", "is_cancelled")

    _context = None

    def __init__(self, gate: Gate, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.gate = gate
        self.is_cancelled = False
        self._callback: Callable[..., object] | None = callback
        self._args = args

    def cancel(self) -> None:
        """Cancel the callback; has no effect if it has already run."""
        self.is_cancelled = True
        self._callback = None
        self._args = ()

    def run(self) -> None:
        """Call back."""
        if self._callback is not None:
            self._callback(*self._args)


class SimHandle(asyncio.TimerHandle):
    """What `call_soon` and `call_at` return: an asyncio handle whose time is an integer."""

    __slots__ = ("gate", "when_ns")

    gate: Gate
    # By the host's own monotonic clock; -1 for "as soon as possible".
    when_ns: int
    _callback: Callable[..., object] | None
    _args: Any
    _context: Context
    _cancelled: bool
    _source_traceback = None

    def __init__(
        self, gate: Gate, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None, when_ns: int
    ) -> None:
        # The base class's constructor would look up debug mode and stack frames, and this is the hottest path.
        self.gate = gate
        self.when_ns = when_ns
        self._callback = callback
        self._args = args
        self._context = copy_context() if context is None else context
        self._cancelled = False

    @property
    def is_cancelled(self) -> bool:
        """Whether `cancel` was called."""
        return self._cancelled

    def when(self) -> float:
        """Return the time in seconds by the host's monotonic clock."""
        return self.when_ns / 1e9

    def __hash__(self) -> int:
        return hash(self.when_ns)

    def __eq__(self, other: object) -> bool:
        return self is other

    def __repr__(self) -> str:
        return f"<SimHandle {getattr(self._callback, '__qualname__', self._callback)}>"

    def cancel(self) -> None:
        """Cancel the callback; has no effect if it has already run."""
        self._cancelled = True
        self._callback = None
        self._args = None

    def run(self) -> None:
        """Call back in its context."""
        if self._callback is not None and self._args is not None:
            self._context.run(self._callback, *self._args)


class Picker(Protocol):
    """Chooses among ready callbacks; see `RandomOrder`."""

    held: list[tuple[float, int, SimHandle]]

    def pick(self, ready: deque[Happening | SimHandle]) -> Happening | SimHandle:
        """Remove and return the handle that runs next."""

    def release(self, ready: deque[Happening | SimHandle]) -> None:
        """Put the held callbacks back."""
