"""The statements of SQLite for an index. The first has its name and its note; the others add what SQLite lacks.

NULLS NOT DISTINCT      a second unique index, which has a placeholder for NULL
GIN and GiST            a table of terms for each part, and triggers that keep it current
EXCLUDE and DEFERRABLE  triggers; see `sqlbase/core/exclusions.py`
"""

import contextlib
import re
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from typing import Final

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.overlaps import DISCRETE_RANGES, RANGES
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sqlbase.core import DEFERS, EXCLUSION_PREFIX, TERMS_PREFIX, SchemaEntry, Tokens, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import Relation, TermIndex, TypedColumn
from quorate.sqlbase.syntax.schema_model import IndexDefinition, IndexPart
from quorate.sqlbase.syntax.schema_texts import mentioned, noted
from quorate.sqlbase.values import BOOL, DYNAMIC, UNKNOWN, library, sql_error

NULLS_PREFIX: Final = "quorate_nulls_"
HELPER: Final = re.compile(r"quorate_(?:nulls|guard|(?:terms|exclude|bounds)_[^_]+)_(.*)", re.DOTALL)
"""The name of a table, index or trigger that belongs to an index, or that of a guard."""
WRONG_BOUNDS: Final = "range lower bound must be less than or equal to range upper bound"
_STORED_ROW: Final = "quorate_stored"
_CLASSES: Final = re.compile(
    r"(?:(?:gin|gist)_(?:trgm|hstore)|(?:text|varchar|bpchar|citext)(?:_pattern)?|jsonb(?:_path)?"
    r"|array|tsvector|range|inet"
    r"|(?:gist_)?(?:int[248]|float[48]|numeric|bool|date|time|timestamp|timestamptz|interval|uuid|bytea|text|enum)"
    r"(?:_minmax|_minmax_multi|_bloom)?)_ops"
)


def names_in(entry: SchemaEntry) -> list[str]:
    """Return the folded words of a stored definition, without their quotes."""
    tokens = Tokens(entry.sql)
    return [tokens.name(place) for place in range(len(tokens))]


def condition_sql(text: str, relation: Relation, row: str = "") -> str:
    """Compile an expression that has to be a truth value."""
    if (value := compile_expression(text, relation, row=row)).type == UNKNOWN:
        return condition_sql(f"CAST({text} AS bool)", relation, row)
    if value.type not in (BOOL, DYNAMIC):
        raise sql_error("42804", f"the condition {text} must have the type boolean, not {value.type}")
    return value.sql


def term_indexes(index: IndexDefinition, relation: Relation) -> Iterator[tuple[IndexPart, TermIndex]]:
    """Yield the parts that have terms. These cover all rows, even if the index has a condition."""
    for number, part in enumerate(index.parts if index.method in ("gin", "gist") and not index.constraint else ()):
        value = compile_expression(part.value, relation)
        kind = "trigram" if "trgm" in part.operator_class else "array" if value.type.is_array else value.type.name
        if kind == "trigram" and value.type.name not in ("text", "bpchar", "citext"):
            raise sql_error("42804", f'operator class "{part.operator_class}" does not accept the type {value.type}')
        # Equal elements of citext would have different terms.
        if kind in ("tsvector", "trigram", "array", "jsonb", "hstore") and value.type.name != "citext[]":
            expression_for = lru_cache(16)(partial(_expression_for, part, relation))
            yield part, TermIndex(f"{TERMS_PREFIX}{number}_{index.name}", expression_for, kind)


def _expression_for(part: IndexPart, relation: Relation, row: str) -> str:
    return compile_expression(part.value, relation, row=row).sql


