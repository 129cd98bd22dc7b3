"""The cache backend. All keys of a cache have one prefix, whose hash tag keeps them in one Raft group."""

import contextlib
import fnmatch
import functools
import io
import logging
import pickle
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from quorate.api import SyncDatabase, SyncTransaction
from quorate.client import Database, WrongSettings, fork_count
from quorate.django import cache_copies, cache_keys, internals
from quorate.django.cache_locks import CacheLock
from quorate.django.cache_outages import OUTAGE_ERRORS, failing_fast
from quorate.django.locations import Location, locate_service
from quorate.kernel.errors import Refused, UsageError
from quorate.kernel.stored_names import Unpickler
from quorate.services import Copy, KeyCopies

log = logging.getLogger("quorate.cache")

_OPTIONS: Final = ("MISS_WHEN_DOWN", "SKIP_SETS_WHEN_DOWN", *cache_copies.OPTIONS)
# Django reads them for every backend. They have no effect here.
_OPTIONS_OF_DJANGO: Final = ("MAX_ENTRIES", "CULL_FREQUENCY")
_KEY_BYTES_MAX: Final = 480
_BATCH_COUNT_MAX: Final = 256
_BATCH_BYTES_MAX: Final = 1 << 20
_TIMEOUT_S_MAX: Final = 100 * 365 * 86_400


def _prefix_of_all(location: Location) -> bytes:
    return cache_keys.prefix_of_project(location.name)


def _is_counter(value: object) -> bool:
    return type(value) is int and -(1 << 63) <= value < 1 << 63


def _encode(value: object) -> bytes:
    return b"%d" % value if _is_counter(value) else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)  # type: ignore[str-format]


def _decode(data: bytes) -> Any:
    return Unpickler(io.BytesIO(data)).load() if data.startswith(pickle.PROTO) else int(data)


def _read(db: SyncDatabase, *args: bytes) -> Any:
    return db._loop.run_direct(db._inner.executor.read(list(args), "linearizable"))


def _batches(keys: list[bytes]) -> Iterator[list[bytes]]:
    return (keys[start : start + _BATCH_COUNT_MAX] for start in range(0, len(keys), _BATCH_COUNT_MAX))


async def _remove_keys(db: Database, prefix: bytes) -> None:
    keys = []
    async for item in db.scan(prefix):
        keys.append(item.key)
        if len(keys) == _BATCH_COUNT_MAX:
            await db.execute("DEL", *keys)
            keys = []
    if keys:
        await db.execute("DEL", *keys)


def _remove_prefix(db: SyncDatabase, prefix: bytes) -> None:
    try:
        db._loop.run(_remove_keys(db._inner, prefix))
    finally:
        for copies in cache_copies.copies_below(db, prefix):
            copies.discard_all()


def remove_caches(location: Location) -> None:
    """Remove the entries of all caches at a location, whatever their KEY_PREFIX."""
    _remove_prefix(location.client, _prefix_of_all(location))


@functools.cache
def _warn_of_option(name: str) -> None:
    log.warning("QuorateCache ignores the option %r; its OPTIONS are %s", name, ", ".join(_OPTIONS))


class _UnlessDown:
    """Ends a block without an error if the cluster is down, and an option allows that."""

    def __init__(self, *, is_tolerated: bool) -> None:
        self._is_tolerated = is_tolerated

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> bool:
        return self._is_tolerated and isinstance(error, OUTAGE_ERRORS) and not isinstance(error, WrongSettings)


class _KnownCopies(NamedTuple):
    """What a hit needs. Finding the location again would take longer than the hit."""

    copies: KeyCopies
    prefix: bytes
    fork_count: int


