"""Compiles calls of functions, aggregates and window functions, and the operators that the library defines."""

import sqlite3
from collections.abc import Sequence
from typing import Final

from quorate.sql.typed.ascii_letters import ascii_call
from quorate.sql.typed.enum_casts import check_labels
from quorate.sql.typed.facts import Mark, Role, volatility_of
from quorate.sql.typed.fast.aggregates import fast_aggregate
from quorate.sql.typed.fast.float_aggregates import fast_float_aggregate, with_fast_casts
from quorate.sql.typed.fast.keys import distinct_argument, window_keys
from quorate.sql.typed.local_times import ZONE, local_call, printed
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import (
    ASCII,
    BYTEWISE,
    INTEGERS,
    NAME,
    NATIVE,
    Value,
    coerced,
    comparable,
    for_comparison,
    sort_key,
    unified,
)
from quorate.sql.typed.overloads import choose, is_ambiguous
from quorate.sql.typed.own_functions import OWN_FUNCTIONS
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.system.values import begins_at_zero, type_of, vector_call
from quorate.sql.typed.wire.announced_types import announced_result, common_varchar, note_generic_uses
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.bit_strings import BITS, refused_bits
from quorate.sqlbase.syntax.reader import REFUSED_TYPES, literal, unsupported
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.values import (
    BOOL,
    DYNAMIC,
    FLOAT8,
    INT4,
    INT8,
    SIGNATURES,
    TEXT,
    UNKNOWN,
    Signature,
    SqlType,
    enum_collation,
    labels_of,
    library,
    needs_postgresql,
    sql_error,
    uncertain,
)

RANKINGS: Final = {
    "row_number": INT8,
    "rank": INT8,
    "dense_rank": INT8,
    "ntile": INT4,
    "percent_rank": FLOAT8,
    "cume_dist": FLOAT8,
}
OF_OTHER_ROWS: Final = ("lag", "lead", "first_value", "last_value", "nth_value")
_CASTS: Final = (*INTEGERS, "float4", "float8", "bool", "text", "time", "timestamptz", "uuid", "jsonb", "citext")
# SQLite and PostgreSQL mean different things by these names.
_OF_BOTH: Final = {"like": "the operator LIKE"}
# An application may have its own functions with these names.
_OF_HSTORE: Final = ("defined", "delete", "each", "exist", "exists_all", "exists_any", "slice", "slice_array")
_SQLITE_OPERATORS: Final = ("+", "-", "*", "/", "%", "||", "&", "|", "<<", ">>", "->", "->>")
_SQLITE_FUNCTIONS: Final = ("abs", "avg", "length", "round", "sum", "json_each")
_SQLITE_AGGREGATES: Final = ("avg", "sum", "total", "group_concat", "json_group_array", "json_group_object")


def is_left_to_sqlite(name: str, arguments: Sequence[Value]) -> bool:
    """Return whether a call has a meaning only in SQLite, because the library lacks it or its types are open."""
    names = {one.type.name for one in arguments}
    if name == "jsonb_object" and not any(one.type.is_array for one in arguments):  # SQLite's takes keys and values
        return len(arguments) > 2 or names != {UNKNOWN.name}
    if name in _OF_HSTORE and "hstore" not in names:
        return True
    is_open = DYNAMIC.name in names and NATIVE.issuperset(names)
    return name not in SIGNATURES or (is_open and name in (*_SQLITE_OPERATORS, *_SQLITE_FUNCTIONS))


def _is_own(call: nodes.FunctionCall, arguments: Sequence[Value]) -> bool:
    """Return whether a call means a function of the application. Those of hstore keep the calls with their type."""
    is_named = call.is_foreign or folded(call.name) in OWN_FUNCTIONS.get()
    return is_named and all(one.type.name != "hstore" for one in arguments)


def is_built_in(name: str) -> bool:
    """Return whether PostgreSQL has a function of that name which the compiler knows."""
    special = ("count", "min", "max", "coalesce", "greatest", "least", "nullif", "enum_range", "pg_typeof")
    return name in SIGNATURES or name in (*special, *RANKINGS, *OF_OTHER_ROWS, *_CASTS)


