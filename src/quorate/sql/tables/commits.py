"""Commits, including those that exceed the limits of one transaction of the keyspace.

Index entries multiply the keys that a transaction reads and writes. If they are too many, it commits in steps:

1. Replace the schema by a `Lock`. Every writer compares that key, so no other one can commit from now on.
2. Check that the reads are unchanged, and copy the writes to the journal, with as many requests as that takes.
3. Mark the lock as committed, unless another writer has marked it as aborted. This step decides.
4. Move the writes from the journal to their keys, and put the schema back.

Readers never wait: they ignore the lock before step 3, and lay the journal over their snapshot after it. Other writers
wait, and then commit if nothing that they read has changed. Any of them can do step 4, or abort a commit that takes too
long, so a client may fail at any point.

A range refuses to write a key while a commit that has compared it is in progress. With many writers, that is always
true of the schema. A client that wants to write it therefore sets `NOTICE_KEY`, which no commit compares, and writers
that see it pause. Only progress depends on that.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from quorate.api import SyncRangeKeyspace, SyncRangeTransaction
from quorate.base.common.keys import cleanup_marker
from quorate.base.common.limits import ARGUMENT_BYTES_MAX
from quorate.kernel.errors import Conflict, DiskFull, IndefiniteError, OperationError, TooLarge, Unreachable
from quorate.sql.tables.work import JOURNAL, NOTICE_KEY, SCHEMA_KEY, Lock, Work, Writes

_OWN_KEYS: Final = (JOURNAL[0], SCHEMA_KEY + b"\0")
"""The journal, the notice and the schema. A change of these alone is not a conflict."""
_CLEANUP: Final[Writes] = {cleanup_marker(b"sql:"): None}
_PART_KEY_COUNT: Final = 2_000
_PART_BYTES: Final = 1 << 20
_PATIENCE_S: Final = 10.0
_PATIENCE_S_PER_KEY: Final = 0.000_2
_NOTICE_S: Final = 2.0
_POLL_S: Final = 0.05


def commit_work(keyspace: SyncRangeKeyspace, work: Work) -> None:
    """Commit and end the transaction of a work. It raises what the commit of a plain transaction does."""
    try:
        _commit_at_once(keyspace, work)
    except TooLarge:
        if not work.writes and not work.steps:
            work.tx.check_reads()
        elif sum(len(key) + len(work.writes[key] or b"") for key in work.row_keys) > ARGUMENT_BYTES_MAX:
            raise
        else:
            _commit_in_steps(keyspace, work)


def _commit_at_once(keyspace: SyncRangeKeyspace, work: Work) -> None:
    _add(work.tx, work)
    if work.writes and (work.lock is not None or work.has_notice):
        work.tx.__exit__(Conflict, None, None)
        _wait_while(lambda: keyspace.get(NOTICE_KEY) is not None, _NOTICE_S)
    else:
        try:
            work.tx.__exit__(None, None, None)
        except Conflict:
            key = work.tx.conflict_key  # a commit together with services does not report it
            if work.tx._inner.conflict is None or not (_OWN_KEYS[0] <= key < _OWN_KEYS[1] if key else work.steps):
                raise
        else:
            return

    def repeat(tx: SyncRangeTransaction) -> None:
        tx.inherit_reads(work.tx, ignored=_OWN_KEYS)
        _add(tx, work)

    _run_unlocked(keyspace, work, repeat, writes_schema=SCHEMA_KEY in work.writes)


def hand_over(keyspace: SyncRangeKeyspace, work: Work) -> None:
    """Add a work to its transaction, which a service commits. After waiting for a large commit, raise Conflict."""
    if work.writes and work.lock is not None:
        with _before_the_decision():
            _outlast(keyspace, work.lock)
        work.tx.raise_conflict(SCHEMA_KEY)
    if work.writes and work.has_notice:
        _wait_while(lambda: keyspace.get(NOTICE_KEY) is not None, _NOTICE_S)
    _add(work.tx, work)


def _commit_in_steps(keyspace: SyncRangeKeyspace, work: Work) -> None:
    parts = list(_parts_of(work.writes))
    patience_s = _PATIENCE_S + _PATIENCE_S_PER_KEY * (work.read_count + _PART_KEY_COUNT * len(parts))
    lock = Lock(os.urandom(16), "preparing", patience_s, work.stored_schema)
    cleanup = _cleanup_of(work)

    def write_locked(tx: SyncRangeTransaction, key: bytes, value: bytes) -> None:
        if Lock.from_stored(tx.get(SCHEMA_KEY)) != lock:
            work.tx.raise_conflict(SCHEMA_KEY)
        _write(tx, {key: value, **cleanup})

    def decide(tx: SyncRangeTransaction) -> None:
        write_locked(tx, SCHEMA_KEY, msgpack.encode(replace(lock, stage="committed", schema=work.schema())))
        for step in work.steps:
            tx._inner._join(step)

    try:
        with _before_the_decision():
            locking = partial(_write, writes={SCHEMA_KEY: msgpack.encode(lock), **cleanup})
            _run_unlocked(keyspace, work, locking, writes_schema=True)
            work.tx.check_reads(ignored=_OWN_KEYS)
            for number, part in enumerate(parts):
                stage = partial(write_locked, key=JOURNAL[0] + number.to_bytes(4), value=part)
                keyspace.run(stage, isolation="serializable")
        keyspace.run(decide, isolation="serializable")
    finally:
        with contextlib.suppress(OperationError):  # the next writer continues
            _release(keyspace, lock.owner)


def _parts_of(writes: Writes) -> Iterator[bytes]:
    """Yield the values of the journal. Each is small enough for one transaction to apply it."""
    part: Writes = {}
    size_bytes = 0
    for key, value in writes.items():
        if key != SCHEMA_KEY:
            pair_bytes = len(key) + len(value or b"")
            if part and (len(part) == _PART_KEY_COUNT or size_bytes + pair_bytes > _PART_BYTES):
                yield msgpack.encode(part)
                part, size_bytes = {}, 0
            part[key] = value
            size_bytes += pair_bytes
    if part:
        yield msgpack.encode(part)


def _run_unlocked(
    keyspace: SyncRangeKeyspace, work: Work, body: Callable[[SyncRangeTransaction], None], *, writes_schema: bool
) -> None:
    """Run a transaction when no large commit is in progress. Raise Conflict if the schema is not that of the work."""

    def attempt(tx: SyncRangeTransaction) -> Lock | None:
        stored = tx.get(SCHEMA_KEY)
        if (lock := Lock.from_stored(stored)) is None:
            if stored != work.stored_schema:
                work.tx.raise_conflict(SCHEMA_KEY)
            body(tx)
        return lock

    while True:
        with _notice(keyspace) if writes_schema else contextlib.nullcontext():
            lock = keyspace.run(attempt, isolation="strict-serializable")
        if lock is None:
            return
        with _before_the_decision():
            _outlast(keyspace, lock)


def _outlast(keyspace: SyncRangeKeyspace, lock: Lock) -> None:
    if lock.stage == "preparing":
        _wait_while(lambda: Lock.from_stored(keyspace.get(SCHEMA_KEY)) == lock, lock.patience_s)
    _release(keyspace, lock.owner)


def _wait_while(is_so: Callable[[], bool], timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    while is_so() and time.monotonic() < deadline:
        time.sleep(_POLL_S)


@contextlib.contextmanager
def _notice(keyspace: SyncRangeKeyspace) -> Iterator[None]:
    with _before_the_decision(), contextlib.suppress(DiskFull):  # it only spares conflicts
        keyspace.put(NOTICE_KEY, b"1", ttl=_NOTICE_S)
    try:
        yield
    finally:
        with contextlib.suppress(OperationError):  # it expires
            keyspace.delete(NOTICE_KEY)


@contextlib.contextmanager
def _before_the_decision() -> Iterator[None]:
    """Turn doubt about a step into a definite error, because the transaction itself has not committed."""
    try:
        yield
    except IndefiniteError as cause:
        raise Unreachable("no node answered in time; the transaction did not commit") from cause


def _release(keyspace: SyncRangeKeyspace, owner: bytes) -> None:
    """Finish a large commit if it has committed, and abort it otherwise. Several clients may do this at once."""

    def maybe_step(tx: SyncRangeTransaction) -> bool:
        lock = Lock.from_stored(tx.get(SCHEMA_KEY))
        if lock is None or lock.owner != owner:
            return False
        _write(tx, _CLEANUP)  # the lock keeps deletes out too
        if lock.stage == "preparing":
            tx.put(SCHEMA_KEY, msgpack.encode(replace(lock, stage="aborted")))
            return True
        for key, part in tx.page(*JOURNAL, 1):
            tx.delete(key)
            if lock.stage == "committed":
                _write(tx, msgpack.decode(part, type=Writes))
            return True
        _write(tx, {SCHEMA_KEY: lock.schema})
        return False

    while keyspace.run(maybe_step, isolation="serializable"):
        pass


def _add(tx: SyncRangeTransaction, work: Work) -> None:
    _write(tx, work.writes)
    if SCHEMA_KEY in work.writes:
        _write(tx, _cleanup_of(work))
    for step in work.steps:
        tx._inner._join(step)


def _cleanup_of(work: Work) -> Writes:
    """Return the marker of a cleanup if a work only deletes rows or drops tables."""
    adds_rows = any(value is not None for key, value in work.writes.items() if key != SCHEMA_KEY)
    return {} if adds_rows or len(work.schema() or b"") > len(work.stored_schema or b"") else _CLEANUP


def _write(tx: SyncRangeTransaction, writes: Writes) -> None:
    for key, value in writes.items():
        tx.delete(key) if value is None else tx.put(key, value)