def complete_term_indexes(
    indexes: Iterable[IndexDefinition], relation: Relation, triggers: Sequence[SchemaEntry]
) -> tuple[TermIndex, ...]:
    """Return the indexes of a table that have the terms of all its rows.

    The triggers of earlier releases do not read the stored row. They lose terms if a trigger of the application writes
    that row again. Beside such a trigger, their index is not used until it is created again.
    """
    found = tuple(one for index in indexes for _, one in term_indexes(index, relation))
    if not found:
        return found
    names = {one.name: names_in(one) for one in triggers}
    # Each trigger names its table once, after ON.
    if all(HELPER.fullmatch(trigger) or own.count(folded(relation.name)) == 1 for trigger, own in names.items()):
        return found
    return tuple(one for one in found if _STORED_ROW in names.get(_trigger_name(one, "update"), ()))


def _trigger_name(index: TermIndex, event: str) -> str:
    return index.table.replace(TERMS_PREFIX, TERMS_PREFIX + event, 1)


def _key(part: IndexPart, relation: Relation, *, needs_equality: bool, has_nulls: bool = False) -> str:
    """Return what SQLite indexes for a part."""
    column = relation.columns.get(folded(part.column))
    value = compile_expression(part.value + f" COLLATE {quoted(part.collation)}" * bool(part.collation), relation)
    if value.type.name == "json":
        raise sql_error("42704", "the type json has no equality and no order; use jsonb")
    text, collation = value.ordered, library.collation_of(value.type)
    if column is not None and not part.collation and (not needs_equality or _stores_one_form(column)):
        text, collation = quoted(column.name), column.stored_collation
    compares_case = value.type.name == "citext" and part.operator_class in ("text_ops", "varchar_ops")
    if compares_case or ("pattern" in part.operator_class and part.operator_class != "citext_pattern_ops"):
        text, collation = f"({value.sql}) COLLATE binary", "binary"
    placeholder = "0" if value.type.name == "bytea" else "x''"
    return f"ifnull({text}, {placeholder}) COLLATE {quoted(collation)}" if has_nulls else text


def _stores_one_form(column: TypedColumn) -> bool:
    """Return whether SQLite takes two stored values for equal if PostgreSQL does."""
    if column.form is not None:
        return bool(column.form.probe) or column.type.name != "jsonb"
    element = column.type.element
    return column.stored_collation != "binary" or str(element) not in ("numeric", "interval", "jsonb", "bpchar")


def null_target(index: IndexDefinition, relation: Relation) -> tuple[frozenset[str], str]:
    """Return the keys of an index with NULLS NOT DISTINCT, and the list of those of its second index."""
    items = ", ".join(_key(one, relation, needs_equality=True, has_nulls=True) for one in index.parts)
    return frozenset(_key(one, relation, needs_equality=True) for one in index.parts), f"({items})"


def stored_targets(
    indexes: Iterable[IndexDefinition], relation: Relation, entries: Mapping[str, SchemaEntry]
) -> dict[tuple[frozenset[str], str], str]:
    """Map the compiled keys and condition of unique indexes on expressions or converted columns to their text.

    SQLite finds the index for ON CONFLICT by its text. That text depends on the release
    and the models of the client that has created the index.
    """
    converted = {name for name, column in relation.columns.items() if column.form}
    targets = {}
    for index in indexes:
        entry = entries.get(folded(NULLS_PREFIX + index.name)) or entries.get(folded(index.name))
        if not (entry and index.is_typed and index.is_unique):
            continue
        has_expression = index.condition or any(one.expression for one in index.parts)
        if not has_expression and converted.isdisjoint(map(folded, index.columns)):
            continue
        with contextlib.suppress(sqlite3.Error):  # without those models, its columns may have other types
            values = [compile_expression(one.value, relation) for one in index.parts]
            keys = frozenset(one.stored or one.ordered for one in values)
            condition = condition_sql(index.condition, relation) if index.condition else ""
            tokens = Tokens(entry.sql)
            if tokens[1] == "unique":  # a deferrable one is not
                targets[keys, condition] = tokens.text(tokens.find(("(",)))
    return targets


