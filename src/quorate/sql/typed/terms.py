"""Compiles expressions."""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from quorate.sql.typed.calls import aggregated, applied, compile_call, set_columns
from quorate.sql.typed.enum_casts import check_labels, with_checked_labels
from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.conditions import day_ranges, shared_tests, with_constants_once
from quorate.sql.typed.fast.natives import plain
from quorate.sql.typed.fast.terms import with_fast_form
from quorate.sql.typed.key_lookups import key_lookups
from quorate.sql.typed.late_terms import delayed, late_terms, needs_protection
from quorate.sql.typed.name_values import cast_to_name, with_literals_as_names
from quorate.sql.typed.operands import (
    ASCII,
    ASCII_NAMES,
    BYTEWISE,
    NAME,
    Value,
    coerced,
    common_name,
    comparable,
    unified,
)
from quorate.sql.typed.overlaps import overlap_of
from quorate.sql.typed.scopes import MARK, Rows, Scope
from quorate.sql.typed.system.values import begins_at_zero, cast_target, vector_as_array
from quorate.sql.typed.term_lookups import with_term_index
from quorate.sql.typed.trigram_thresholds import with_threshold
from quorate.sql.typed.volatility import in_turn, short_circuit, unsafe_operands, with_operands_first
from quorate.sql.typed.whole_rows import anonymous_row, compared_rows, star_fields, whole_row
from quorate.sql.typed.wire.announced_types import common_varchar
from quorate.sql.typed.wire.declared_parameters import DeclaredType
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.nodes import Operation, Term
from quorate.sqlbase.syntax.reader import literal, missing_type, unsupported
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.syntax.term_parser import ONE_BYTE
from quorate.sqlbase.values import (
    BOOL,
    DYNAMIC,
    INT8,
    RECORD,
    TEXT,
    UNKNOWN,
    SqlType,
    enum_collation,
    library,
    sql_error,
)

_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=", "is", "is not")
_BYTEWISE: Final = re.compile(r"c(\.utf-?8)?|posix|ucs_basic", re.IGNORECASE)
_ENGLISH: Final = re.compile(r"default|unicode|(und|en([-_]\w\w)?)(-x-icu|\.utf-?8)?", re.IGNORECASE)
# SQLite refuses a tree that is 1,000 deep, and takes a chain of operators for such a tree.
_CHAIN_LENGTH_MAX: Final = 32
# `short_circuit` has each operand twice, and so do the levels around it.
_REPEATED_LENGTH_MAX: Final = 20_000


def compile_term(term: Term, scope: Scope) -> Value:
    """Compile an expression."""
    facts = scope.unit.facts
    if id(term) in facts.replaced:
        return facts.replaced[id(term)]
    compiler = _COMPILERS[type(term)]
    value = compiler(term, scope)
    if facts.has_volatile and scope.unit.allows_subqueries and (operands := unsafe_operands(term, scope)):
        return with_operands_first(term, operands, scope, lambda: compiler(term, scope))
    return with_fast_form(term, value, scope) if scope.unit.has_fast_forms else value


def compile_filter(term: Term, scope: Scope) -> str:
    """Compile a condition for which NULL counts as false, so that an index of terms can narrow it.

    Its volatile parts are tested last, for each row that the other parts accept. Left to itself, SQLite would test
    them as soon as it has their columns, or compute them once to search an index.
    """
    facts = scope.unit.facts
    text = _indexed_filter(term, scope)
    roles = Role.RANDOM | Role.EFFECT
    if not facts.has_for_each_row(term, roles, scope.level):
        return _with_late_terms(term, scope) or text
    conditions = nodes.conjuncts_of(term)
    stable = [one for one in conditions if not facts.has(one, Role.VOLATILE)]
    volatile = [one for one in conditions if facts.has(one, Role.VOLATILE)]
    volatile.sort(key=lambda one: facts.has_for_each_row(one, roles, scope.level))
    tests = [_truth(one, scope).sql for one in stable + volatile]
    if not all(facts.has(one, Role.COLUMN, scope.level) for one in volatile):
        tests += [f"(typeof({column}) <> '')" for column in scope.row_columns()]
    return _chained("and", [*(_indexed_filter(one, scope) for one in stable), in_turn(tests)])


