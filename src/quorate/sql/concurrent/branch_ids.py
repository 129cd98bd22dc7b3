"""A branch generates the ids of its own tables without the coordinator, so it has to begin where that has stopped."""

from collections.abc import Iterable

from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.own_sequences import IDS, SequenceName, SequencePosition, read_positions, write_position
from quorate.sql.concurrent.workspace import Workspace
from quorate.sqlcore import messages


def has_stored_ids(space: Workspace, table: str) -> bool:
    """Return whether a table exists, and remembers its last id."""
    return space.schema.stored_table(table) == table and space.schema.table(space.engine, table).is_autoincrement


def take_over_ids(space: Workspace, locks: LockHolder, tables: Iterable[str]) -> None:
    """Continue after the ids that the coordinator has given for some tables, which a branch has just locked."""
    for table in tables:
        next_id = locks.next_ids.pop(table, None)
        if next_id is None or not (space.sequences.includes_ids and has_stored_ids(space, table)):
            continue
        if locks.held.get(messages.DATABASE) == messages.WRITE and table in space.recorder.repositioned:
            continue  # `setval` has not needed the lock of that table
        name = SequenceName(IDS, table)
        given = SequencePosition(next_id - 1)
        if given > read_positions(space.engine, *name).get(name, SequencePosition(0)):
            space.sequences.may_have_moved = True
            with space.without_effects(is_needed=False):
                write_position(space.engine, name, given)
