"""A cache in two levels: entries in the cluster, and copies of them in each process.

Every key and every tag has a guard: a key with a random token, which an invalidation deletes. A loader reads the tokens
before it loads and stores them in the entry. An entry counts only while all its tokens are current, so a slow loader
cannot undo an invalidation. A copy is used for a fixed time from the start of the read or load that produced it, so the
bound on staleness depends on no message.

Source: Nishtala et al. 2013, section 3.2.1 (leases).
"""

import asyncio
import contextlib
import functools
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final, Generic, NamedTuple, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from quorate.client import Database, Held
from quorate.kernel import SECOND, hash_key
from quorate.kernel.errors import BadPayload, OperationError, UsageError
from quorate.resilience import single_flight
from quorate.services.calls import Signature
from quorate.services.telemetry import observe
from quorate.services.values import Span, to_seconds

P = ParamSpec("P")
R = TypeVar("R")

LOCAL_BYTES_MAX: Final = 32 << 20
_COPY_OVERHEAD_BYTES: Final = 500
_TAG_COUNT_MAX: Final = 16
_REQUEST_S_MAX: Final = 1.0
_LEASE_S: Final = 3.0
_WAIT_S_MAX: Final = 30.0
# The clock of a process may be slow by this share.
_DRIFT_SHARE: Final = 0.02
_BUCKET_COUNT: Final = 4096
_TAG_PREFIX: Final = "quorate:cache:tag:"

# How many invalidations each client has made, by bucket of guards. Its own copies end at once when a count changes.
_invalidations: Final[WeakKeyDictionary[Database, Counter[int]]] = WeakKeyDictionary()
_is_loading: Final = ContextVar("quorate_cache_loading", default=False)


class _Copy(NamedTuple):
    data: bytes
    # It reflects all invalidations before this time of the monotonic clock.
    as_of_ns: int
    invalidation_count: int


@dataclass(frozen=True)
class _Call:
    """Calls that are equal share one fetch."""

    key: str
    guards: tuple[str, ...]
    invalidation_count: int
    load: Callable[[], Awaitable[object]] = field(compare=False)