def _with_late_terms(term: Term, scope: Scope) -> str:
    """Compile a condition again if it has terms that other conditions may protect. Otherwise return the empty text."""
    facts = scope.unit.facts
    late = {id(one): delayed(facts.value(one)) for one in late_terms(term, scope)}
    if not late or names_one_row(term, scope):
        return ""
    facts.replaced.update(late)
    text = _indexed_filter(term, scope)
    for key in late:
        del facts.replaced[key]
    return text


def names_one_row(term: Term, scope: Scope) -> bool:
    """Return whether a condition gives a unique key. No other index is read then, and a subquery would slow a write."""
    if len(scope.sources) != 1 or (table := scope.sources[0].relation) is None:
        return False
    given = set()
    for condition in nodes.conjuncts_of(term):
        match condition:
            case Operation("=", [nodes.Reference() as column, value]) if _is_given(value):
                if scope.unit.facts.is_marked(column, Role.COLUMN, scope.level):
                    given.add(folded(column.column))
    return any(key <= given for key in table.unique_keys)


def _indexed_filter(term: Term, scope: Scope) -> str:
    if isinstance(term, Operation) and term.name in ("and", "or"):
        text = _chained(term.name, [_indexed_filter(one, scope) for one in _merged(term, scope)])
        return _chained("and", [*shared_tests(term, scope), text])
    condition = with_constants_once(term, _truth(term, scope), scope)
    if scope.unit.facts.has(term, Role.VOLATILE):  # a lookup repeats its operands
        return condition.sql
    return _chained("and", [*key_lookups(term, scope), *day_ranges(term, scope), with_term_index(condition, scope)])


def row_count(term: Term | None, default: int, scope: Scope) -> str:
    """Compile the number after LIMIT or OFFSET."""
    if term is None:
        return str(default)
    sql = coerced(scope.inner().value(term), INT8, "assignment", "LIMIT or OFFSET").sql
    return sql if sql.isdigit() else f"coalesce(pg_row_count({sql}), {default})"


def _truth(term: Term, scope: Scope) -> Value:
    value = scope.value(term)
    return value if value.type == DYNAMIC else coerced(value, BOOL, what="a condition")


def _chained(word: str, texts: list[str]) -> str:
    while len(texts) > 1:
        starts = range(0, len(texts), _CHAIN_LENGTH_MAX)
        texts = [f"({f' {word.upper()} '.join(texts[at : at + _CHAIN_LENGTH_MAX])})" for at in starts]
    return texts[0]


def _merged(term: Operation, scope: Scope) -> list[Term]:
    """Turn many alternatives that compare the same columns with values into IN. SQLite plans OR in quadratic time."""
    if term.name != "or" or len(term.operands) <= _CHAIN_LENGTH_MAX:
        return term.operands
    others, lists = list[Term](), dict[object, Operation]()
    for one in term.operands:
        parts = one.operands if isinstance(one, Operation) and one.name == "and" else [one]
        pairs = [part.operands for part in parts if isinstance(part, Operation) and part.name == "="]
        shape = [
            (a.table, a.column, scope.value(b).type)
            for a, b in pairs
            if isinstance(a, nodes.Reference) and _is_given(b)
        ]
        if len(shape) == len(parts):
            columns, values = (Operation("row", list(side)) for side in zip(*pairs, strict=True))
            lists.setdefault(tuple(shape), Operation("in", [columns])).operands.append(values)
        else:
            others.append(one)
    return [*lists.values(), *others]


def _is_given(term: Term) -> bool:
    return isinstance(term.term if isinstance(term, nodes.Cast) else term, nodes.Parameter | nodes.Constant)


def _constant(term: nodes.Constant, _scope: Scope) -> Value:
    return Value(literal(library.encode(term.value)), library.type_of(term.value), is_nullable=term.value is None)


