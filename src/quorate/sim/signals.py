"""The signal handlers of an event loop. `Host.stop` calls them."""

from collections.abc import Callable
from typing import Any

from quorate.sim.interfaces import HostLoop


class Signals:
    """Stores handlers in the loop's process, as `signal.signal` does."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:
        """Store a handler."""
        self._loop.incarnation.signal_handlers[sig] = lambda *_: self._loop.enter(callback, *args)

    def remove_signal_handler(self, sig: int) -> bool:
        """Remove a handler; return whether there was one."""
        return self._loop.incarnation.signal_handlers.pop(sig, None) is not None