class Cached(Generic[P, R]):
    """A function whose results are cached; see `cached`.

    Attributes:
        counts: Hits in this process ("local") and in the cluster ("shared"), and calls of the function ("load").
    """

    def __init__(
        self, db: Database, function: Callable[P, Awaitable[R]], templates: list[str], ttl_s: float, staleness_s: float
    ) -> None:
        functools.update_wrapper(self, function)
        self.counts: Counter[str] = Counter()
        self._db, self._function, self._ttl_s = db, function, ttl_s
        self._signature = Signature(function, templates)
        self._staleness_ns = round(min(staleness_s, ttl_s) * (1 - _DRIFT_SHARE) * SECOND)
        # Not the time of the event loop: uvloop reads it once per turn, so it can miss a pause.
        self._now = db.executor.env.clock.now
        self._invalidations = _invalidations.setdefault(db, Counter())
        self._copies: OrderedDict[str, _Copy] = OrderedDict()
        self._local_bytes = 0
        self._fetch_together = single_flight(self._fetch)

    async def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Return the result from this process, from the cluster, or from the function."""
        call = self._describe(*args, **kwargs)
        # The loader of another entry would store a stale copy for its whole ttl.
        oldest_ns = self._now() - (0 if _is_loading.get() else self._staleness_ns)
        copy = self._copies.get(call.key)
        if copy is not None and copy.as_of_ns > oldest_ns and copy.invalidation_count == call.invalidation_count:
            self.counts["local"] += 1
        else:
            copy = await self._fetch_together(call)
            if copy.as_of_ns < oldest_ns:  # that fetch began too long before this call; the next begins after it
                copy = await self._fetch_together(call)
        result: R = self._signature.decode(copy.data)
        return result

    async def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Discard the result for these arguments. Call it after the source has changed."""
        await _invalidate(self._db, self._describe(*args, **kwargs).guards[0])

    async def warm(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Load the result for these arguments now, with a new ttl. Meanwhile, callers get the previous one."""
        call = self._describe(*args, **kwargs)
        async with self._db.lock(call.key, lease=_LEASE_S) as held:
            tokens = await self._reserve(call)
            await self._store(call, tokens, await self._load(call), held)

    def _describe(self, *args: P.args, **kwargs: P.kwargs) -> _Call:
        key, *tags = self._signature.keys(args, kwargs)
        guards = ("quorate:cache:key:" + key, *(_TAG_PREFIX + tag for tag in tags))
        count = sum(self._invalidations[hash_key(guard) % _BUCKET_COUNT] for guard in guards)
        return _Call("quorate:cache:entry:" + key, guards, count, functools.partial(self._function, *args, **kwargs))

    async def _fetch(self, call: _Call) -> _Copy:
        """Read the entry, or load and store it. If the cluster fails, only load it."""
        lock, held, tokens = self._db.lock(call.key, lease=_LEASE_S), None, None
        try:
            with contextlib.suppress(OperationError, TimeoutError):
                if copy := await self._read(call):
                    return copy
                async with asyncio.timeout(_WAIT_S_MAX):
                    held = await lock.acquire()
                if copy := await self._read(call):
                    return copy
                tokens = await self._reserve(call)
            copy = await self._load(call)
            if held is not None and tokens is not None:
                with contextlib.suppress(OperationError, TimeoutError):
                    async with asyncio.timeout(_REQUEST_S_MAX):
                        await self._store(call, tokens, copy, held)
            return copy
        finally:
            if held is not None:
                await lock.release()

    async def _read(self, call: _Call) -> _Copy | None:
        as_of_ns = self._now()
        with observe("cache.read", self._signature.name):
            async with asyncio.timeout(_REQUEST_S_MAX):
                entry, *current = await asyncio.gather(*map(self._db.get, (call.key, *call.guards)))
        if entry is None:
            return None
        tokens, data = msgspec.msgpack.decode(entry)
        if tokens != current:
            return None
        try:
            self._signature.decode(data)
        except BadPayload:  # from another version of the program
            return None
        self.counts["shared"] += 1
        return self._keep(call, data, as_of_ns)

    async def _reserve(self, call: _Call) -> list[bytes]:
        """Create the guards that are missing, make them outlast the entry, and return their tokens."""
        keep_ms = round((self._ttl_s + _WAIT_S_MAX) * 1000)

        async def reserve(guard: str) -> bytes:
            async with self._db.transaction() as tx:
                tx.execute("SET", guard, self._db.executor.rng.randbytes(12), "NX", "PX", keep_ms)
                tx.execute("PEXPIRE", guard, keep_ms, "GT")
                tx.execute("GET", guard)
            return bytes(tx.replies[-1])

        return await asyncio.gather(*map(reserve, call.guards))

    async def _load(self, call: _Call) -> _Copy:
        as_of_ns, was_loading = self._now(), _is_loading.get()
        self.counts["load"] += 1
        _is_loading.set(True)
        try:
            with observe("cache.load", self._signature.name):
                return self._keep(call, self._signature.encode(await call.load()), as_of_ns)
        finally:
            _is_loading.set(was_loading)

    async def _store(self, call: _Call, tokens: list[bytes], copy: _Copy, held: Held) -> None:
        # Entries that were loaded together must not expire together.
        ttl_s = self._ttl_s * self._db.executor.rng.uniform(0.9, 1)
        await self._db.put(call.key, msgspec.msgpack.encode((tokens, copy.data)), ttl=ttl_s, while_held=held)

    def _keep(self, call: _Call, data: bytes, as_of_ns: int) -> _Copy:
        if old := self._copies.pop(call.key, None):
            self._local_bytes -= len(old.data)
        copy = self._copies[call.key] = _Copy(data, as_of_ns, call.invalidation_count)
        self._local_bytes += len(data)
        while self._local_bytes + len(self._copies) * _COPY_OVERHEAD_BYTES > LOCAL_BYTES_MAX:
            self._local_bytes -= len(self._copies.popitem(last=False)[1].data)
        return copy


async def _invalidate(db: Database, guard: str) -> None:
    try:
        await db.delete(guard)
    finally:
        _invalidations.setdefault(db, Counter())[hash_key(guard) % _BUCKET_COUNT] += 1


async def invalidate(db: Database, *, tag: str) -> None:
    """Discard all cached results with a tag. The cost does not depend on their number."""
    await _invalidate(db, _TAG_PREFIX + tag)


def cached(
    db: Database, key: str, *, ttl: Span = 60, staleness: Span = 1, tags: Sequence[str] = ()
) -> Callable[[Callable[P, Awaitable[R]]], Cached[P, R]]:
    """Decorate a function so that its results are cached in the cluster and in this process.

    Args:
        db: Stores the results.
        key: A template that is filled in with the arguments, such as "user:{number}".
        ttl: How long the cluster keeps a result.
        staleness: How long after an invalidation other processes may return the old result; 0: not at all.
        tags: Templates of names under which `db.invalidate` discards many results.
    """
    ttl_s, staleness_s = to_seconds(ttl, "ttl", least=0.001), to_seconds(staleness, "staleness")
    if isinstance(tags, str) or len(tags) > _TAG_COUNT_MAX:
        raise UsageError(f"tags must be a list of at most {_TAG_COUNT_MAX} templates, got {tags!r}")
    return lambda function: Cached(db, function, [key, *tags], ttl_s, staleness_s)
