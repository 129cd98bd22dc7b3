"""Makes ON CONFLICT DO UPDATE lock the row that it finds, whether or not it then changes that row.

PostgreSQL locks the row before it evaluates WHERE and SET, and applications use that to "create or lock". SQLite
reports only the rows that change. So each condition is rewritten to pass its row to the function LOCK first.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import apsw

from quorate.sql.concurrent.locking_clauses import LOCK, Target
from quorate.sqlbase.core import ColumnFacts, Schema, SchemaEntry, TableFacts, Tokens, folded, messages

_AFTER_ACTION: Final = ("on", "returning", ";")


class _Update(NamedTuple):
    """The places of one DO UPDATE. Without a condition, `where` is `end`."""

    set: int
    where: int
    end: int


def _updates(tokens: Tokens) -> Iterator[_Update]:
    for place in tokens.level():
        if tokens[place] == "do" and tokens.has(place, "do update set"):
            end = tokens.find(_AFTER_ACTION, place)
            yield _Update(place + 2, tokens.find(("where",), place, end), end)


def _assigned_names(tokens: Tokens, update: _Update) -> Iterator[str]:
    for place in tokens.level(update.set, update.where):
        if tokens[place] not in ("set", ","):
            continue
        if tokens[place + 1] == "(":
            yield from (tokens.name(first) for first, _ in tokens.items(place + 1))
        else:
            yield tokens.name(place + 1)


def rewrite_upsert(tokens: Tokens, table: TableFacts, key_columns: list[ColumnFacts], targets: list[Target]) -> None:
    """Edit each DO UPDATE of an INSERT, and add its target."""
    identity = ", ".join(table.identity)
    key_names = {folded(column.name) for column in key_columns}
    for update in _updates(tokens):
        call = f"{LOCK}({len(targets)}, {identity})"
        if update.where < update.end:
            tokens.texts[update.where] += f" CASE WHEN {call} THEN ("
            tokens.texts[update.end - 1] += ") END "
        else:
            tokens.texts[update.end - 1] += f" WHERE {call} "
        # The new values are not known yet, so it is enough that SET names a key (PostgreSQL's ExecUpdateLockMode).
        reference_mode = 0 if key_names.isdisjoint(_assigned_names(tokens, update)) else messages.LOCK
        targets.append(Target(table, messages.LOCK, reference_mode, messages.Patience.WAIT, is_conflict=True))


def tables_of_trigger_upserts(
    engine: apsw.Connection, schema: Schema, text: str, triggers: Iterable[SchemaEntry]
) -> list[str]:
    """Return the tables on which the triggers of a statement run an upsert with a condition.

    A stored trigger cannot be rewritten, so only a lock on the whole table covers the row that it leaves unchanged.
    """
    from apsw.ext import query_info

    fired = {one.trigger_or_view for one in query_info(engine, text, actions=True).actions or ()}
    tables = []
    for tokens in (Tokens(one.sql) for one in triggers if one.name in fired):
        for update in _updates(tokens):
            into = max(place for place in tokens.level(0, update.set) if tokens[place] == "into")
            if update.where < update.end and (name := schema.stored_table(tokens.name(into + 1))):
                tables.append(name)
    return tables
