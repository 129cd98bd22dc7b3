"""Visits: a transaction replays its log on a later version, to check a statement against unseen commits."""

from typing import NamedTuple

from quorate.sql.concurrent import following
from quorate.sql.concurrent.foreign_definitions import SchemaDifference, listing_of
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sqlcore import Head, SchemaListing, has_orphan, identity_of, read_row, removed_parents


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
            if difference.replaces_function or difference.concerns(run.changes.tables):
                return False
        return run.error is None and run.plan.logs_all_locks


def check_actions(space: Workspace, run: StatementRun) -> None:
    """Raise SerializationFailure if the shown version has a child that the cascade of a run has missed."""
    schema = space.planner.schema
    for change in run.changes:
        table = schema.table(space.engine, change.table)
        for key, values in () if change.is_lock else removed_parents(table, change):
            has_action = key.acts_on_delete if change.new is None else key.acts_on_update
            if has_action and has_orphan(space.engine, table, key, values):
                raise not_serializable(f"another transaction has added a dependent row to {key.child}")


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
