"""The requests and statements by which `triggered_writes.py` locks and writes its rows."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import apsw

from quorate.sql.concurrent.kinds import StatementKind, kind_of
from quorate.sql.concurrent.new_ids import lowest_new_id
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.spooled_rows import CollectedRows, collected
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.dbapi.inlining import inlined
from quorate.sql.dbapi.statements import Statement
from quorate.sql.typed.routines.site import Services
from quorate.sql.typed.scopes import MARK
from quorate.sql.typed.sequences import set_last_id
from quorate.sqlbase.core import TERMS_PREFIX, RowChange, View, messages

_FOREIGN_KEYS = apsw.SQLITE_DBCONFIG_ENABLE_FKEY


def run_query(
    services: Services, marked: str, values: Sequence[Any], *, reads_tables: bool = True, has_effects: bool = False
) -> CollectedRows:
    """Run a compiled query. Unless it reads tables, it needs no request."""
    pieces = marked.split(MARK)
    text, parameters = inlined("?".join(pieces[::2]), [values[int(number)] for number in pieces[1::2]])
    statement = Statement(services.space.engine, text)
    statement.shown = ""
    statement.reads_content = reads_tables
    # A query with effects is read to its end at once, which the stored functions in it need.
    statement.has_effects = has_effects or kind_of(statement) is StatementKind.QUERY
    return collected(services.site._run_together(statement, [parameters]).rows)


def transaction_of(services: Services) -> RowTransaction:
    """Return the open transaction."""
    assert services.driver.tx is not None, "a write with triggers has begun one"
    return services.driver.tx


def hold_definition(services: Services, table: str) -> None:
    """Keep others from changing a table and its triggers, and show a version that has their last change."""
    tx = transaction_of(services)

    def hold() -> None:
        tx.space.finish_queries()
        if not tx.has_turn and table not in tx.locks.held:
            tx.locks.ask(messages.LockRequest(keys={table: messages.SHARE}))
            tx.show_current()
        elif not tx.has_turn and not services.state.call_depth:  # LOCK TABLE shows no version after its wait
            tx.show_current()
        tx.space.need([table])

    services.driver.guarded("", hold)


def reserve_ids(services: Services, table: str, count: int) -> list[int]:
    """Return generated ids for rows that are not written yet."""
    reserved = services.state.reserved_ids
    reserve = partial(_reserve_ids, transaction_of(services), table, count, reserved.get(table, 0))
    ids = services.driver.guarded("", reserve)
    reserved[table] = ids[-1]
    return ids


def _reserve_ids(tx: RowTransaction, table: str, count: int, last_id: int) -> list[int]:
    space = tx.space
    lowest = max(lowest_new_id(space.engine, space.schema.table(space.engine, table)), last_id + 1)
    if tx.has_turn or (tx.branch is not None and tx.branch.is_own(table)):
        set_last_id(lambda *call: space.engine.execute(*call).fetchall(), table, lowest + count - 1)
        return list(range(lowest, lowest + count))
    head = space.head
    while True:
        answer = tx.locks.ask(messages.LockRequest(snapshot=head.tag, wanted_ids={table: (count, lowest)}))
        if answer.ids:
            return answer.ids[table]
        # The coordinator does not know which ids were used since that version.
        head = tx.head_in(answer)
        with side_view(space.session, View(head)) as engine:
            lowest = max(lowest, lowest_new_id(engine, space.schema.table(space.engine, table)))


class WrittenRow(NamedTuple):
    """What the statement for one row has done."""

    change: RowChange | None
    # The changes by triggers of SQLite.
    others: list[RowChange]
    # The rowid that ON CONFLICT DO UPDATE has found.
    conflict: int | None
    # See `Deferrals.take_due`.
    duplicates: Mapping[str, Iterable[int]]


class RowSteps:
    """The `Steps` for one row. The driver may run them several times, so they report only through their result."""

    def __init__(self, services: Services, guards: list[str], *, postpones_keys: bool) -> None:
        self._space = services.space
        self._state = services.state
        self._notes = services.companion.row_notes
        self._guards = guards
        self.postpones_keys = postpones_keys

    def __call__(self, text: str, parameters: Any, /) -> tuple[list[Any], int]:
        """See `Steps`."""
        engine = self._space.engine
        own: list[RowChange] = []
        others: list[RowChange] = []

        def note(update: apsw.PreUpdate) -> None:
            if not update.table_name.startswith(TERMS_PREFIX):
                change = RowChange(update.table_name, update.rowid, update.old, update.rowid_new, update.new)
                (others if update.depth else own).append(change)

        self._notes.clear()
        self._state.open_guards = set(self._guards)
        engine.preupdate_hook(note, id=RowSteps)
        if self.postpones_keys:
            engine.config(_FOREIGN_KEYS, 0)
        try:
            engine.execute(text, parameters).fetchall()
        finally:
            if self.postpones_keys:
                engine.config(_FOREIGN_KEYS, 1)
            engine.preupdate_hook(None, id=RowSteps)
            self._state.open_guards = set()
        conflict = self._notes.last_match
        return [WrittenRow(next(iter(own), None), others, conflict, self._space.deferrals.take_due())], len(own)


def write_rows(services: Services, text: str, items: list[Any], steps: RowSteps) -> list[WrittenRow]:
    """Run a statement for some rows, with one request for their locks."""
    statement = Statement(services.space.engine, text)
    statement.shown = ""
    statement.steps = steps
    return list(services.site._run_together(statement, items).rows)
