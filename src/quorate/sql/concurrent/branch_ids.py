"""A branch generates the ids of its own tables without the coordinator, so it has to begin where that has stopped.

The same holds for all tables once a transaction has the whole database. Its commit makes the coordinator forget them.
"""

import contextlib
from collections.abc import Container, Iterable
from functools import partial

from quorate.kernel.errors import Refused
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.own_sequences import IDS, SequenceName, SequencePosition, read_positions, write_position
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.keys import repeated
from quorate.sqlbase.core import messages


def has_stored_ids(space: Workspace, table: str) -> bool:
    """Return whether a table exists, and remembers its last id."""
    return space.schema.stored_table(table) == table and space.schema.table(space.engine, table).is_autoincrement


def take_over_ids(space: Workspace, locks: LockHolder, tables: Iterable[str]) -> None:
    """Continue after the ids that the coordinator has given for some tables, which a branch has just locked."""
    for table in tables:
        next_id = locks.next_ids.pop(table, None)
        if next_id is None or not (space.sequences.includes_ids and has_stored_ids(space, table)):
            continue
        name = SequenceName(IDS, table)
        given = SequencePosition(next_id - 1)
        if given > read_positions(space.engine, *name).get(name, SequencePosition(0)):
            space.sequences.may_have_moved = True
            with space.without_effects(is_needed=False):
                write_position(space.engine, name, given)


def take_over_all_ids(space: Workspace, locks: LockHolder, owned: Container[str] = ()) -> None:
    """Handle a new lock of the whole database. The ids of tables that it already `owned` may have been restarted."""
    if not space.sequences.includes_ids:
        return
    store = space.session.store
    question = partial(store.presence.ask, messages.IdQuestion(space.head.tag))
    with contextlib.suppress(Refused):  # an earlier coordinator does not know the question
        given = messages.ID_ANSWERS.decode(space.session.runner.run(repeated(store.pages.db, question)))
        locks.next_ids |= {table: next_id for table, next_id in given.items() if table not in owned}
    take_over_ids(space, locks, list(locks.next_ids))
