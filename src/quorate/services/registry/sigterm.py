"""Delays SIGTERM until an instance has drained, then passes it to the handler that would have got it."""

import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any


class DelayedSigterm:
    """A handler in front of the current one. Python allows it only in the main thread; elsewhere this does nothing.

    Args:
        delay: Called by the handler. If it returns True, its owner must call `repeat_sigterm` later.
    """

    def __init__(self, delay: Callable[[], bool]) -> None:
        self._delay = delay
        self._previous: Any = None
        if _is_main_thread():
            self._previous = signal.signal(signal.SIGTERM, self) or signal.SIG_DFL
            # An event loop learns of signals through a socket, so its handlers cannot be delayed.
            is_of_loop = str(getattr(self._previous, "__module__", "")).startswith(("asyncio.", "uvloop."))
            if is_of_loop or self._previous is signal.SIG_IGN:
                self.remove()

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal."""
        if self._delay():
            return
        if callable(self._previous):
            self._previous(number, frame)
        else:
            signal.signal(number, self._previous)
            signal.raise_signal(number)

    def remove(self) -> None:
        """Restore the previous handler, unless a newer one has replaced this one."""
        if self._previous is not None and _is_main_thread():
            current = signal.signal(signal.SIGTERM, self._previous)
            if current is not self:
                signal.signal(signal.SIGTERM, current)


def repeat_sigterm() -> None:
    """Send the signal again, so that it interrupts whatever the main thread waits for."""
    if _is_main_thread():
        signal.raise_signal(signal.SIGTERM)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
