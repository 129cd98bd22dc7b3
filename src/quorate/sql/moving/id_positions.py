"""Makes generated keys continue where their sequences in PostgreSQL are.

A generated primary key is usually the rowid, whose new values are above all that exist. A sequence ignores the rows
whose ids were given by hand, such as 2147483647 for a deleted user. So a table with such a row gets a real sequence.
"""

from collections.abc import Callable, Iterator

from quorate.sql.moving.blueprints import Blueprint
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.schema.identities import rowid_column
from quorate.sql.typed.sequences import Run
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.schema_model import TableDefinition


def keep_position(
    run: Run, plan: Blueprint, source: str, table: TableDefinition, attempt: Callable[[str], str]
) -> Iterator[str]:
    """Give the key of one of our tables a sequence if it needs one. Yield a note if its position cannot be kept."""
    column = rowid_column(table)
    if column is None or (sequence := plan.counters.get((table.name, column.name))) is None:
        return
    name = quoted(column.name)
    following = sequence.last + 1 if sequence.is_called else sequence.last
    [(lowest, highest)] = run(f"SELECT min({name}), max({name}) FROM {source} WHERE {name} >= {following}")
    if highest is None:
        return
    has_room = highest < 2 ** (INTEGER_BITS.get(column.type.name, 64) - 2)
    if lowest == following and has_room:
        reason = "a row has that id"
    else:
        removal = "DROP IDENTITY" if column.is_typed and column.identity != "serial" else "DROP DEFAULT"
        when = "ALWAYS" if column.identity == "always" else "BY DEFAULT"
        # An identity has its own sequence only if it has an option that a rowid cannot follow, as MINVALUE 0 is.
        options = f"START WITH {sequence.start} MINVALUE {min(sequence.lowest, 0)}"
        addition = f"ADD GENERATED {when} AS IDENTITY ({options})"
        reason = attempt(f"ALTER TABLE {quoted(table.name)} ALTER {name} {removal}, ALTER {name} {addition}")
    if reason:
        yield f"new ids of {table.name} continue after {highest}, and not at {following} as in PostgreSQL: {reason}"
