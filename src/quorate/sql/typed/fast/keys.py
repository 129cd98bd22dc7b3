"""Keys for sorting and grouping that SQLite compares by itself."""

from typing import NamedTuple

from quorate.sql.typed.fast.comparisons import may_be_indexed
from quorate.sql.typed.fast.decimals import units_of
from quorate.sql.typed.fast.documents import identity_of
from quorate.sql.typed.fast.natives import unless
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import IndexOutline
from quorate.sqlbase.values import sort_keys


class TableColumn(NamedTuple):
    """A column of a table in FROM, by its folded name."""

    source: Source
    name: str
    indexes: tuple[IndexOutline, ...]


def table_column(term: nodes.Term, scope: Scope) -> TableColumn | None:
    """Return what a compiled term names, if it is a column of a table."""
    match scope.unit.facts.mark(term).origins:
        case [(source, place)] if source.relation and place is not None:
            return TableColumn(source, list(source.relation.columns)[place], source.relation.indexes)
    return None


def _number_keys(value: Value) -> list[str]:
    if value.native and value.native.microseconds:
        return [value.native.microseconds]
    if value.type.name != "numeric" or value.is_stored_in_order:
        return [value.ordered]
    if value.native is None:
        return [f"pg_numeric_order({value.sql})"]
    units = units_of(value.native, value.type)
    doubts = units.all_doubts
    if not doubts:
        return [f"({units.sql} + 0)"]
    arguments = f"{value.native.exact}, {units.scale}"
    floor = unless(doubts, units.sql, f"pg_units({arguments}, 'ROUND_FLOOR')")
    tie = unless(doubts, "0", f"coalesce(pg_tie_of_units({arguments}), 0)")
    return [floor, f"{tie} COLLATE pg_numeric"]


def equality_keys(value: Value) -> list[str]:
    """Return keys that are all equal exactly if two values are."""
    if value.type.name == "jsonb" and value.native:
        return [identity_of(value.native)]
    if value.is_in_dictionary_order or (value.inner_native and value.inner_native.has_fixed_places):
        return [value.equated]
    return _number_keys(value)


def order_keys(value: Value, *, keeps_few: bool = False) -> list[str]:
    """Return keys that have the order of a value.

    A whole sort compares each text many times, so it pays to compute its key in Python. A sort that keeps few rows
    compares most of them once, and their first letters decide.
    """
    if not value.is_in_dictionary_order:
        return _number_keys(value)
    sql = f"rtrim({value.sql})" if value.type.name == "bpchar" else value.sql
    if not keeps_few:
        return [f"pg_text_order({sql})"]
    if value.native is None:
        return [value.ordered]
    doubt = f"{sql} NOT GLOB '{sort_keys.PLAIN_PREFIX}'"
    prefix = unless((doubt,), f"substr({sql}, 1, {sort_keys.PREFIX_LENGTH})", f"pg_text_prefix({sql})")
    return [f"{prefix} COLLATE nocase", value.ordered]


def window_keys(term: nodes.Term, value: Value, scope: Scope) -> list[str]:
    """Return the keys for a term by which a window or an aggregate sorts."""
    if not scope.unit.has_fast_forms or may_be_indexed(term, scope):
        return [value.ordered]
    return order_keys(value)


def distinct_argument(value: Value, scope: Scope) -> str:
    """Return the argument of `count` with DISTINCT."""
    if scope.unit.has_fast_forms and not value.is_stored_in_order:
        return f"DISTINCT {value.equated}"
    return f"DISTINCT {value.ordered}"
