"""Finds the expressions of a table whose stored texts rely on a NOT NULL that is gone.

The compiler leaves out the handling of NULL for a column that cannot have it, as in `greatest`. So DROP NOT NULL has to
compile such texts again. Releases before 0.5 did not, and a connection without a dialect cannot.
"""

import sqlite3
from functools import lru_cache
from typing import Literal, NamedTuple

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.local_times import in_zone, with_literals_in
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.schema.columns import relation_of, typed_column
from quorate.sql.typed.stored_views import handles_more_nulls, without_nulls, zone_of_literals
from quorate.sqlbase.syntax.relations import Relation, TypedColumn
from quorate.sqlbase.syntax.schema_model import IndexDefinition, TableDefinition


class OutdatedText(NamedTuple):
    """An expression as SQLite has it, and as it is compiled now."""

    kind: Literal["check", "column", "index"]
    name: str
    stored: str
    current: str


def _both_texts(source: str, stored: str, relation: Relation, target: TypedColumn | None = None) -> list[str]:
    """Return the text for columns without NULL and the current one; nothing if the stored text needs no change."""
    try:
        with in_zone(""), with_literals_in(zone_of_literals(stored)), with_own_functions(foreign_calls(stored)):
            texts = [compile_expression(source, one, target=target).sql for one in (without_nulls(relation), relation)]
    except sqlite3.Error:  # an earlier release has accepted it
        return []
    return [] if texts[0] == texts[1] or texts[1] in stored else texts


@lru_cache(1024)
def outdated_texts(table: TableDefinition) -> tuple[OutdatedText, ...]:
    """Return those of the checks and the generated columns."""
    relation = relation_of(table)
    found = []
    for check in table.constraints:
        if not (check.check and check.is_typed):
            continue
        if texts := _both_texts(check.check, check.stored, relation):
            found.append(OutdatedText("check", check.name, check.stored, texts[1]))
    for column in table.columns:
        stored = column.stored.generated
        if (
            stored
            and column.is_typed
            and (texts := _both_texts(column.generated, stored, relation, typed_column(column)))
        ):
            found.append(OutdatedText("column", column.name, stored, texts[1]))
    return tuple(text for text in found if handles_more_nulls(text.current, text.stored))


def outdated_keys(table: TableDefinition, index: IndexDefinition, definition: str) -> list[OutdatedText]:
    """Return those of an index, given its stored definition. Their `stored` is the text for columns without NULL."""
    sources = filter(None, (index.condition, *(part.expression for part in index.parts))) if index.is_typed else ()
    pairs = filter(None, (_both_texts(source, definition, relation_of(table)) for source in sources))
    return [OutdatedText("index", index.name, *pair) for pair in pairs]
