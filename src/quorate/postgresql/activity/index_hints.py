"""Finds the statements that seem to lack an index. The result is a hint for a person, and nothing acts on it.

Three facts must agree: the server scans a table sequentially; a statement that names the table reads much of it in each
run, and returns little; and it compares columns of that table for which no index can be used. The last fact comes from
the words of the text. A plan would be exact, but EXPLAIN locks the tables and runs the functions of their owners.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

import msgspec

from quorate.postgresql.activity.facts import MissingIndex, Statement, Table

# A scan that has a LIMIT reads half of the table on average.
_PAGE_SHARE_MIN: Final = 0.25
_PAGE_COUNT_MIN: Final = 10
_ROW_SHARE_MAX: Final = 0.05
_COLUMN_COUNT_MAX: Final = 3
_TOKEN: Final = re.compile(r'"[^"]*+"|\'[^\']*+\'|--[^\n]*+|/\*(?:[^*]|\*(?!/))*+|[\w$]++|[<>=!]++|\S')
_BEFORE_TABLE: Final = frozenset(("from", "join", "update", "only"))
_BEFORE_CONDITION: Final = frozenset(("where", "on"))
_AFTER_CONDITION: Final = frozenset(("select", "from", "join", "set", "group", "order", "limit", "returning", "having"))
_AGGREGATES: Final = frozenset(("count", "sum", "avg", "min", "max", "group", "distinct"))
_CASE_FUNCTIONS: Final = frozenset(("lower", "upper"))
_EQUALITIES: Final = frozenset(("=", "in"))
_RANGES: Final = frozenset(("<", "<=", ">", ">=", "between"))


class ScannedTable(msgspec.Struct, frozen=True, kw_only=True):
    """A table with what the hints need. Only a table that `is_scanned` has its columns."""

    table: Table
    page_count: int
    is_scanned: bool
    # Without a schema. A partition also has that of its root.
    names: list[str]
    # Each with its form in SQL.
    columns: dict[str, str]
    # The keys of each index. An expression is empty. A partial index is left out: what can use it does not scan.
    indexes: list[list[str]]
    # The columns that those expressions use.
    in_expressions: list[str]


class _Comparison(NamedTuple):
    # The table or alias before the column; empty if there is none.
    qualifier: str
    column: str
    is_equality: bool
    # Whether the other side is a column too.
    is_join: bool
    # One of `_CASE_FUNCTIONS` around the column, as for Django's `iexact`; empty if there is none.
    function: str = ""


class _Outline(NamedTuple):
    # The tables of a statement, by their names and by their aliases.
    tables: dict[str, str]
    comparisons: list[_Comparison]
    # Whether its few rows may stand for many.
    has_aggregate: bool


def tables_named_by(statements: Sequence[Statement]) -> list[str]:
    """Return the tables of those statements that read many pages in each run."""
    texts = [statement.text for statement in statements if statement.recent_pages_per_call >= _PAGE_COUNT_MIN]
    return sorted({name for text in texts for name in _outline(text).tables.values()})


def missing_indexes(tables: Sequence[ScannedTable], statements: Sequence[Statement]) -> list[MissingIndex]:
    """Return each hint once, with the first statement that leads to it."""
    hints: dict[tuple[str, str], MissingIndex] = {}
    for statement in statements:
        suspects = [scanned for scanned in tables if _may_scan(statement, scanned)]
        outline = _outline(statement.text if suspects else "")
        for scanned in suspects:
            if columns := _unindexed_columns(outline, scanned):
                suggestion = f"CREATE INDEX CONCURRENTLY ON {scanned.table.name} ({', '.join(columns)})"
                hint = MissingIndex(table=scanned.table, statement=statement, columns=columns, suggestion=suggestion)
                hints.setdefault((statement.database, suggestion), hint)
    return list(hints.values())


def _may_scan(statement: Statement, scanned: ScannedTable) -> bool:
    return (
        statement.database == scanned.table.database
        and statement.recent_pages_per_call >= max(_PAGE_COUNT_MIN, _PAGE_SHARE_MIN * scanned.page_count)
        and statement.row_count <= _ROW_SHARE_MAX * scanned.table.row_count * statement.call_count
    )


def _unindexed_columns(outline: _Outline, scanned: ScannedTable) -> list[str]:
    """Return the keys for an index, as in SQL: first those that must equal a value, and then one with a range."""
    qualifiers = {alias for alias, name in outline.tables.items() if name in scanned.names}
    if not qualifiers:
        return []
    own = [
        comparison
        for comparison in outline.comparisons
        if comparison.column in scanned.columns and comparison.qualifier in ("", *qualifiers)
    ]
    # Without a condition of its own, the table is searched for the rows of another one.
    own = [comparison for comparison in own if not comparison.is_join] or own
    compared = {comparison.column for comparison in own if not comparison.function}
    indexed = {column for keys in scanned.indexes for column in takewhile(compared.__contains__, keys)}
    equal, ranged = list[str](), list[str]()
    for comparison in own:
        if comparison.column not in (scanned.in_expressions if comparison.function else indexed):
            column = scanned.columns[comparison.column]
            key = f"{comparison.function}({column})" if comparison.function else column
            (equal if comparison.is_equality else ranged).append(key)
    if outline.has_aggregate and not equal:  # a report, whose range may cover most of the table
        return []
    return list(dict.fromkeys([*equal, *ranged[:1]]))[:_COLUMN_COUNT_MAX]


def _outline(text: str) -> _Outline:
    words = [token for token in _TOKEN.findall(text) if not token.startswith(("--", "/*"))]
    words = [word if word.startswith('"') else word.lower() for word in words] + [""] * 4
    outline, is_in_condition = _Outline({}, [], not _AGGREGATES.isdisjoint(words)), False
    for index, word in enumerate(words[:-4]):
        if word in _BEFORE_TABLE:
            outline.tables.update(_table_at(words, index + 1))
        if word in _BEFORE_CONDITION or word in _AFTER_CONDITION:
            is_in_condition = word in _BEFORE_CONDITION
        elif is_in_condition and (word in _EQUALITIES or word in _RANGES):
            outline.comparisons.extend(_comparisons_at(words, index))
    return outline


def _table_at(words: list[str], index: int) -> dict[str, str]:
    """The word after a table may be a keyword instead of an alias, which then qualifies no column."""
    if words[index + 1] == ".":
        index += 2
    name, following = _name(words[index]), [*words[index + 1 : index + 3], "", ""]
    alias = _name(following[1] if following[0] == "as" else following[0])
    return {name: name, alias or name: name} if name else {}


def _comparisons_at(words: list[str], index: int) -> Iterator[_Comparison]:
    match words[max(0, index - 9) : index]:
        case [*before, column, ":", ":", "text", ")"] | [*before, column, ")"]:
            qualifier, before = (before[-2], before[:-2]) if before[-1:] == ["."] and before[1:] else ("", before)
            if before[-1:] == ["("] and _CASE_FUNCTIONS.intersection(before[-2:]):
                is_equality = words[index] in _EQUALITIES
                yield _Comparison(_name(qualifier), _name(column), is_equality, is_join=False, function=before[-2])
    left = (_name(words[index - 3]) if words[index - 2] == "." else "", _name(words[index - 1]))
    right = ("", "" if words[index + 2] == "(" else _name(words[index + 1]))
    if words[index + 2] == ".":
        right = (_name(words[index + 1]), _name(words[index + 3]))
    for qualifier, column in (left, right):
        if column:
            yield _Comparison(qualifier, column, words[index] in _EQUALITIES, is_join=bool(left[1] and right[0]))


def _name(word: str) -> str:
    """Return the identifier that a word is; empty for any other word."""
    if word.startswith('"'):
        return word[1:-1]
    return word if word[:1].isalpha() or word.startswith("_") else ""