def _is_cast(name: str, argument: Value) -> bool:
    if name == "json":  # SQLite's also takes numbers, and its own binary JSON
        return argument.type.name in (UNKNOWN.name, TEXT.name, "json", "jsonb")
    if name == "hstore":
        return argument.type.name in (UNKNOWN.name, TEXT.name, name)
    return name in _CASTS and name not in SIGNATURES


def _missing(name: str, arguments: Sequence[Value]) -> sqlite3.Error:
    types = [one.type.name for one in arguments]
    if not name[0].isalpha():
        return sql_error("42883", f"operator does not exist: {' '.join([*types[:-1], name, types[-1]])}; add a CAST")
    forms = "; ".join(f"({', '.join(one.arguments)})" for one in SIGNATURES.get(name, ())[:8])
    return sql_error(
        "42883", f"function {name}({', '.join(types)}) does not exist" + f"; it takes {forms}" * bool(forms)
    )


def resolved(name: str, arguments: Sequence[Value]) -> tuple[Signature, list[Value], str]:
    """Return the form for a call, the arguments with the types that it takes, and its result."""
    if (choice := choose(name, tuple([one.type.name for one in arguments]))) is None:
        raise uncertain(_missing(name, arguments))
    if is_ambiguous(name, arguments):
        types = ", ".join(one.type.name for one in arguments)
        raise sql_error("42725", f"{name} is not unique for ({types}); add a CAST")
    if ZONE.get() and any(texts := [printed(name, choice.result, one.sql, one.type) for one in arguments]):
        return resolved(name, [Value(*text) if text else one for one, text in zip(arguments, texts, strict=True)])
    note_generic_uses(choice.signature, arguments, choice.arguments)
    pairs = zip(arguments, choice.arguments, strict=True)
    return choice.signature, [coerced(one, SqlType(kind), "assignment") for one, kind in pairs], choice.result


def _types(arguments: Sequence[Value]) -> str:
    return literal(",".join(one.type.name for one in arguments))


def applied(name: str, arguments: Sequence[Value]) -> Value:
    """Return a call that is not an aggregate. For a set, the name of its type is `Signature.result`."""
    if name in _SQLITE_OPERATORS and is_left_to_sqlite(name, arguments):
        return Value(f"({''.join(one.sql for one in arguments[:-1])} {name} {arguments[-1].sql})", DYNAMIC)
    if any(map(begins_at_zero, arguments)):
        return vector_call(name, arguments, applied)
    form, given, result = resolved(name, arguments)
    texts, template = [one.sql for one in given], form.template if given else form.template.replace(", {all}", "")
    sql = (ZONE.get() and local_call(name, form, texts)) or template.format(
        *texts, all=", ".join(texts), types=_types(given)
    )
    if any(one.collation == ASCII for one in given):
        sql = ascii_call(name, form, given) or sql
    announced = announced_result(name, form, arguments, result)
    return Value(
        sql,
        SqlType(result),
        collation=ASCII if announced == NAME else _collation(form, given, result),
        call=(form, given),
        announced=announced,
    )


def _collation(form: Signature, given: Sequence[Value], result: str) -> str:
    """A result keeps the order of bytes. That of an enum passes only between arrays and their elements."""
    labels = next(filter(None, (labels_of(one.collation) for one in given)), ())
    if labels and form.result in ("element", "array"):
        return enum_collation(labels, is_array=form.result == "array")
    if result not in (TEXT.name, TEXT.array.name):
        return ""
    return next((name for name in BYTEWISE if any(one.collation == name for one in given)), "")


def aggregated(
    name: str, arguments: Sequence[Value], *, is_distinct: bool = False, order: str = "", over: str = ""
) -> Value:
    """Return an aggregate of the library."""
    form, given, result = resolved(name, arguments)
    template, texts = form.template, [one.sql for one in given]
    if is_distinct and len(given) == 1 and "({all})" in template:
        texts = ["DISTINCT " + given[0].collated]
    elif is_distinct:  # SQLite has DISTINCT only for one argument
        function, _, rest = template.partition("(")
        template = f"pg_distinct({literal(function)}, {literal(library.collation_of(given[0].type))}, {rest}"
    sql = template.format(all=", ".join(texts) + order, types=_types(given), over=over)
    return Value(
        sql,
        SqlType(result),
        collation=_collation(form, given, result),
        announced=announced_result(name, form, arguments, result),
    )


