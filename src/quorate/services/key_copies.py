"""Copies of the keys with one prefix in this process, which a watch removes when they change.

A copy may be used for a fixed time after the moment at which it was known to be current. At first, that moment is the
start of its read, so the bound on staleness depends on no message. A watch moves the moment forward: after a
linearizable read on the connection of the watch, its node has reported all changes from before that read. If the
process is paused or cut off, no such read succeeds, and all copies become too old.

Keys in ranges are reported late, and leaderless keys not at all. Their copies last only for the fixed time.
"""

import asyncio
import contextlib
import math
import threading
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, cast

from quorate.base.env import restarted
from quorate.client import Database, KeyChange, RemoteExecutor
from quorate.kernel import MILLISECOND, SECOND
from quorate.kernel.errors import QuorateError, Refused

# The clock of a process may be slow by this share.
_DRIFT_SHARE: Final = 0.02
_COPY_OVERHEAD_BYTES: Final = 300
# One value must not push out all others.
_LARGEST_SHARE: Final = 1 / 8
# With three in each period of staleness, one may be slow.
_CONFIRMATION_COUNT: Final = 3
_RETRY_S: Final = 0.5
_RETRY_AFTER_REFUSAL_S: Final = 60.0


class Copy(NamedTuple):
    """A value, or None for a key that does not exist. The times are of the monotonic clock."""

    data: bytes | None
    read_at_ns: int
    expires_at_ns: float


def _size_of(key: bytes, copy: Copy) -> int:
    return len(key) + len(copy.data or b"") + _COPY_OVERHEAD_BYTES


class KeyCopies:
    """Any thread may use it, except that `read` and `follow` run on the loop of the client, which must be remote."""

    def __init__(self, db: Database, prefix: bytes, *, staleness_s: float, bytes_max: int) -> None:
        self._executor, self._prefix = cast("RemoteExecutor", db.executor), prefix
        # Not the time of the event loop: uvloop reads it once per turn, so it can miss a pause.
        self._now = db.executor.env.clock.now
        self._age_ns_max = round(staleness_s * (1 - _DRIFT_SHARE) * SECOND)
        self._interval_s, self._bytes_max = staleness_s / _CONFIRMATION_COUNT, bytes_max
        # Reentrant, because a signal handler or a finalizer may use the cache.
        self._lock = threading.RLock()
        # The least recently used comes first.
        self._copies: OrderedDict[bytes, Copy] = OrderedDict()
        self._size_bytes = 0
        # For each key, the first read in progress. A change removes it, so that its result is not kept.
        self._reads: dict[bytes, object] = {}
        # The watch has reported every change before this time.
        self._confirmed_at_ns: float = -math.inf

    def find(self, key: bytes) -> Copy | None:
        """Return the copy of a key, unless there is none, or it may be too old."""
        now = self._now()
        with self._lock:
            copy = self._copies.get(key)
            if copy is None or now >= copy.expires_at_ns:
                return None
            oldest_ns = now - self._age_ns_max
            if self._confirmed_at_ns <= oldest_ns and copy.read_at_ns <= oldest_ns:
                return None
            self._copies.move_to_end(key)
            return copy

    async def read(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the current values of some keys, and keep copies of them."""
        this_read, read_at_ns = object(), self._now()
        with self._lock:
            for key in keys:
                self._reads.setdefault(key, this_read)
        try:
            requests = [[b"MGET", *keys], *([b"PTTL", key] for key in keys)]
            values, *lifetimes_ms = await asyncio.gather(
                *(self._executor.read(request, "linearizable") for request in requests)
            )
            with self._lock:
                for key, data, lifetime_ms in zip(keys, values, lifetimes_ms, strict=True):
                    # PTTL is -2 for a missing key. If the two replies disagree, the key has just changed.
                    if self._reads.get(key) is this_read and (data is None) == (lifetime_ms == -2):
                        lifetime_ns = math.inf if lifetime_ms < 0 else lifetime_ms * (1 - _DRIFT_SHARE) * MILLISECOND
                        self._keep(key, Copy(data, read_at_ns, read_at_ns + lifetime_ns))
        finally:
            with self._lock:
                for key in keys:
                    if self._reads.get(key) is this_read:
                        del self._reads[key]
        return list(values)

    def discard(self, keys: Iterable[bytes]) -> None:
        """Forget keys that may have changed. A writer calls this after its request, also after an error."""
        with self._lock:
            for key in keys:
                self._reads.pop(key, None)
                self._remove(key)

    def discard_all(self) -> None:
        """Forget all keys."""
        with self._lock:
            self._reads.clear()
            self._copies.clear()
            self._size_bytes = 0

    def check_invariants(self) -> None:
        """Assert what must hold between calls."""
        assert self._size_bytes == sum(_size_of(key, copy) for key, copy in self._copies.items())
        assert self._size_bytes <= self._bytes_max

    def _keep(self, key: bytes, copy: Copy) -> None:
        self._remove(key)
        if (size_bytes := _size_of(key, copy)) <= self._bytes_max * _LARGEST_SHARE:
            self._copies[key] = copy
            self._size_bytes += size_bytes
        while self._size_bytes > self._bytes_max:
            self._remove(next(iter(self._copies)))

    def _remove(self, key: bytes) -> None:
        if (copy := self._copies.pop(key, None)) is not None:
            self._size_bytes -= _size_of(key, copy)

    # -- the watch --------

    @restarted
    async def follow(self) -> None:
        """Watch the prefix until this is cancelled."""
        while True:
            try:
                await self._follow_one_connection()
            except Refused:
                await asyncio.sleep(_RETRY_AFTER_REFUSAL_S)
            except QuorateError:
                await asyncio.sleep(_RETRY_S)

    async def _follow_one_connection(self) -> None:
        is_lost = asyncio.Event()

        def on_change(change: KeyChange | None) -> None:
            if change is None:
                is_lost.set()
            else:
                self.discard([change.key])

        watches = await self._executor.watch_connection()
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(await watches.watch(self._prefix, on_change))
            self.discard_all()  # this watch cannot vouch for them
            if not await watches.can_catch_up(self._prefix):
                await is_lost.wait()
            while not is_lost.is_set():
                asked_at_ns = self._now()
                await watches.catch_up(self._prefix)
                self._confirmed_at_ns = asked_at_ns
                await asyncio.sleep(self._interval_s)
        await asyncio.sleep(_RETRY_S)