def index_statements(index: IndexDefinition, relation: Relation) -> list[str]:
    """Return the statements that create and fill an index. A query among them finds rows that violate it."""
    for part in index.parts:
        if part.operator_class and not _CLASSES.fullmatch(part.operator_class):
            raise unsupported(f"the operator class {part.operator_class}")
    if index.is_unique and index.method != "btree":
        raise unsupported(f"a unique index of the method {index.method}")
    terms, is_checked = list(term_indexes(index, relation)), index.is_deferrable or index.constraint == "exclude"
    parts = [one for one in index.parts if one.operator in ("", "=") and one not in dict(terms)]
    has_nulls, table = index.is_unique and not index.are_nulls_distinct, quoted(relation.name)
    where = f" WHERE {condition_sql(index.condition, relation)}" if index.condition else ""
    keys = [
        _key(one, relation, needs_equality=index.is_unique or is_checked, has_nulls=has_nulls and is_checked)
        for one in parts
    ]
    # Even an empty index makes VACUUM keep the rowids, which terms refer to.
    items = ", ".join(key + " DESC" * one.is_descending for key, one in zip(keys, parts, strict=True)) or "0 + 0"
    head = f"CREATE {'UNIQUE ' * (index.is_unique and not is_checked)}INDEX {noted(index.name, index)} ON {table}"
    statements = [f"{head} ({items}){where if keys or is_checked else ' WHERE 0'}"]
    if is_checked:
        statements += _exclusion_statements(index, relation, keys, where)
    elif has_nulls:
        items = null_target(index, relation)[1]
        statements.append(f"CREATE UNIQUE INDEX {quoted(NULLS_PREFIX + index.name)} ON {table} {items}{where}")
    return statements + [text for part, one in terms for text in _term_statements(part, one, relation)]


def _term_statements(part: IndexPart, index: TermIndex, relation: Relation) -> Iterator[str]:
    def terms_of(row: str) -> str:
        value = index.expression_for(row)
        return f"json_each(pg_terms('{index.kind}', {value})) AS terms"

    name, table = quoted(index.table), quoted(relation.name)
    old, new = terms_of("old"), terms_of("new")
    yield f"CREATE TABLE {name} (term text, row int, PRIMARY KEY (term, row)) WITHOUT ROWID"
    yield f"INSERT INTO {name} SELECT terms.value, new._rowid_ FROM {table} AS new, {new} ORDER BY 1, 2"
    # REPLACE deletes a row without running triggers. The terms that it leaves do no harm.
    add = f"INSERT INTO {name} SELECT terms.value, new._rowid_ FROM {new} WHERE 1 ON CONFLICT DO NOTHING"
    # A trigger of the application may run first and write the row again. So only the table knows which terms stay.
    stored = f"{table} AS {_STORED_ROW} CROSS JOIN {terms_of(_STORED_ROW)}"
    kept = f"SELECT terms.value FROM {stored} WHERE {_STORED_ROW}._rowid_ = old._rowid_"
    remove = f"DELETE FROM {name} WHERE row = old._rowid_ AND term IN (SELECT terms.value FROM {old} EXCEPT {kept})"
    watched = ["_rowid_", *(quoted(one.name) for key, one in relation.columns.items() if key in mentioned(part.value))]
    is_changed = " OR ".join(f"new.{one} IS NOT old.{one} COLLATE binary" for one in watched)
    for event, body in {
        "insert": f"BEGIN {add}",
        "delete": f"BEGIN {remove}",
        "update": f"WHEN {is_changed} BEGIN {remove}; {add}",
    }.items():
        trigger = quoted(_trigger_name(index, event))
        yield f"CREATE TRIGGER {trigger} AFTER {event.upper()} ON {table} {body}; END"


def violation_text(index: IndexDefinition) -> str:
    """Return PostgreSQL's message."""
    what = "duplicate key value violates unique" if index.is_unique else "conflicting key value violates exclusion"
    return f'{what} constraint "{index.name}"'