def set_columns(call: Value, alias: str) -> list[Value]:
    """Return the columns of a set, which is in FROM as `json_each(…) AS alias`."""
    columns, parts = [], call.type.name.split(", ")
    for place, part in enumerate(parts):
        name, _, kind = part.rpartition(" ")
        sql = f"{alias}.value" if len(parts) == 1 else f"({alias}.value ->> {place})"
        columns.append(
            Value(
                f"unhex({sql})" if kind == "bytea" else sql,
                SqlType(kind),
                collation=call.collation,
                name=name,
                announced=call.announced,
            )
        )
    return columns


def role_of(name: str) -> str:
    """Return the role of a function of the library, or the empty text."""
    return SIGNATURES[name][0].role if name in SIGNATURES else ""


def compile_call(call: nodes.FunctionCall, scope: Scope) -> Value:
    """Compile a call in an expression."""
    name = folded(call.name)
    facts = scope.unit.facts
    arguments = [_argument(one, call, scope) for one in call.arguments if one != nodes.Star()]
    is_aggregate = role_of(name) == "aggregate" or name in ("count", "min", "max", *_SQLITE_AGGREGATES)
    has_clauses = call.window or call.order or call.condition or call.is_distinct
    if scope.unit.functions and scope.unit.functions.knows(name) and not has_clauses:
        value = scope.unit.functions.compile(call, arguments, scope)
    elif is_aggregate or has_clauses:
        value = _over_rows(call, name, arguments, scope)
        if call.window is None:
            _place_aggregate(call, scope)
        else:
            _place_window_function(call, call.window, scope)
    elif name in ("coalesce", "ifnull", "greatest", "least") and arguments:
        if name == "coalesce":
            scope.refuse_sets(call, "COALESCE")
        check_labels(arguments, scope.unit)
        value = _one_of(name, unified(arguments, name.upper()))
    elif name == "nullif" and len(arguments) == 2:
        check_labels(arguments, scope.unit)
        first, second = unified(for_comparison(arguments), "NULLIF")
        value = Value(f"nullif({first.collated}, {second.sql})", first.type, collation=first.collation)
        names = {first.type.name, arguments[0].type.name}
        if names <= {*INTEGERS} or names <= {"date", "timestamp", "timestamptz"}:  # compared without a cast
            value = coerced(value, arguments[0].type, "explicit")
    elif name == "pg_typeof" and len(arguments) == 1:
        value = type_of(arguments[0], scope.unit.relations)
    elif name == "unaccent" and len(arguments) == 2:
        if arguments[0].sql not in ("'unaccent'", "'public.unaccent'"):
            raise unsupported("this dictionary of unaccent", "give the constant 'unaccent', or leave it out")
        value = applied(name, arguments[1:])
    elif name == "enum_range" and len(arguments) == 1 and (labels := labels_of(arguments[0].collation)):
        value = applied("array_of", [arguments[0].renamed(literal(one)) for one in labels])
    elif len(arguments) == 1 and not _is_own(call, arguments) and _is_cast(name, arguments[0]):
        value = scope.value(nodes.Cast(call.arguments[0], SqlType(name)))
    elif _is_own(call, arguments) or is_left_to_sqlite(name, arguments):
        if REFUSED_TYPES.fullmatch(name) or name.startswith(("st_", "postgis_")) or name == "pg_notify":
            raise needs_postgresql(f"the function {name}")
        if name == BITS:
            raise refused_bits()
        if name in _OF_BOTH:
            raise unsupported(f"the function {name}", f"use {_OF_BOTH[name]}")
        value = Value(f"{quoted(name)}({', '.join(map(_for_sqlite, arguments))})", DYNAMIC)
        facts.note_mark(call, Mark(Role.FOREIGN, scope.level))
    else:
        value = applied(name, arguments)
        if role_of(name) == "set":
            scope.refuse_sets(call.arguments, "another one")
            value = _in_select_list(value, name, scope)
            facts.note_mark(call, Mark(Role.SET, scope.level))
        elif volatility := volatility_of(name):
            facts.note_mark(call, Mark(volatility, scope.level))
    return value._replace(name=name.partition(" ")[0])