def _parameter(term: nodes.Parameter, scope: Scope) -> Value:
    if term.number >= len(scope.unit.types):
        raise sql_error("42P02", "a definition cannot have parameters")
    kind = scope.unit.types[term.number]
    sql = f"{MARK}{term.number}{MARK}"
    if isinstance(kind, DeclaredType):
        undecided = kind if kind.type == UNKNOWN else None
        return Value(sql, kind.type, kind.is_null, kind.collation, is_varchar=kind.is_varchar, parameter=undecided)
    return Value(sql, kind or UNKNOWN, is_nullable=kind is None)


def _cast(term: nodes.Cast, scope: Scope) -> Value:
    target, inner, collation = cast_target(term.type, is_stored=scope.unit.is_stored), term.term, ""
    if target.element == DYNAMIC:
        if (labels := scope.unit.relations.enums().get(term.name) if scope.unit.relations else None) is None:
            if scope.unit.relations and scope.unit.relations.relation(folded(term.name)):
                raise unsupported(f'a cast to the rows of "{term.name}"', "cast each column")
            raise missing_type(term.name)
        target, collation = TEXT.array if target.is_array else TEXT, enum_collation(labels, is_array=target.is_array)
    if target.is_array and isinstance(inner, Operation) and inner.name == "array":
        value = _array(inner.operands, scope, target)
    else:
        value = scope.value(inner)
    if (target.is_array or value.type.is_array) and begins_at_zero(value):
        return vector_as_array(value, target)
    inner_name = value.name if _has_own_name(inner) else ""
    type_name = "varchar" if term.is_varchar else (term.announced or target).element.name
    if inner_name and isinstance(inner, nodes.FunctionCall) and inner.name == ONE_BYTE:
        inner_name = scope.unit.facts.value(inner.arguments[0]).name
    name = (term.name if term.type.element != DYNAMIC else "") or inner_name or term.name or type_name
    if not collation and value.collation in BYTEWISE and target.element.name == TEXT.name:
        collation = value.collation
    value.note_use(target, collation, is_varchar=term.is_varchar)
    result = coerced(value, target, "explicit")._replace(
        name=name,
        collation=collation,
        is_varchar=term.is_varchar,
        announced=term.announced or target,
        table_column=None,
    )
    if term.announced in (NAME, NAME.array):
        return cast_to_name(term, value, result, is_stored=scope.unit.is_stored)
    return result if collation == value.collation else with_checked_labels(term, result, scope.unit)


def _has_own_name(term: Term) -> bool:
    """Return whether a term names its column even inside a cast or CASE. A type or the word "case" does not."""
    if isinstance(term, nodes.Cast | nodes.Collate):
        return _has_own_name(term.term)
    if isinstance(term, nodes.FunctionCall) and term.name == ONE_BYTE:
        return _has_own_name(term.arguments[0])
    if isinstance(term, nodes.Case):
        return _has_own_name(term.otherwise)
    if isinstance(term, Operation):
        return term.name in ("array", "subscript", "array_slice")
    return isinstance(term, nodes.Reference | nodes.Star | nodes.FunctionCall | nodes.Subquery)


def _array(items: list[Term], scope: Scope, target: SqlType | None = None) -> Value:
    values = [
        _array(one.operands, scope, target) if isinstance(one, Operation) and one.name == "array" else scope.value(one)
        for one in items
    ]
    is_nested = any(one.type.is_array for one in values)
    if target is not None:
        values = [coerced(one, target if is_nested else target.element, "explicit") for one in values]
    if not values:
        return Value("'{}'", UNKNOWN, is_nullable=False, name="array")
    if values[0].type.name == "bpchar":
        values = unified(values, "ARRAY")
    array = applied("array_of_arrays" if is_nested else "array_of", values)
    return array._replace(is_nullable=False, name="array", is_varchar=values[0].is_varchar)