def _exclusion_statements(index: IndexDefinition, relation: Relation, keys: list[str], where: str) -> Iterator[str]:
    """Two rows are compared as the subqueries `a` and `b`, whose columns are named `a0`, `b0` and so on."""
    values, tests = list(keys), [f"a{number} = b{number}" for number in range(len(keys))]
    pair, wrong_bounds, table = dict[str, TypedColumn](), list[str](), quoted(relation.name)
    for part in (one for one in index.parts if one.operator not in ("", "=")):
        if part.operator not in ("<>", "!=", "&&"):
            raise unsupported(f"the operator {part.operator} in an exclusion constraint", "it can have =, <> and &&")
        operands, test, wrong = _overlap(part) or ([part.value], f"a{{0}} {part.operator} b{{0}}", "")
        first = len(values)
        for value in (compile_expression(one, relation) for one in operands):
            pair |= {name: TypedColumn(name, value.type) for name in (f"a{len(values)}", f"b{len(values)}")}
            values.append(value.sql)
        tests.append(f"({condition_sql(test.format(first, first + 1), Relation('', pair))})")
        wrong_bounds += [f"({wrong}) AND ({index.condition or 'true'})"] * bool(wrong)
    sides = ", ".join(
        f"(SELECT _rowid_ AS {side}, {', '.join(f'{one} AS {side}{n}' for n, one in enumerate(values))}"
        f" FROM {table}{where})"
        for side in "ab"
    )
    conflicts, message = f"FROM {sides} WHERE a <> b AND {' AND '.join(tests)}", literal(violation_text(index))
    unless = f" WHERE NOT {DEFERS}({literal(index.name)}, new._rowid_, {index.is_deferred:d})" * index.is_deferrable
    rules = [
        (EXCLUSION_PREFIX, f"EXISTS (SELECT 1 {conflicts} AND a = new._rowid_)", f"RAISE(ABORT, {message}){unless}")
    ]
    if wrong := " OR ".join(wrong_bounds):
        yield f"SELECT '{WRONG_BOUNDS}' FROM {table} WHERE {condition_sql(wrong, relation)} LIMIT 1"
        rules.append(
            ("quorate_bounds_insert_", condition_sql(wrong, relation, "new"), f"RAISE(ABORT, '{WRONG_BOUNDS}')")
        )
    yield f"SELECT {message} {conflicts} LIMIT 1"
    for prefix, when, action in rules:
        for event in ("insert", "update"):
            name = quoted(prefix.replace("insert", event) + index.name)
            yield f"CREATE TRIGGER {name} AFTER {event.upper()} ON {table} WHEN {when} BEGIN SELECT {action}; END"


def _overlap(part: IndexPart) -> tuple[list[str], str, str] | None:
    """For a range, return its bounds, the test whether two overlap, and the test whether its bounds are reversed."""
    call = (parser := DefinitionParser(part.value)).expression()
    if part.operator != "&&" or not isinstance(call, nodes.FunctionCall) or call.name not in RANGES | DISCRETE_RANGES:
        return None
    parser.place = parser.words.index(call.name) + 1
    arguments = parser.enclosed(parser.expression_text)
    found = re.fullmatch(r"'([\[(][\])])'(?:::text)?", "".join(arguments[2:]) or "'[)'")
    if found is None or len(arguments) < 2:
        raise unsupported(part.expression, "give two bounds, and optionally a constant such as '[)'")
    low, high = (f"CAST({one} AS {(RANGES | DISCRETE_RANGES)[call.name]})" for one in arguments[:2])
    bounds, before = [low, high], "<=" if found[1] == "[]" else "<"
    if call.name in DISCRETE_RANGES:
        bounds, before = [low + " + 1" * ("(" in found[1]), high + " + 1" * ("]" in found[1])], "<"
    # NULL is no bound. A range that does not begin before its own end is empty.
    test = " AND ".join(f"coalesce({one}{{0}} {before} {other}{{1}}, true)" for one, other in ("ab", "ba", "aa", "bb"))
    return bounds, test, f"{low} > {high}"