class QuorateCache(BaseCache):
    """A cache that is linearizable, unless the option COPIES lets it keep values in the process.

    Values are pickled, except for integers, to which the cluster can add.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._location = location
        options = params.get("OPTIONS", {})
        for name in sorted(options.keys() - {*_OPTIONS, *_OPTIONS_OF_DJANGO}):
            _warn_of_option(name)
        self._or_miss = _UnlessDown(is_tolerated=bool(options.get("MISS_WHEN_DOWN")))
        self._or_skip = _UnlessDown(is_tolerated=bool(options.get("SKIP_SETS_WHEN_DOWN")))
        self._copy_options = cache_copies.parse_options(options)
        self._known: _KnownCopies | None = None

    def _open(self) -> tuple[SyncDatabase, bytes]:
        """Return the client and the prefix. They are not kept, because the test runner changes the location."""
        location = locate_service(self._location)
        return location.client, b"%b%b}:" % (_prefix_of_all(location), cache_keys.label(str(self.key_prefix)))

    def _key(self, prefix: bytes, key: Any, version: int | None) -> bytes:
        name = self.make_and_validate_key(key, version=version).encode(errors="surrogatepass")
        # The byte 0xff is not part of any text.
        return prefix + (name if len(prefix) + len(name) <= _KEY_BYTES_MAX else b"\xff" + cache_keys.digest(name))

    @contextlib.contextmanager
    def _requests(self) -> Iterator[tuple[SyncDatabase, bytes]]:
        """Yield the client and the prefix for one call."""
        db, prefix = self._open()
        with failing_fast(db, prefix):
            yield db, prefix

    @contextlib.contextmanager
    def _writing(self, keys: Iterable[Any], version: int | None) -> Iterator[tuple[SyncDatabase, list[bytes]]]:
        """Yield the client and the stored names of keys. Afterwards, this process has no copies of them."""
        with self._requests() as (db, prefix):
            names = [self._key(prefix, key, version) for key in keys]
            try:
                yield db, names
            finally:
                for copies in cache_copies.copies_below(db, prefix):
                    copies.discard(names)

    def _may_copy(self, key: Any) -> bool:
        options = self._copy_options
        return options is not None and not str(key).startswith(options.excluded_prefixes)

    def _find_copy(self, key: Any, version: int | None) -> Copy | None:
        """Return None also if this instance has to find its copies first."""
        known = self._known
        if known is None or known.fork_count != fork_count() or internals.has_test_environment():
            return None
        return known.copies.find(self._key(known.prefix, key, version)) if self._may_copy(key) else None

    def _read_with_copies(self, keys: list[Any], version: int | None) -> list[bytes | None]:
        """Return stored values, from their copies where possible."""
        assert self._copy_options is not None, "they may be copied"
        db, prefix = self._open()
        copies = cache_copies.shared_copies(db, prefix, self._copy_options)
        self._known = None if internals.has_test_environment() else _KnownCopies(copies, prefix, fork_count())
        names = [self._key(prefix, key, version) for key in keys]
        found = {name: copy.data for name in names if (copy := copies.find(name)) is not None}
        for batch in _batches([name for name in names if name not in found]):
            with failing_fast(db, prefix):
                found.update(zip(batch, db._loop.run(copies.read(batch)), strict=True))
        return [found[name] for name in names]

    def _to_ms(self, timeout: Any) -> int | None:
        """Return None for no expiry, and 0 for an entry that has already expired."""
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if timeout is None:
            return None
        return 0 if timeout <= 0 else max(1, round(min(timeout, _TIMEOUT_S_MAX) * 1000))

    def _set_command(self, key: bytes, value: object, timeout: Any) -> list[bytes]:
        data, ms = _encode(value), self._to_ms(timeout)
        if ms == 0:
            return [b"DEL", key]
        return [b"SET", key, data] if ms is None else [b"SET", key, data, b"PX", b"%d" % ms]

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Return a value, or the default."""
        data = None
        if (copy := self._find_copy(key, version)) is not None:
            data = copy.data
        elif self._may_copy(key):
            with self._or_miss:
                [data] = self._read_with_copies([key], version)
        else:
            with self._or_miss, self._requests() as (db, prefix):
                data = db.get(self._key(prefix, key, version))
        return default if data is None else _decode(data)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Return whether a key has a value."""
        if (copy := self._find_copy(key, version)) is not None:
            return copy.data is not None
        with self._or_miss, self._requests() as (db, prefix):
            return bool(_read(db, b"EXISTS", self._key(prefix, key, version)))
        return False

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """Return a value, after storing the default if there was none. A miss in an outage only returns the default."""
        missing = object()
        if (value := self.get(key, missing, version)) is not missing:
            return value
        value = default() if callable(default) else default
        with self._or_miss:
            self.add(key, value, timeout, version)
        return self.get(key, value, version)  # another caller may have been first

    def set(self, key: Any, value: object, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Store a value."""
        with self._or_skip, self._writing([key], version) as (db, [name]):
            db.execute(*self._set_command(name, value, timeout))

    def add(self, key: Any, value: object, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Store a value unless the key has one, atomically. Return whether it had none."""
        with self._writing([key], version) as (db, [name]):
            if self._to_ms(timeout) == 0:
                return not _read(db, b"EXISTS", name)
            return db.execute(*self._set_command(name, value, timeout), b"NX") is not None

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Replace the timeout of a key. Return whether it existed."""
        with self._writing([key], version) as (db, [name]):
            if (ms := self._to_ms(timeout)) is not None:
                return bool(db.execute("PEXPIRE", name, ms))
            return bool(_commit(db, [[b"EXISTS", name], [b"PERSIST", name]])[0])

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Remove a key. Return whether it existed."""
        with self._writing([key], version) as (db, [name]):
            return db.delete(name)

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Add to a value atomically, and return the sum. It keeps its timeout. Raise ValueError if it is absent."""
        with self._writing([key], version) as (db, [name]):
            return self._add_to(db, name, key, delta)

    @staticmethod
    def _add_to(db: SyncDatabase, name: bytes, key: Any, delta: Any) -> Any:
        def add_here(tx: SyncTransaction) -> Any:
            if (data := tx.get(name)) is None:
                raise ValueError(f"Key '{key}' not found")
            total = _decode(data) + delta
            tx.execute("SET", name, _encode(total), "KEEPTTL")
            return total

        # Reading first avoids commands that fail, each of which costs the client a session.
        if _is_counter(delta) and (data := db.get(name)) is not None and not data.startswith(pickle.PROTO):
            try:
                # INCRBY would create a key that has just expired. Renaming it to itself fails in that case.
                return _commit(db, [[b"RENAME", name, name], [b"INCRBY", name, b"%d" % delta]])[1]
            except Refused:
                return db.run(add_here)  # it is gone, is no longer an integer, or the sum needs more than 64 bits
        return db.run(add_here)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Return the values of the keys that exist."""
        found: dict[Any, bytes | None] = dict.fromkeys(keys)
        with self._or_miss:
            copied = [key for key in found if self._may_copy(key)]
            if copied:
                found.update(zip(copied, self._read_with_copies(copied, version), strict=True))
            if others := [key for key in found if not self._may_copy(key)]:
                with self._requests() as (db, prefix):
                    names = [self._key(prefix, key, version) for key in others]
                    values = [data for batch in _batches(names) for data in _read(db, b"MGET", *batch)]
                found.update(zip(others, values, strict=True))
        return {key: _decode(data) for key, data in found.items() if data is not None}

    def set_many(
        self, data: Mapping[Any, object], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Store values. Return the keys that may have failed: none, or all if an outage is skipped."""
        with self._or_skip, self._writing(data, version) as (db, names):
            values = dict(zip(names, data.values(), strict=True))
            _commit_in_batches(db, [self._set_command(name, value, timeout) for name, value in values.items()])
            return []
        return list(data)

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Remove keys."""
        with self._writing(keys, version) as (db, names):
            for batch in _batches(names):
                db.execute("DEL", *batch)

    def clear(self) -> None:
        """Remove the entries with this LOCATION and KEY_PREFIX, of all versions."""
        with self._requests() as (db, prefix):
            _remove_prefix(db, prefix)

    # These four are those of django-redis.

    def ttl(self, key: Any, version: int | None = None) -> int | None:
        """Return the seconds until a key expires; None if it never does, and 0 if it is absent."""
        with self._requests() as (db, prefix):
            left_s: int = _read(db, b"TTL", self._key(prefix, key, version))
        return None if left_s == -1 else max(0, left_s)

    def keys(self, search: str, version: int | None = None) -> list[str]:
        """Return the keys that match a pattern such as `user:*`, except those that are stored as a digest."""
        with self._requests() as (db, prefix):
            return db._loop.run(self._matching_keys(db._inner, prefix, search, version))

    def delete_pattern(self, pattern: str, version: int | None = None) -> int:
        """Remove the keys that match a pattern, and return their number. All that are stored as a digest go too."""
        keys = self.keys(pattern, version)
        self.delete_many(keys, version)
        with self._requests() as (db, prefix):
            _remove_prefix(db, prefix + b"\xff")
            for copies in cache_copies.copies_below(db, prefix):
                copies.discard_all()
        return len(keys)

    def lock(self, key: Any, version: int | None = None, **options: Any) -> CacheLock:
        """Return a lock that is a key of the cache; see `CacheLock`."""
        db, prefix = self._open()
        return CacheLock(db, self._key(prefix, key, version), **options)

    async def _matching_keys(self, db: Database, prefix: bytes, pattern: str, version: int | None) -> list[str]:
        """Complexity: O(keys that begin with the part of the pattern before its first wildcard)."""
        head = self.make_key("", version)
        if self.make_key(pattern, version) != head + pattern:
            raise UsageError("a pattern needs a KEY_FUNCTION whose result ends with the key")
        start = prefix + head.encode()
        matches = re.compile(fnmatch.translate(pattern.replace("[^", "[!"))).match
        literal = re.split(r"[*?\[]", pattern)[0].encode()
        names = [item.key.removeprefix(start).decode(errors="surrogatepass") async for item in db.scan(start + literal)]
        return list(filter(matches, names))

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """See `get`. A copy needs no thread."""
        if (copy := self._find_copy(key, version)) is None:
            return await sync_to_async(self.get)(key, default, version)
        return default if copy.data is None else _decode(copy.data)

    # The base class builds these from `aget` and `aset`, which is neither atomic nor one request.

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See `incr`."""
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """See `get_or_set`. As in Django, a function for the default is called on the loop."""
        missing = object()
        if (value := await self.aget(key, missing, version)) is not missing:
            return value
        value = default() if callable(default) else default
        with self._or_miss:
            await self.aadd(key, value, timeout, version)
        return await self.aget(key, value, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> Any:
        """See `get_many`."""
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, object], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """See `set_many`."""
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """See `delete_many`."""
        await sync_to_async(self.delete_many)(keys, version)


def _commit_in_batches(db: SyncDatabase, commands: list[list[bytes]]) -> None:
    batch: list[list[bytes]] = []
    size_bytes = 0
    for command in commands:
        size_bytes += (command_bytes := sum(map(len, command)))
        if batch and (len(batch) == _BATCH_COUNT_MAX or size_bytes > _BATCH_BYTES_MAX):
            _commit(db, batch)
            batch, size_bytes = [], command_bytes
        batch.append(command)
    if batch:
        _commit(db, batch)


def _commit(db: SyncDatabase, commands: list[list[bytes]]) -> list[Any]:
    """Apply all commands or none, and return their replies."""
    tx = db._inner.transaction()
    for command in commands:
        tx.execute(*command)
    return db._loop.run(tx.commit())