def _collate(term: nodes.Collate, scope: Scope) -> Value:
    value, name = scope.value(term.term), term.collation
    if value.type.name not in (TEXT.name, TEXT.array.name, "bpchar", "name", UNKNOWN.name, DYNAMIC.name):
        raise sql_error("42804", f"collations are not supported by type {value.type}")
    if folded(name) in ASCII_NAMES:
        return value._replace(collation=ASCII)
    if value.type.is_array and _ENGLISH.fullmatch(name):
        return value._replace(collation="")
    return value._replace(collation=known_collation(name) or name)


def known_collation(name: str) -> str:
    """Return the collation that has the order of one of PostgreSQL, or the empty text."""
    return "binary" if _BYTEWISE.fullmatch(name) else library.collation_of(TEXT) if _ENGLISH.fullmatch(name) else ""


def _case(term: nodes.Case, scope: Scope) -> Value:
    results = [scope.value(one) for _, one in term.branches]
    given = [scope.value(term.otherwise), *results]  # ELSE has the first say in the type
    last, *results = unified(given, "CASE")
    check_labels([last, *results], scope.unit)
    if term.subject is None:
        subject, *conditions = ["", *(_truth(one, scope).sql for one, _ in term.branches)]
    else:
        compared = [scope.value(term.subject), *(scope.value(one) for one, _ in term.branches)]
        check_labels(compared, scope.unit)
        subject, *conditions = comparable(compared, "=")
    scope.refuse_sets(term, "CASE")
    branches = "".join(f" WHEN {condition} THEN {one.sql}" for condition, one in zip(conditions, results, strict=True))
    is_nullable = last.is_nullable or any(one.is_nullable for one in results)
    return Value(
        f"(CASE {subject}{branches} ELSE {last.sql} END)",
        last.type,
        is_nullable,
        last.collation,
        name=last.name if _has_own_name(term) else "case",
        announced=None if last.type.modifiers else common_varchar(given, last.type),
    )


def _subquery(term: nodes.Subquery, scope: Scope) -> Value:
    rows = scope.rows(term.query)
    if term.use == "exists":
        if rows.volatility:
            first = scope.rows(_for_existence(term.query, scope)).wrapped()
            rows = first._replace(after=first.after + " LIMIT 1", volatility=rows.volatility).kept(scope.unit)
        return Value(f"EXISTS ({rows.text()})", BOOL, is_nullable=False, name="exists")
    rows = rows.kept(scope.unit)
    _check_width(rows.columns, 1)
    (column,) = unified(rows.columns, "a subquery")
    if term.use == "array":
        array = aggregated("array_agg", [column.renamed("_0")])
        return Value(
            f"(SELECT coalesce({array.sql}, '[]') FROM ({rows.text()}))",
            array.type,
            is_nullable=False,
            collation=array.collation,
            name="array",
            announced=array.announced,
        )
    return column.renamed(f"({at_most_one(rows).text()})")._replace(is_nullable=True)


def _for_existence(query: nodes.Query, scope: Scope) -> nodes.Query:
    """Return a compiled query without the clauses that PostgreSQL does not compute for EXISTS."""
    select = query.body
    if not isinstance(select, nodes.Select) or select.having or query.offset or query.locking:
        return query
    if scope.unit.facts.has([select.items, query.order], Role.AGGREGATE | Role.WINDOW | Role.SET | Role.FOREIGN):
        return query
    return replace(query, body=nodes.Select([(nodes.Constant(1), "")], select.origin, where=select.where), order=[])


def at_most_one(rows: Rows) -> Rows:
    """Return a query that fails if it has several rows. SQLite would take the first."""
    if rows.has_one_row:
        return rows
    outer = rows.wrapped()
    return outer._replace(
        after=outer.after + " HAVING pg_is_single(count(*))",
        columns=[one.renamed(f"max({one.sql})") for one in outer.columns],
    )


def _check_width(values: Sequence[object], width: int) -> None:
    if len(values) != width:
        raise sql_error("42601", f"a row or subquery has {len(values)} columns where {width} are needed")


