"""Makes a condition use an index that SQLite would not find for it. The condition itself still decides."""

from collections.abc import Container
from typing import Final

from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.trigram_thresholds import TRIGRAM_TESTS, threshold_of
from quorate.sqlbase.core import Tokens, quoted
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.relations import TermIndex
from quorate.sqlbase.values import SIGNATURES, statements

# The operators that each kind serves when the indexed value is on their left, each with the one for the other order.
_OPERATORS: Final = {
    "tsvector": {"@@": "@@"},
    "trigram": {"%": "%", "%>": "<%", "%>>": "<<%", "~~": "", "~~*": ""},
    "array": {"@>": "<@", "&&": "&&", "<@": "@>"},
    "hstore": {"@>": "<@", "?": "", "?|": "", "?&": ""},
    "jsonb": {"@>": "<@", "?": "", "?|": "", "?&": ""},
}
_WITHIN: Final = "term BETWEEN quorate_range.value ->> 0 AND quorate_range.value ->> 1"
_SAMPLE_COUNT: Final = 200


def with_term_index(condition: Value, scope: Scope) -> str:
    """Return the text of a condition, which may be false where it would be NULL."""
    if ranged := _with_prefix_range(condition, scope):
        return ranged
    for source in scope.sources if condition.call else ():
        for index in source.relation.term_indexes if source.relation else ():
            if lookup := _lookup(condition, index, source, scope):
                return f"({lookup} AND {condition.sql})"
    return condition.sql


def without_lookups(definition: str, tables: Container[str]) -> str:
    """Return a stored view or trigger with true in place of its lookups in some tables of terms.

    Compiling its source again would not do, because a `*` in it may stand for more columns by now.
    """
    tokens = Tokens(definition)
    for opening, closing in tokens.closing.items():
        is_lookup = tokens.has(opening - 3, '. _rowid_ in ( select "row" from json_each ( pg_term_ranges')
        if is_lookup and tokens.name(tokens.find(("join",), opening + 1) + 1) in tables:
            start = opening - 4
            if tokens.texts[start]:  # otherwise it was inside another lookup
                tokens.texts[start : closing + 1] = [" 1", *[""] * (closing - start)]
    return tokens.text()


def _has_prefix(pattern: str) -> bool:
    return bool(statements.like_bound(pattern))


def _with_prefix_range(condition: Value, scope: Scope) -> str:
    """Narrow LIKE on a column to the range of its constant start."""
    form, operands = condition.call or (None, [])
    if len(operands) == 2 and form in SIGNATURES["~~"]:
        column, pattern = operands
        is_ordered = column.stored_collation in ("binary", "pg_text") and '"."' in column.sql
        if is_ordered and scope.unit.is_text_with(pattern.sql, _has_prefix):
            low, high = (f"pg_like_bound({pattern.sql}, {step})" for step in (0, 1))
            return f"({condition.sql} AND {column.sql} >= {low} AND {column.sql} < {high})"
    return ""


def _lookup(condition: Value, index: TermIndex, source: Source, scope: Scope) -> str:
    """Return a test that every row passes for which the condition is true, or the empty text."""
    prefix = quoted(source.qualifier) + "."
    assert condition.call is not None, "the caller has checked it"
    form, operands = condition.call
    if len(operands) == 3:  # LIKE with ESCAPE. A wildcard in place of that character only finds more rows.
        operands = [operands[0], operands[1].renamed(f"replace({operands[1].sql}, {operands[2].sql}, '%')")]
    for operator, swapped in _OPERATORS[index.kind].items() if len(operands) == 2 else ():
        for name, (indexed, query) in ((operator, operands), (swapped, operands[::-1])):
            is_usable = form in SIGNATURES.get(name, ()) and prefix in indexed.sql and prefix not in query.sql
            if is_usable and scope.unit.inlined(indexed.sql) == index.expression_for(source.qualifier):
                arguments = [literal(index.kind), literal(operator), query.sql]
                if operator in TRIGRAM_TESTS and not scope.unit.is_stored:
                    arguments.append(threshold_of(operator))
                rows_with = _rows_with_one_need if scope.unit.is_stored else _rows_with_all_needs
                rows = rows_with(", ".join(arguments), quoted(index.table))
                if source.is_optional and not indexed.stored:
                    # An expression such as coalesce() may have a value for the row that an outer join adds.
                    return f"({prefix}_rowid_ IN ({rows}) OR {prefix}_rowid_ IS NULL)"
                return f"{prefix}_rowid_ IN ({rows})"
    return ""


def _rows_with_one_need(search: str, table: str) -> str:
    return f'SELECT "row" FROM json_each(pg_term_ranges({search})) AS quorate_range CROSS JOIN {table} ON {_WITHIN}'


def _rows_with_all_needs(search: str, table: str) -> str:
    """See `pg_term_search`. A term counts as rare if the ids of its first rows are far apart, or if it has few."""
    read, choices, count, probes = (
        f"pg_term_search('{one}', {search})" for one in ("read", "choices", "count", "probes")
    )
    sample = f'SELECT "row" FROM {table} WHERE term = quorate_range.value ->> 0 LIMIT 1'
    span = f"({sample} OFFSET {_SAMPLE_COUNT}) - ({sample})"
    density = f"SELECT total(1.0 / ({span})) FROM json_each(quorate_choice.value) AS quorate_range"
    rarest = f"SELECT value FROM json_each({choices}) AS quorate_choice ORDER BY ({density}) LIMIT 1"
    found_count = (
        f"SELECT count(*) FROM json_each(quorate_probe.value, '$[1]') AS quorate_term CROSS JOIN {table}"
        ' ON term = quorate_term.value AND "row" = quorate_entry."row"'
    )
    unmet = f"SELECT 1 FROM json_each({probes}) AS quorate_probe WHERE ({found_count}) < quorate_probe.value ->> 0"
    return (
        f"""SELECT "row" FROM json_each(json_insert({read}, '$[#]', json(({rarest})))) AS quorate_need"""
        f" CROSS JOIN json_each(quorate_need.value) AS quorate_range CROSS JOIN {table} AS quorate_entry ON {_WITHIN}"
        f' GROUP BY "row" HAVING count(DISTINCT quorate_need.key) = {count} + 0 AND NOT EXISTS ({unmet})'
    )
