"""A second connection commits the steps of sequences at once, so that no transaction waits for another one's."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from quorate.client import fork_count
from quorate.sql.concurrent import commits
from quorate.sql.concurrent.branch_ids import has_stored_ids
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.new_ids import lowest_new_id
from quorate.sql.concurrent.own_sequences import IDS, SEQUENCES, SequencePosition, SequencePositions
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import deadlock
from quorate.sql.typed import sequences
from quorate.sql.typed.schema.sequence_owners import stored_cache_count
from quorate.sqlbase.core import RowChange, messages
from quorate.sqlbase.syntax.schema_texts import INTERNAL

T = TypeVar("T")


class _Values(NamedTuple):
    """Those that CACHE has reserved. As in PostgreSQL, `setval` on another connection does not take them away."""

    rest: Iterator[int]
    # In another `LockAnswer.era` the sequence may have been restarted, created again or restored.
    era: str
    fork_count: int


class SequenceConnection:
    """That of one connection. It is opened when needed."""

    def __init__(self, connect: Callable[[], Any], caller: Callable[[], Driver | None]) -> None:
        self._connect = connect
        self._caller = caller
        self._other: Any = None
        self._cached: dict[str, _Values] = {}
        # It is read once in a statement.
        self._era: str | None = None

    def run(self, sql: str, parameters: Any = ()) -> list[Any]:
        """Run a statement of SQLite."""
        if self._other is None:
            self._other = self._connect()
            self._other._driver.clock.on_wait = partial(_check_caller, self._caller)
        caller = self._caller()
        self._other._driver.parent = caller.tx.holder.id if caller and caller.tx and caller.tx.holder else b""
        rows: list[Any] = self._other.execute(sql, parameters).fetchall()
        return rows

    def close(self) -> None:
        """Close it, if it was opened."""
        if self._other is not None:
            self._other.close()

    def begin_statement(self) -> None:
        """See `Companion`."""
        self._era = None

    def _in_transaction(self, work: Callable[[RowTransaction], T]) -> T:
        self.run("BEGIN")
        driver: Driver = self._other._driver
        assert driver.tx is not None, "it has just begun"
        try:
            return driver.guarded("nextval", partial(work, driver.tx))
        finally:
            self._other.rollback()

    def commit_positions(self, positions: SequencePositions) -> None:
        """Move sequences forward that the caller has locked. See `kept_steps.py`."""

        def commit(tx: RowTransaction) -> None:
            caller = self._caller()
            if caller is not None and caller.space.session.ticket is not None:
                caller.space.session.pass_turn(tx.space.session)
                tx.take_turn()
            _commit_positions(positions, tx)

        self._in_transaction(commit)

    # -- sequences of their own --------

    def advance(self, name: str) -> int | None:
        """Like `sequences.advance`, with CACHE."""
        cached = self._cached.get(name)
        if cached is not None and (cached.era, cached.fork_count) == (self._current_era(), fork_count()):
            with suppress(StopIteration):
                return next(cached.rest)
        self.forget(name)
        value = sequences.advance(self.run, name)
        count = stored_cache_count(self._other._driver.space.planner.schema.entries, name)
        # The era comes first. A restart between it and the reservation then only wastes the values.
        if value is not None and count > 1 and (era := self._current_era()):
            self._cached[name] = _Values(iter(sequences.reserve(self.run, name, count - 1)), era, fork_count())
        return value

    def forget(self, name: str) -> None:
        """Drop the reserved values of a sequence."""
        self._cached.pop(name, None)

    def _current_era(self) -> str:
        if self._era is None:
            self._era = self._in_transaction(lambda tx: tx.locks.ask(messages.LockRequest()).era)
        return self._era

    # -- the ids of rows --------

    def next_id(self, caller: RowTransaction | None, table: str) -> int | None:
        """Return an id that no INSERT will generate; None for a table without AUTOINCREMENT, which cannot store that.

        The table is shared meanwhile, because a migration that has it generates ids without the coordinator. An open
        transaction takes that lock itself. This connection could otherwise wait behind a migration that waits for the
        caller, in a deadlock that the coordinator cannot see.
        """
        keys = {table: messages.SHARE}
        if caller is None:
            return self._next_id(table, keys, 1)
        space = caller.space
        lowest = 1
        if table in space.log.tables and space.engine.in_transaction:
            lowest = lowest_new_id(space.engine, space.schema.table(space.engine, table))
        trail_count = len(caller.locks.trail)
        try:
            if table not in caller.locks.held:
                caller.locks.ask(messages.LockRequest(keys=keys))
            return self._next_id(table, {}, lowest)
        finally:
            caller.locks.release(trail_count)

    def _next_id(self, table: str, keys: messages.Keys, lowest: int) -> int | None:
        while True:
            with suppress(_CoordinatorChangedError):
                return self._in_transaction(partial(_commit_id, table, keys, lowest))


def _check_caller(caller: Callable[[], Driver | None], key: str) -> None:
    """End a wait if the calling statement has to stop, or if the migration that is in the way waits for it.

    The coordinator cannot see that deadlock, because it does not know that the two connections belong together.
    """
    if (driver := caller()) is None:
        return
    driver.clock.check("; it waited for a sequence")
    if key == messages.DATABASE:
        key = messages.ALONE
    locks = driver.tx.holder if driver.tx else None
    if locks is not None and locks.held and driver.space.session.runner.run(locks.is_awaited_by(key)):
        raise deadlock("a transaction that has locked the sequence")


class _CoordinatorChangedError(Exception):
    """Another client may get the same id."""


def _commit_id(name: str, keys: messages.Keys, lowest: int, tx: RowTransaction) -> int | None:
    """Get an id from the coordinator, and store it as used, so that later coordinators continue after it."""
    space = tx.space
    locks = tx.locks
    tx.show_current()
    table = space.schema.table(space.engine, name)
    lowest = max(lowest, lowest_new_id(space.engine, table))
    if not table.is_autoincrement or lowest > messages.ID_MAX:
        return None
    answer = locks.ask(messages.LockRequest(snapshot=space.head.tag, keys=keys, wanted_ids={name: (1, lowest)}))
    if not answer.ids:
        raise _CoordinatorChangedError
    [number] = answer.ids[name]
    space.log.add(_last_id_change(space, name, number))
    space.replay(space.log)
    if any(not one.name.startswith(INTERNAL) for one in space.schema.triggers):
        tx.uses.add(answer.id_keys, {})  # a trigger takes ids from its snapshot, which this makes stale
    commits.commit(tx)
    # A coordinator that began before the commit may have granted the id again. The node commits only for the
    # coordinator that has the locks; a client that has written the pages has to ask.
    if tx.holder is not None:
        locks.ask(messages.LockRequest())
    if locks.loss_count:
        raise _CoordinatorChangedError
    return number


def _last_id_change(space: Workspace, name: str, number: int) -> RowChange:
    """Earlier nodes and clients replay this as any other row, and refuse it if the old one differs."""
    found: list[Any] = space.run(f"SELECT rowid, * FROM main.{IDS} WHERE name = ?", (name,)).fetchall()
    if found:
        return RowChange(IDS, found[0][0], found[0][1:], found[0][0], (name, number))
    rowid = space.run(f"SELECT coalesce(max(rowid), 0) + 1 FROM main.{IDS}").get
    return RowChange(IDS, 0, None, rowid, (name, number))


def _is_ahead(position: SequencePosition, row: sequences.SequenceRow) -> bool:
    distance = (position.last - row.last) * row.increment
    if not distance:
        return position.is_called > row.is_called
    return row.lowest <= position.last <= row.highest and (distance > 0 or bool(row.cycles))


def _commit_positions(positions: SequencePositions, tx: RowTransaction) -> None:
    """It takes no locks. But it reports their keys as written, so that the statements that wait run again."""
    space = tx.space
    tx.show_current()
    stored = sequences.all_sequences(lambda *call: space.run(*call).fetchall())
    for (home, name), position in positions.items():
        if home == SEQUENCES:
            if name not in stored or not _is_ahead(position, stored[name]):
                continue
            change = RowChange(home, 0, tuple(stored[name]), 0, (*stored[name][:-2], *position))
            key = sequences.key_of_sequence(name)
        else:
            if not has_stored_ids(space, name):
                continue
            next_id = lowest_new_id(space.engine, space.schema.table(space.engine, name))
            if position.last < next_id:
                continue
            change = _last_id_change(space, name, position.last)
            key = messages.row_key(name, next_id)
        space.log.add(change)
        space.replay(space.log, len(space.log) - 1)
        tx.uses.add({messages.group_of(key): messages.SHARE, key: messages.WRITE}, {})
    commits.commit(tx)