def _place_aggregate(call: nodes.FunctionCall, scope: Scope) -> None:
    """Give an aggregate to the innermost query whose columns it uses. Without any, it stays in its own."""
    facts = scope.unit.facts
    operands = [call.arguments, call.order, call.condition]
    # Level 0 has the variables of a routine, which are constants for its statements.
    level = max(facts.column_levels(operands, scope.level) - {0}, default=scope.level)
    owner = next(one for one in scope.chain() if one.level == level)
    if owner.sets is None:
        raise sql_error("42803", f"the aggregate function {call.name} is not allowed in this place")
    if facts.has(operands, Role.AGGREGATE | Role.WINDOW, level):
        raise sql_error("42803", "an aggregate function cannot contain another one, or a window function")
    scope.refuse_sets(operands, "an aggregate")
    # SQLite may compute an argument again to sort by it.
    is_sort_key = facts.has(call.order, Role.EFFECT) or (call.is_distinct and folded(call.name).endswith("_agg"))
    if call.condition and is_sort_key and facts.has(call.arguments, Role.EFFECT):
        raise unsupported("a function with effects in the order of an aggregate with FILTER", "call it in a subquery")
    facts.note_mark(call, Mark(Role.AGGREGATE, level))
    owner.has_aggregate = True
    if owner is not scope:
        owner.lends_results = True


def _place_window_function(call: nodes.FunctionCall, window: nodes.Window, scope: Scope) -> None:
    facts = scope.unit.facts
    if scope.sets is None or facts.has([call.arguments, call.condition, window], Role.WINDOW, scope.level):
        raise sql_error("42P20", f"the window function {call.name} is not allowed in this place")
    scope.refuse_sets(call, "a window function")
    # PostgreSQL computes an argument whenever a frame needs it, and SQLite once for each row before it sorts.
    is_one_pass = window == nodes.Window() and folded(call.name) not in (*OF_OTHER_ROWS, *RANKINGS)
    may_differ = call.condition or not is_one_pass
    if may_differ and has_strict_rules() and facts.has([call.arguments, call.condition], Role.EFFECT):
        raise unsupported("a function with effects in the arguments of a window function", "call it in a subquery")
    facts.note_mark(call, Mark(Role.WINDOW, scope.level))
    scope.has_window = True


def _argument(term: nodes.Term, call: nodes.FunctionCall, scope: Scope) -> Value:
    """`count(t.*)` leaves out the rows that an outer join has added, in which even a NOT NULL column is NULL."""
    if not isinstance(term, nodes.Star) or id(term) in scope.unit.facts.replaced:
        return scope.value(term)
    owner, table = scope.table(folded(term.table)) or (scope, None)
    if call.name == "count" and not call.is_distinct and isinstance(table, Source):
        for stored, column in zip(table.columns, table.shown(), strict=True):
            if not stored.is_nullable:
                return scope.bind(term, column, owner)
    return scope.value(term)


def _for_sqlite(value: Value) -> str:
    """Give a function of SQLite or of the application a decimal as a number, as on other connections."""
    if value.name == value.type.name == "json":  # SQLite's functions embed the result of json() as a document
        return f'"json"({value.sql})'
    return f"CAST({value.sql} AS REAL)" if value.type.name == "numeric" else value.sql


def _in_select_list(call: Value, name: str, scope: Scope) -> Value:
    if scope.sets is None or "," in call.type.name:
        raise unsupported(f"{name}() in this place", "put it into FROM")
    return set_columns(call, scope.sets.setdefault(call.sql, scope.unit.new_alias()))[0]