def _fields(term: Term, scope: Scope) -> list[Value]:
    """Return the values of a row, or a single one."""
    values = []
    for field in nodes.fields_of(term):
        if isinstance(field, nodes.Star) and field is not term:
            values += star_fields(field, scope)
            continue
        value = scope.value(field)
        if _may_be_indexed(field, scope):
            value = value._replace(sql=scope.unit.inlined(value.sql))
        values.append(value)
    return values


def _may_be_indexed(term: Term, scope: Scope) -> bool:
    """Return whether a compiled term could be the expression of an index."""
    if _is_given(term) or not any(table.has_expression_index for table in scope.unit.tables):
        return False
    facts = scope.unit.facts
    return any(origin.source.relation for one in facts.find(term, Role.COLUMN) for origin in facts.mark(one).origins)


def _compared(rows: Sequence[Sequence[Value]], operator: str, scope: Scope) -> list[tuple[str, ...]]:
    """Like `comparable`, for rows."""
    for row in rows:
        _check_width(row, len(rows[0]))
    for column in zip(*rows, strict=True):
        check_labels(column, scope.unit)
        if operator in ("<", "<=", ">", ">=") and column[0].type.name == "hstore":  # although it can be sorted
            raise sql_error("42883", f"operator does not exist: hstore {operator} hstore")
    columns = (with_literals_as_names(one, is_stored=scope.unit.is_stored) for one in zip(*rows, strict=True))
    return list(zip(*(comparable(column, operator) for column in columns), strict=True))


def _row(texts: Sequence[str]) -> str:
    return texts[0] if len(texts) == 1 else f"({', '.join(texts)})"


def _binary(name: str, values: list[Value], scope: Scope) -> Value:
    if name in _COMPARISONS:
        return Value(f"({f' {name.upper()} '.join(comparable(values, name))})", BOOL)
    if name.startswith("!") and len(values) > 1:
        return Value(f"(NOT {_binary(name[1:], values, scope).sql})", BOOL)
    if name in ("glob", "match"):
        return Value(f"({values[0].sql} {name.upper()} {values[1].sql})", BOOL)
    value = applied("~" if name == "regexp" else name, values)
    return value if scope.unit.is_stored else with_threshold(name, value)


def _comparison(term: Operation, scope: Scope) -> Value:
    left, right, operator = _fields(term.operands[0], scope), term.operands[1], term.name.upper()
    if len(left) > 1 and isinstance(right, nodes.Subquery):
        rows = at_most_one(scope.rows(right.query).kept(scope.unit)).plain()
        first, second = _compared([left, rows.columns], term.name, scope)
        return Value(f"({_row(first)} {operator} ({rows.text(second)}))", BOOL)
    others = _fields(right, scope)
    if any(len(side) == 1 and side[0].type == RECORD for side in (left, others)):
        return compared_rows(term, scope)
    if isinstance(right, nodes.Collate):
        left[0] = left[0]._replace(collation=others[0].collation)
    return Value(f"({f' {operator} '.join(map(_row, _compared([left, others], term.name, scope)))})", BOOL)


def _in_list(term: Operation, scope: Scope) -> Value:
    """Compile IN. PostgreSQL compares a real with one number as a double, but rounds a list of numbers to reals."""
    left, *items = term.operands
    rows = [_fields(one, scope) for one in term.operands]
    if nodes.fields_of(left) == [left] and rows[0][0].type.name == "float4":
        levels = [scope.unit.facts.column_levels(one, scope.level) for one in items]
        numbers = [row for row, used in zip(rows[1:], levels, strict=True) if scope.level not in used]
        if len(numbers) > 1 and common_name("float4", *(row[0].type.name for row in numbers)) == "float4":
            for row in numbers:
                row[0] = coerced(row[0], rows[0][0].type)
    if len(rows[0]) > 1:
        scope.move_into_subquery(items)
    return _membership(rows, scope)


def _membership(rows: list[list[Value]], scope: Scope) -> Value:
    first, *others = _compared(rows, "=", scope)
    items = ", ".join(map(_row, others))
    return Value(
        f"({_row(first)} IN ({f'SELECT * FROM (VALUES {items})' if len(first) > 1 and items else items}))", BOOL
    )


