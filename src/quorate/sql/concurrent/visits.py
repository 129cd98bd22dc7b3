"""Visits: a transaction replays its log on a later version, to check a statement against unseen commits."""

from collections.abc import Hashable, Iterator
from typing import NamedTuple

from quorate.sql.concurrent import following
from quorate.sql.concurrent.foreign_definitions import SchemaDifference, listing_of
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import broken_foreign_key, not_serializable
from quorate.sqlbase.core import (
    ForeignKey,
    Head,
    RowChange,
    SchemaListing,
    added_references,
    children_clause,
    conflicts_of,
    has_orphan,
    identity_of,
    read_row,
    removed_parents,
)


class Visit(NamedTuple):
    """A visit that has found no conflict."""

    log_length: int
    schema: bytes
    listing: SchemaListing
    # Those whose defaults were compared with that schema.
    tables: frozenset[str]

    def covers(self, space: Workspace, run: StatementRun, head: Head) -> bool:
        """Return whether a run, none of whose keys is known to have changed, needs no visit of its own.

        Above read committed the snapshot stays. Once the coordinator has forgotten it, every statement is in doubt, and
        a visit for each would take quadratic time. So a long transaction makes the next one when its log has doubled.
        A conflict in between is found then, or by the replay at the commit, and fails the transaction there.
        """
        if not following.ROW_COUNT_MIN <= len(space.log) < 2 * self.log_length:
            return False
        if not self.tables.issuperset(run.changes.tables):
            return False
        if head.schema != self.schema:
            difference = SchemaDifference(self.listing, listing_of(space.session, head))
            if difference.concerns(run.changes.tables):
                return False
        return run.error is None and run.plan.logs_all_locks


class _Violation(NamedTuple):
    # It is the same in every version.
    identity: Hashable
    row_count: int
    error: Exception


class RunConstraints:
    """Checks the constraints of a run on a later version. It is created while the run's own version is shown.

    A write that fires triggers has several runs, and its cascades and checks come after them. So one run may leave
    orphans and duplicates. Only those that its own version lacks are due to other transactions.
    """

    def __init__(self, space: Workspace, run: StatementRun) -> None:
        self._space = space
        self._run = run
        self._own_counts: dict[Hashable, int] = {}
        if run.has_steps and run.error is None:
            self._own_counts = {one.identity: one.row_count for one in self._violations()}

    def check(self) -> None:
        """Raise SerializationFailure or IntegrityError."""
        if self._own_counts:
            for one in self._violations():
                if one.row_count > self._own_counts.get(one.identity, 0):
                    raise one.error
            return
        if self._space.has_foreign_keys:
            check_actions(self._space, self._run)
        self._space.check_immediate(self._run.changes)

    def _violations(self) -> Iterator[_Violation]:
        space = self._space
        for change in self._run.changes:
            if space.has_foreign_keys and not change.is_lock:
                yield from self._orphans_of(change)
        for exclusion, rowid in conflicts_of(space.engine, space.planner.schema, self._run.changes):
            if space.deferrals.is_immediate(exclusion):
                yield _Violation((exclusion.name, rowid), 1, exclusion.error())

    def _orphans_of(self, change: RowChange) -> Iterator[_Violation]:
        space = self._space
        table = space.planner.schema.table(space.engine, change.table)
        removed = list(removed_parents(table, change))
        for key, values in (*removed, *added_references(table, change)):
            has_action = (key, values) in removed and _has_action(key, change)
            if (has_action or space.is_immediate(key)) and has_orphan(space.engine, table, key, values):
                query = f"SELECT count(*) {children_clause(key)}"
                error = _missed_child(key) if has_action else broken_foreign_key(key)
                yield _Violation((key.parent, query, values), space.engine.execute(query, values).get, error)


def _has_action(key: ForeignKey, change: RowChange) -> bool:
    return key.acts_on_delete if change.new is None else key.acts_on_update


def _missed_child(key: ForeignKey) -> Exception:
    return not_serializable(f"another transaction has added a dependent row to {key.child}")


def check_actions(space: Workspace, run: StatementRun) -> None:
    """Raise SerializationFailure if the shown version has a child that the cascade of a run has missed."""
    schema = space.planner.schema
    for change in run.changes:
        table = schema.table(space.engine, change.table)
        for key, values in () if change.is_lock else removed_parents(table, change):
            has_action = _has_action(key, change)
            if has_action and has_orphan(space.engine, table, key, values):
                raise _missed_child(key)


def check_shared_keys(space: Workspace, run: StatementRun) -> None:
    """Raise SerializationFailure if the shown version lacks the keys of a row that FOR KEY SHARE has found."""
    engine = space.engine
    schema = space.planner.schema
    for one in run.key_shared or ():
        assert one.old is not None, "the run has read it"
        table = schema.table(engine, one.table)
        current = read_row(engine.cursor(), table, identity_of(table, one.old_rowid, one.old))
        if current is not None and len(current) != len(one.old):  # it has other columns now
            continue
        if not space.planner.keys.keeps_keys(engine, table, one.old, current):
            raise not_serializable(f"another transaction has changed a row of {one.table}")
