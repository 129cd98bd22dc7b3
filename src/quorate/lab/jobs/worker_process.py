"""A process that calls functions for its parent, one after another.

The standard process pool can wait forever if a process is killed, for example while it writes a result: the parent
holds the writing end of that pipe too. Here only the child holds its end, so its death always ends a wait.
"""

import atexit
import gc
import os
import pickle
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Any


class WorkerProcess:
    """A child of the fork server. It ignores Ctrl-C, which the parent handles, and ends when the parent dies."""

    def __init__(self) -> None:
        context = get_context("forkserver")
        self.connection, other = context.Pipe()
        self.process = context.Process(target=_serve, args=(other,))
        with other:
            self.process.start()
        atexit.register(self.connection.close)  # at its exit, Python waits for the children
        self.call_count = 0
        self._received_count = 0
        self._outcomes: dict[int, tuple[Any, Exception | None]] = {}

    def call(self, function: Callable[..., object], *arguments: object) -> int:
        """Start a call and return its number. If the process has ended, `result` says so."""
        with suppress(ConnectionError):
            self.connection.send((function, arguments))
        self.call_count += 1
        return self.call_count

    def result(self, number: int) -> Any:
        """Return the value of a call, or raise its exception. Raise BrokenProcessPool if the process has ended."""
        while self._received_count < number:
            try:
                data = self.connection.recv_bytes()
            except (EOFError, OSError) as cause:
                raise BrokenProcessPool("a worker process has ended") from cause
            self._received_count += 1
            self._outcomes[self._received_count] = pickle.loads(data)
        value, error = self._outcomes.pop(number)
        if error is not None:
            raise error
        return value

    def end(self) -> None:
        """End the process, whatever it is doing, and wait until it is gone."""
        atexit.unregister(self.connection.close)
        self.connection.close()
        self.process.kill()
        self.process.join()
        self.process.close()


def _serve(connection: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()  # collections would visit the fork server's modules again and again, and copy their pages
    requests: SimpleQueue[bytes] = SimpleQueue()

    # A thread reads, so that the parent can always write, and its end is noticed during a call.
    def read() -> None:
        with suppress(EOFError, OSError):
            while True:
                requests.put(connection.recv_bytes())
        os._exit(1)

    threading.Thread(target=read, daemon=True).start()
    with suppress(ConnectionError):
        while True:
            request = requests.get()
            try:
                function, arguments = pickle.loads(request)
                outcome = pickle.dumps((function(*arguments), None))
            except Exception as error:  # noqa: BLE001  # the parent raises it
                outcome = pickle.dumps((None, error))
            if sys.stdout is not None:
                sys.stdout.flush()  # the process may be ended next
            connection.send_bytes(outcome)