def _listed_constants(array: Term) -> list[Term]:
    """Return the items of ARRAY[...], which is how PostgreSQL prints IN; none for any other array."""
    if isinstance(array, nodes.Cast) and array.type.is_array:
        announced = array.announced and array.announced.element
        return [
            nodes.Cast(one, array.type.element, array.name, announced=announced)
            for one in _listed_constants(array.term)
        ]
    items = array.operands if isinstance(array, Operation) and array.name == "array" else []
    for item in items:
        inner = item
        while isinstance(inner, nodes.Cast) and not inner.type.is_array:
            inner = inner.term
        if not isinstance(inner, nodes.Constant):
            return []
    return items


def _quantified(term: nodes.Quantified, scope: Scope) -> Value:
    left, array = _fields(term.left, scope), None
    is_membership = term.is_membership
    if is_membership and (items := _listed_constants(term.right)):  # a check or an index cannot have a subquery
        # Literals in an array do not take the type of the other side.
        if left[0].type.name == "citext" or (NAME in (left[0].type, left[0].announced) and not scope.unit.is_stored):
            items = [nodes.Cast(one, scope.value(term.right).type.element) for one in items]
        found = _membership([_fields(one, scope) for one in (term.left, *items)], scope)
        return Value(f"(NOT {found.sql})", BOOL) if term.is_all else found
    if isinstance(term.right, nodes.Subquery) and term.right.use == "value":
        rows = scope.rows(term.right.query).kept(scope.unit)
        rows = rows.plain() if is_membership else rows.wrapped()
        # PostgreSQL computes both sides for each row of the subquery, up to the one that decides.
        if not (is_membership or rows.has_one_row) and has_strict_rules() and scope.unit.facts.has(term, Role.EFFECT):
            raise unsupported("a function with effects in ANY or ALL of a subquery", "compare with ARRAY(subquery)")
    else:
        array, alias = scope.value(term.right), scope.unit.new_alias()
        check_labels([left[0]._replace(sql="NULL", type=left[0].type.array), array], scope.unit)
        if array.type == UNKNOWN and left[0].announced == NAME and not scope.unit.is_stored:
            array = coerced(array, NAME.array)
            left = [left[0]._replace(collation=ASCII)]
        if array.type == UNKNOWN:
            if left[0].collation:
                array.note_use(left[0].type.array, left[0].collation)
            array = coerced(array, (TEXT if left[0].type in (UNKNOWN, DYNAMIC) else SqlType(left[0].type.name)).array)
        scope.move_into_subquery(term.right)
        elements = applied("unnest", [array])
        columns = [one._replace(is_varchar=array.is_varchar) for one in set_columns(elements, alias)]
        if scope.unit.has_fast_forms:
            columns = [one._replace(native=plain(one.sql)) for one in columns]
        rows = Rows(columns, after=f" FROM json_each((SELECT {elements.sql})) AS {alias}")
    if is_membership:
        first, second = _compared([left, rows.columns], "=", scope)
        sql = f"({_row(first)} {'NOT ' * term.is_all}IN ({rows.text(second)}))"
        if scope.unit.has_fast_forms and len(left) > 1 and not any(one.is_nullable for one in left + rows.columns):
            return Value(sql, BOOL, is_nullable=False)
    else:
        scope.move_into_subquery(term.left)
        tests = [_test_of_each(term.operator, left, rows.columns, scope)]
        if scope.unit.facts.has(term.left, Role.VOLATILE):
            tests += scope.row_columns()
        decisive = 0 if term.is_all else 1
        weight = f"max(coalesce(2 * (_0 = {decisive}), 1))"
        outcome = f"CASE {weight} WHEN 2 THEN {decisive} WHEN 1 THEN NULL ELSE {1 - decisive} END"
        sql = f"(SELECT {outcome} FROM ({rows.text(tests)}))"
    return Value(f"iif({array.sql} IS NULL, NULL, {sql})" if array and array.is_nullable else sql, BOOL)


