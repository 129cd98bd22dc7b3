"""Standard output and standard error for programs that must continue while the reader of these streams has stalled.

A thread writes each stream. The descriptor stays blocking, because other processes share that setting. A caller waits
briefly for its own bytes, so that normally lines keep their order and survive a kill, but never for more than a small
share of its time. If the buffer is full, the oldest lines are dropped, because the last ones explain an exit.
"""

import atexit
import contextlib
import io
import logging
import os
import select
import stat
import sys
import threading
import time
from typing import Any, Final

log = logging.getLogger("quorate.process")

_BUFFER_BYTES_MAX: Final = 4 << 20
_WAIT_S_MAX, _WAIT_SHARE = 0.05, 0.1
_DRAIN_S_MAX: Final = 2.0


class _Outlet(io.RawIOBase):
    def __init__(self, descriptor: int, name: str) -> None:
        self.name = name
        self.dropped_count = 0
        self._descriptor = descriptor
        self._process_id = os.getpid()
        self._changed = threading.Condition()
        self._buffer = bytearray()
        self._is_writing = False
        self._patience_s, self._waited_at = _WAIT_S_MAX, time.monotonic()
        threading.Thread(target=self._run, name=f"write {name}", daemon=True).start()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: Any) -> int:
        if os.getpid() != self._process_id:  # the thread does not exist after fork()
            self._send(bytes(data))
        elif sys.is_finalizing():  # nor does it run now
            if select.select([], [self._descriptor], [], 0)[1]:
                self._send(bytes(data[: select.PIPE_BUF]))
        else:
            with self._changed:
                if (excess_bytes := len(self._buffer) - _BUFFER_BYTES_MAX) > 0:
                    end = self._buffer.find(b"\n", excess_bytes) + 1 or excess_bytes
                    self.dropped_count += self._buffer.count(b"\n", 0, end) or 1
                    del self._buffer[:end]
                self._buffer += data
                self._changed.notify_all()
                self._wait_briefly()
        return len(data)

    def _wait_briefly(self) -> None:
        began = time.monotonic()
        self._patience_s = min(_WAIT_S_MAX, self._patience_s + (began - self._waited_at) * _WAIT_SHARE)
        self._waited_at = began
        if self._patience_s > 0:
            self.drain(self._patience_s)
            self._patience_s -= time.monotonic() - began

    def drain(self, timeout_s: float) -> None:
        if os.getpid() == self._process_id:
            with self._changed:
                self._changed.wait_for(lambda: not self._buffer and not self._is_writing, timeout_s)

    def _run(self) -> None:
        reported_count = 0
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._buffer)
                # Whole lines, and only as many as a pipe keeps apart from those of other processes.
                end = self._buffer.rfind(b"\n", 0, select.PIPE_BUF) + 1 or self._buffer.find(b"\n") + 1 or None
                data, self._is_writing = bytes(self._buffer[:end]), True
                del self._buffer[:end]
            if not self._send(data):
                self.dropped_count += data.count(b"\n")
            elif not self._buffer and (count := self.dropped_count - reported_count):
                reported_count += count
                with contextlib.suppress(Exception):  # of an application's handler; this thread must continue
                    log.warning("%d lines were dropped, because %s was not read", count, self.name)

    def _send(self, data: bytes) -> bool:
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                time.sleep(_WAIT_S_MAX)
            except OSError:
                return False
        return True


_outlets: Final[list[_Outlet]] = []
# Kept, because a stream closes its buffer when it is collected.
_streams: Final[list[object]] = []


def unblock_output() -> None:
    """Replace `sys.stdout` and `sys.stderr` if they lead to a pipe, a socket or a terminal. Call it before logging."""
    for name in ("stdout", "stderr"):
        old = getattr(sys, name)
        # It may be absent or have no descriptor, and a limit may forbid another thread.
        with contextlib.suppress(AttributeError, OSError, ValueError, RuntimeError):
            if not isinstance(old.buffer, _Outlet) and not stat.S_ISREG(os.fstat(old.fileno()).st_mode):
                old.flush()
                if not _outlets:
                    atexit.register(drain_output)
                _outlets.append(outlet := _Outlet(old.fileno(), f"<{name}>"))
                setattr(sys, name, io.TextIOWrapper(outlet, old.encoding, old.errors, line_buffering=True))
                _streams.extend((old, getattr(sys, name)))


def drain_output() -> None:
    """Wait up to two seconds until everything is written. An ordinary exit does this by itself."""
    deadline = time.monotonic() + _DRAIN_S_MAX
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()
    for outlet in _outlets:
        outlet.drain(deadline - time.monotonic())


def dropped_line_count() -> int:
    """Return the number of lines that this process could not write."""
    return sum(outlet.dropped_count for outlet in _outlets)