def _require_collation(name: str, value: Value) -> None:
    if value.type.element.name == "tsquery":
        raise unsupported(f"{name}() of tsquery", "use ORDER BY and LIMIT")
    if value.is_bytewise_array:
        raise unsupported(f'{name}() of arrays with COLLATE "C"', 'use ORDER BY and LIMIT, or COLLATE "default"')


def _one_of(name: str, values: list[Value]) -> Value:
    first, certain = values[0], [one.sql for one in values if not one.is_nullable]
    texts = ", ".join(one.sql for one in values)
    if len(values) == 1:
        return first
    sql = f"coalesce({texts})"
    if name in ("greatest", "least"):  # SQLite's give NULL if any argument is NULL
        _require_collation(name, first)
        filled = [
            first.renamed(f"coalesce({one.sql}, {certain[0] if certain else texts})" if one.is_nullable else one.sql)
            for one in (values if name == "greatest" else reversed(values))  # of equal ones, min() returns the last
        ]
        sql = f"{'max' if name == 'greatest' else 'min'}({', '.join(comparable(filled, '<'))})"
    return first.renamed(sql)._replace(is_nullable=not certain)


def _over_rows(call: nodes.FunctionCall, name: str, arguments: list[Value], scope: Scope) -> Value:
    """Compile an aggregate or a window function."""
    over, order = "", order_clause(call.order, scope)
    if call.condition is not None:
        condition = coerced(scope.value(call.condition), BOOL, what="FILTER").sql
        if call.window is None and scope.unit.facts.has(call, Role.VOLATILE):  # SQLite merges equal aggregates
            condition = f"({condition} AND {next(scope.unit.numbers)} >= 0)"
        over = f" FILTER (WHERE {condition})"
        if call.window is not None and not scope.unit.facts.has(call.condition, Role.VOLATILE):
            # In a window, SQLite computes the arguments also for the rows that are left out, which may fail.
            arguments = [one if one.stored else one.renamed(f"iif({condition}, {one.sql}, NULL)") for one in arguments]
    if call.window is not None:
        if call.is_distinct or call.order:
            raise unsupported("DISTINCT or ORDER BY in the arguments of a window function")
        over += f" OVER ({_window(call.window, scope)})"
    if fast := fast_aggregate(call, arguments, order, over, scope):
        return fast
    if name == "count" and len(arguments) <= 1:
        counted = "".join(
            distinct_argument(one, scope) if call.is_distinct else one.stored or one.sql for one in arguments
        )
        return Value(f"count({counted or '*'}){over}", INT8, is_nullable=False)
    if name in ("min", "max"):
        if len(arguments) != 1:
            raise sql_error("42883", f"{name}() takes one argument; use greatest() or least()")
        (value,) = unified(arguments, name)
        _require_collation(name, value)
        sql = f"{name}({value.ordered}){over}"
        return Value(
            value.form.read.format(sql) if value.form and value.form.probe else sql,
            value.type,
            collation=value.collation,
            announced=SqlType(value.type.name),
        )
    if name in RANKINGS:
        for count in arguments:
            count.note_use(INT4)
        return Value(f"{name}({', '.join(coerced(one, INT8).sql for one in arguments)}){over}", RANKINGS[name])
    if name in OF_OTHER_ROWS and arguments:
        for offset in arguments[1:2]:
            offset.note_use(INT4)
        arguments[::2], arguments[1:2] = unified(arguments[::2], name), [coerced(one, INT8) for one in arguments[1:2]]
        if len(arguments) == 3 and arguments[1].is_nullable:  # without an offset, not even the default is returned
            arguments[2] = arguments[2].renamed(f"iif({arguments[1].sql} IS NULL, NULL, {arguments[2].sql})")
        if name == "lag" and len(arguments) > 1 and not arguments[1].sql.isdigit():  # only lead() looks both ways
            name, arguments[1] = "lead", arguments[1].renamed(f"(-{arguments[1].sql})")
        return Value(
            f"{name}({', '.join(one.sql for one in arguments)}){over}",
            arguments[0].type,
            collation=arguments[0].collation,
            announced=common_varchar(arguments[:1], arguments[0].type) or SqlType(arguments[0].type.name),
        )
    if is_left_to_sqlite(name, arguments) and name.isidentifier():
        return Value(
            f"{name}({'DISTINCT ' * call.is_distinct}{', '.join(map(_for_sqlite, arguments))}{order}){over}", DYNAMIC
        )
    if role_of(name) != "aggregate":
        raise uncertain(sql_error("42809", f"there is no aggregate or window function {name}"))
    if call.is_distinct and not order and name.endswith("_agg") and arguments:  # PostgreSQL sorts to find duplicates
        order = f" ORDER BY {arguments[0].ordered} NULLS LAST"
    if scope.unit.has_fast_forms and not call.is_distinct:
        arguments = with_fast_casts(arguments, resolved(name, arguments)[1])
        if fast := fast_float_aggregate(call, arguments, scope):
            return fast
    return aggregated(name, arguments, is_distinct=call.is_distinct, order=order, over=over)


