"""Delays SIGTERM until an instance has drained, then passes it to the handler that would have got it."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, TypeAlias

from quorate.client import fork_count

_Leave: TypeAlias = Callable[[int], object]


class DelayedSigterm:
    """A handler in front of the current one. Python allows it only in the main thread; elsewhere this does nothing.

    Args:
        delay: Called by the handler. If it returns True, its owner must call `repeat_sigterm` later.
        leave: Called once with an exit status, in place of the default action, which ends the process at once.
    """

    def __init__(self, delay: Callable[[], bool], leave: _Leave | None = None) -> None:
        self._delay, self._leave = delay, leave
        self._is_removed = False
        self._fork_count = fork_count()
        self._previous: Any = None
        if _is_main_thread():
            self._previous = signal.signal(signal.SIGTERM, self) or signal.SIG_DFL
            while isinstance(self._previous, DelayedSigterm) and self._previous._is_removed:
                self._previous = self._previous._previous
            # An event loop learns of signals through a socket, so its handlers cannot be delayed.
            is_of_loop = str(getattr(self._previous, "__module__", "")).startswith(("asyncio.", "uvloop."))
            if is_of_loop or self._previous is signal.SIG_IGN:
                self.remove()

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal."""
        chain: list[DelayedSigterm] = []
        handler: Any = self
        while isinstance(handler, DelayedSigterm):
            if handler._fork_count == fork_count():  # not a handler of the parent process
                if handler._delay():
                    return
                chain.append(handler)
            handler = handler._previous
        if callable(handler):
            handler(number, frame)
            return
        signal.signal(number, handler)
        if leave := next((one._leave for one in chain if one._leave), None):
            leave(128 + number)
        else:
            signal.raise_signal(number)

    def remove(self) -> None:
        """Restore the previous handler, unless a newer one has replaced this one."""
        self._is_removed, self._leave = True, None
        if self._previous is not None and _is_main_thread():
            current = signal.signal(signal.SIGTERM, self._previous)
            if current is not self:
                signal.signal(signal.SIGTERM, current)


@contextlib.contextmanager
def leaving_on_sigterm(leave: _Leave) -> Iterator[None]:
    """Call `leave` on SIGTERM during a block, unless the program has a handler of its own."""
    current = signal.getsignal(signal.SIGTERM)
    with contextlib.ExitStack() as stack:
        if current is signal.SIG_DFL or isinstance(current, DelayedSigterm):
            stack.callback(DelayedSigterm(lambda: False, leave).remove)
        yield


def repeat_sigterm() -> None:
    """Send the signal again, so that it interrupts whatever the main thread waits for."""
    if _is_main_thread():
        signal.raise_signal(signal.SIGTERM)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
