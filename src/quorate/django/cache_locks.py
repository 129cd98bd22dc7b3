"""`cache.lock`, for code that was written for django-redis. It is a key with a timeout, and is not renewed."""

import math
import secrets
import threading
import time
from types import SimpleNamespace
from typing import Self

from quorate.api import SyncDatabase, SyncTransaction
from quorate.kernel.errors import Conflict, LeaseLost


class CacheLock:
    """Has the arguments and the methods of the lock of redis-py. All times are in seconds."""

    def __init__(
        self,
        db: SyncDatabase,
        name: bytes,
        *,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> None:
        self._db = db
        self._name = name
        self._expiry = ("PX", math.ceil(timeout * 1000)) if timeout else ()
        self._sleep_s = sleep
        self._is_blocking = blocking
        self._wait_s_max = blocking_timeout
        # Has the `token` of the last acquisition. A thread whose timeout has passed must not release the next holder.
        self._holder = threading.local() if thread_local else SimpleNamespace()

    def acquire(self, *, blocking: bool | None = None, blocking_timeout: float | None = None) -> bool:
        """Take the lock. Return False if another holder has kept it for too long."""
        wait_s = self._wait_s_max if blocking_timeout is None else blocking_timeout
        is_blocking = self._is_blocking if blocking is None else blocking
        deadline = time.monotonic() + (math.inf if wait_s is None else wait_s)
        token = b"%d" % secrets.randbits(62)  # the cache reads it as a number
        while self._db.execute("SET", self._name, token, "NX", *self._expiry) is None:
            if not is_blocking or time.monotonic() + self._sleep_s > deadline:
                return False
            time.sleep(self._sleep_s)
        self._holder.token = token
        return True

    @property
    def _token(self) -> bytes:
        return getattr(self._holder, "token", b"")

    def locked(self) -> bool:
        """Return whether anyone holds the lock."""
        return self._db.get(self._name) is not None

    def owned(self) -> bool:
        """Return whether this object holds the lock."""
        return self._db.get(self._name) == self._token

    def release(self) -> None:
        """Give up the lock. Raise LeaseLost if this object does not hold it."""
        self._if_owned("DEL", self._name)

    def extend(self, additional_time: float, *, replace_ttl: bool = False) -> bool:
        """Add to the time that is left, or replace that. Raise LeaseLost if this object does not hold the lock."""
        left_ms = 0 if replace_ttl else max(0, self._db.execute("PTTL", self._name))
        self._if_owned("PEXPIRE", self._name, left_ms + math.ceil(additional_time * 1000))
        return True

    def _if_owned(self, *command: str | bytes | int) -> None:
        def change(tx: SyncTransaction) -> None:
            if tx.get(self._name) != self._token:
                raise LeaseLost("this lock of the cache was not acquired, or its timeout has passed")
            tx.execute(*command)

        self._db.run(change)

    def __enter__(self) -> Self:
        if not self.acquire():
            raise Conflict("another client holds this lock of the cache")
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()