def order_clause(keys: Sequence[nodes.SortKey], scope: Scope) -> str:
    """Return ORDER BY for keys that cannot name the columns of a result."""
    pairs = [(scope.value(key.term), key) for key in keys]
    items = [sort_key(text, one, key) for one, key in pairs for text in window_keys(key.term, one, scope)]
    return " ORDER BY " + ", ".join(items) if keys else ""


def _window(window: nodes.Window, scope: Scope) -> str:
    unused = dict(scope.windows)
    while window.base:
        if (base := unused.pop(window.base, None)) is None:
            raise sql_error("42704", f'window "{window.base}" does not exist')
        window = nodes.Window(base.base, base.partition, window.order or base.order, window.frame or base.frame)
    partition = " PARTITION BY " * bool(window.partition) + ", ".join(
        text for one in window.partition for text in window_keys(one, scope.value(one), scope)
    )
    order, frame = (
        order_clause(window.order, scope),
        [one if isinstance(one, str) else scope.value(one) for one in window.frame],
    )
    offsets = [one for one in frame if isinstance(one, Value)]
    if scope.unit.facts.has(window.frame, Role.VOLATILE):
        raise unsupported("a volatile function in the offset of a frame", "pass its result as a parameter")
    if offsets and frame[0] == "range" and len(window.order) == 1:
        key, *distances = _as_numbers(scope.value(window.order[0].term), frame)
        order = " ORDER BY " + sort_key(key.ordered, key, window.order[0])
    else:
        distances = [coerced(one, INT8, "assignment") for one in offsets]
    # SQLite takes no call as an offset.
    words = [one.upper() if isinstance(one, str) else scope.unit.computed(distances.pop(0).sql) for one in frame]
    return " ".join([partition + order, *words]).strip()


def _as_numbers(key: Value, frame: list[str | Value]) -> list[Value]:
    """Return the key and the offsets of RANGE as numbers that SQLite adds exactly."""
    name = key.type.name
    offsets = [one for one in frame if isinstance(one, Value)]
    if name in (*INTEGERS, "float4", "float8"):
        return [key, *(coerced(one, INT8 if name in INTEGERS else FLOAT8, what="the offset") for one in offsets)]
    if name == "numeric" and key.type.modifiers and 0 <= key.type.modifiers[1] <= key.type.modifiers[0] <= 18:
        factor = Value(literal(str(10 ** key.type.modifiers[1])), SqlType(name))
        numbers = [applied("trunc", [applied("*", [key, factor])])]
        for place, offset in enumerate(frame):
            if isinstance(offset, Value):
                # A bound between two possible keys moves towards the inside of the frame.
                is_end = "and" in frame[:place]
                rounds_up = frame[place + 1] == ("preceding" if is_end else "following")
                scaled = applied("*", [offset, factor])
                whole = applied("ceil" if rounds_up else "floor", [scaled])
                numbers.append(whole.renamed(f"iif({applied('sign', [scaled]).sql} + 0 < 0, '-1', {whole.sql})"))
        return [coerced(number, INT8, "explicit") for number in numbers]
    raise unsupported(f"RANGE with an offset on the type {key.type}", "use ROWS, or order by an integer")