def _test_of_each(operator: str, left: list[Value], right: list[Value], scope: Scope) -> str:
    if operator in _COMPARISONS:
        first, second = _compared([left, right], operator, scope)
        return f"({_row(first)} {operator.upper()} {_row(second)})"
    _check_width([*left, *right], 2)
    test = _binary(operator, [*left, *right], scope)
    if test.type not in (BOOL, DYNAMIC):
        raise sql_error(
            "42809", f"ANY and ALL need an operator that returns boolean, but {operator} returns {test.type}"
        )
    return test.sql


def _connected(term: Operation, scope: Scope) -> Value:
    """Compile AND or OR. PostgreSQL looks at its constants before it computes anything."""
    operands = _merged(term, scope)
    texts = [_truth(one, scope).sql for one in operands]
    is_short = sum(map(len, texts)) <= _REPEATED_LENGTH_MAX
    is_protecting = is_short and needs_protection(operands[1:], scope)
    has_effects = scope.unit.facts.has_for_each_row(operands, Role.EFFECT, scope.level)
    whole = _chained(term.name, texts)
    if not (is_protecting or has_effects):
        return Value(whole, BOOL)
    if len(texts) > _CHAIN_LENGTH_MAX and not scope.unit.facts.has(operands, Role.VOLATILE):
        return Value(f"(CASE WHEN {whole} THEN 1 WHEN NOT {whole} THEN 0 END)", BOOL)
    constants = [text for one, text in zip(operands, texts, strict=True) if _is_given(one)]
    return Value(short_circuit(term.name, constants + texts), BOOL)


def _negated(term: Term, scope: Scope) -> Value:
    test = _truth(term, scope)
    if isinstance(term, nodes.Quantified) and not test.is_nullable:
        # For NOT IN, SQLite would read the whole list for each row that it lacks, in search of NULL.
        return Value(f"iif({test.sql}, 0, 1)", BOOL)
    return Value(f"(NOT {test.sql})", BOOL)


def _operation(term: Operation, scope: Scope) -> Value:
    name, operands = term.name, term.operands
    if name in _COMPARISONS:
        return _comparison(term, scope)
    if name in ("and", "or"):
        return _connected(term, scope)
    if name in ("is null", "is not null"):
        fields = _fields(operands[0], scope)
        tests = [f"({one.stored or one.sql} {name.upper()})" for one in fields]
        if fields[0].type == RECORD and nodes.fields_of(operands[0]) == operands:
            tests = [f"pg_record_test({fields[0].sql}, {literal(name)})"]
        return Value(_chained("and", tests), BOOL, is_nullable=False)
    if name == "not":
        return _negated(operands[0], scope)
    if name in ("in", "array"):
        return _in_list(term, scope) if name == "in" else _array(operands, scope)
    if name == "&&" and (overlap := overlap_of(operands)):
        return scope.value(overlap)
    if name == "row":
        return anonymous_row(_fields(term, scope))
    if name == "default":
        raise unsupported("DEFAULT in this place")
    values = [scope.value(one) for one in operands]
    if name == "raise":
        return Value(f"RAISE({', '.join([values[0].sql[1:-1], *(one.sql for one in values[1:])])})", DYNAMIC)
    if name in ("@>", "<@", "&&"):
        check_labels(values, scope.unit)
    shown = values[0].name * (name in ("subscript", "array_slice"))
    while name == "subscript" and len(values) > 2 and not values[0].type.is_array:
        values[:2] = [applied(name, values[:2])]
    return _binary(name, values, scope)._replace(name=shown)


_COMPILERS: Final[dict[type, Callable[[Any, Scope], Value]]] = {
    nodes.Constant: _constant,
    nodes.Parameter: _parameter,
    nodes.Reference: lambda term, scope: scope.column(term),
    nodes.Star: whole_row,
    Operation: _operation,
    nodes.Quantified: _quantified,
    nodes.FunctionCall: compile_call,
    nodes.Cast: _cast,
    nodes.Collate: _collate,
    nodes.Case: _case,
    nodes.Subquery: _subquery,
}
