"""Keys and containment of jsonb.

SQLite prints objects and arrays without spaces, and keeps the spelling of numbers and escapes, which a connection
without types may have stored. So it decides only about scalars, and about the path to them.
"""

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

from quorate.sql.typed.fast.natives import Native, derived, merged
from quorate.sql.typed.fast.numbers import BOUNDS, is_beyond
from quorate.sql.typed.fast.rules import Application, rule
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.values import array_text, json_queries, json_text

_IS_PLAIN_KEY: Final = re.compile(r'[^"\\\x00-\x1f]+').fullmatch
_IS_WORD: Final = re.compile(r'true|false|null|"[a-zA-Z0-9 _.-]*"').fullmatch
# Such numbers compare as their floats do.
_NUMBER_LENGTH_MAX: Final = 15
_TEST_COUNT_MAX: Final = 20


def _key_step(key: str | None) -> str | None:
    return f'."{key}"' if key and _IS_PLAIN_KEY(key) else None


def _path_step(key: str | None) -> str | None:
    """In a path, a number is a key or an index, depending on the document."""
    return None if key and json_queries.IS_INDEX(key) else _key_step(key)


def _keys(form: str) -> tuple[str | None, ...]:
    return tuple(array_text.flattened(array_text.unpacked(form)))


def _place(whole: Native, steps: str = "") -> tuple[str, str]:
    return whole.document or whole.guarded, literal(whole.path + steps)


def _kind(whole: Native, steps: str = "") -> str:
    return "json_type({}, {})".format(*_place(whole, steps))


def _spelling(whole: Native, steps: str = "") -> str:
    return "({} -> {})".format(*_place(whole, steps))


def _scalar(whole: Native, steps: str = "") -> str:
    return "({} ->> {})".format(*_place(whole, steps))


def _steps(call: Application) -> str | None:
    steps: list[str | None]
    if call.name in ("->", "->>"):
        steps = [call.known(1, _key_step)]
    elif call.name in ("#>", "#>>"):
        steps = [_path_step(key) for key in call.known(1, _keys) or ()]
    else:
        steps = [call.known(place, _path_step) for place in range(1, len(call.operands))]
    return None if None in steps else "".join(filter(None, steps))


@rule("-> #> subscript jsonb_extract_path", "jsonb text", "jsonb text[]")
def _part(call: Application) -> Native | None:
    if not (steps := _steps(call)):
        return None
    whole = call.operands[0]
    sql = _spelling(whole, steps)
    is_usual = (
        f"CASE {_kind(whole, steps)} WHEN 'text' THEN instr({sql}, '\\') = 0 WHEN 'object' THEN 0 WHEN 'array' THEN 0"
        f" ELSE {_is_plain_scalar(sql)} END"
    )
    # The empty text removes the mark by which SQLite's functions would embed it as a document.
    return Native(f"({sql} || '')", (f"NOT {is_usual}",), document=_place(whole)[0], path=whole.path + steps)


def _is_plain_scalar(spelling: str) -> str:
    return f"(NOT ({spelling} GLOB '*[0-9][eE]*' OR rtrim({spelling}, '0.') = '-'))"


@rule("->> #>> jsonb_extract_path_text", "jsonb text", "jsonb text[]")
def _part_as_text(call: Application) -> Native | None:
    if not (steps := _steps(call)):
        return None
    whole = call.operands[0]
    sql = _spelling(whole, steps)
    return Native(
        f"(CASE coalesce({_kind(whole, steps)}, 'null') WHEN 'text' THEN {_scalar(whole, steps)} WHEN 'null' THEN NULL"
        f" WHEN 'object' THEN {call.exact} WHEN 'array' THEN {call.exact}"
        f" ELSE iif({_is_plain_scalar(sql)}, {sql} || '', {call.exact}) END)",
        document=_place(whole)[0],
        path=whole.path + steps,
    )


def _is_no_short_number(spelling: str) -> str:
    return f"length({spelling}) > {_NUMBER_LENGTH_MAX} OR {spelling} GLOB '*[^0-9.-]*' OR {spelling} GLOB '-0*'"


@rule("cast", "text numeric", "jsonb numeric", "text float8", "jsonb float8")
def _as_number(call: Application) -> Native | None:
    (part,) = call.operands
    if not part.document or call.result.modifiers:
        return None
    sql = f"({_scalar(part)} + 0.0)" if call.result.name == "float8" else f"({_spelling(part)} || '')"
    return Native(sql, (f"({_is_no_short_number(_spelling(part))})",))


@rule("cast", "text bool", "jsonb bool")
def _as_truth(call: Application) -> Native | None:
    (part,) = call.operands
    return Native(_scalar(part), (f"{_kind(part)} NOT IN ('true', 'false')",)) if part.document else None


@rule("cast", *(f"{source} {name}" for source in ("text", "jsonb") for name in BOUNDS))
def _as_integer(call: Application) -> Native:
    (part,) = call.operands
    text = part.guarded
    sql = f"(CAST({text} AS INTEGER) + 0)"
    doubt = f"{text} COLLATE binary <> {sql} || ''"
    if part.document:
        sql = f"({_scalar(part)} | 0)"
        doubt = f"{_kind(part)} <> 'integer'"
    return Native(sql, (doubt, is_beyond(sql, BOUNDS[call.result.name] - 1)))


def identity_of(part: Native) -> str:
    """Return a key that is the same exactly for equal documents. See `pg_jsonb_identity`."""
    exact = f"pg_jsonb_identity({part.exact})"
    return (
        f"(CASE coalesce({_kind(part)}, '') WHEN 'text' THEN '\"' || {_scalar(part)} WHEN '' THEN NULL"
        f" WHEN 'true' THEN 't' WHEN 'false' THEN 'f' WHEN 'null' THEN 'n'"
        f" ELSE iif(typeof({_scalar(part)}) = 'integer', {_scalar(part)}, {exact}) END) COLLATE binary"
    )


@rule("? ?| ?& jsonb_exists", "jsonb text", "jsonb text[]")
def _has_keys(call: Application) -> Native | None:
    keys = call.known(1, _keys) if call.types[1].is_array else [call.known(1)]
    steps = [_key_step(key) or "" for key in keys or ()]
    if not steps or not all(steps) or len(steps) > _TEST_COUNT_MAX:
        return None
    whole = call.operands[0]
    word = " OR " if call.name == "?|" else " AND "
    tests = word.join(f"{_kind(whole, one)} NOTNULL" for one in steps)
    return Native(f"(CASE {_kind(whole)} = 'object' WHEN 1 THEN {tests} WHEN 0 THEN {call.exact} END)")


def _class_of(text: str) -> str:
    """Return how a constant is compared: as a "word" with one spelling, a "string", a "number", or not at all."""
    if _IS_WORD(text):
        return "word"
    kind = json_text.kind_of(text)
    if kind == "string" or (kind == "number" and len(text) <= _NUMBER_LENGTH_MAX):
        return kind
    return ""


def _test(whole: Native, steps: str, operator: str, kind: str, constant: str) -> Native:
    """Compare a part with a scalar. The result is NULL if the part is missing."""
    if kind == "word":
        return Native(f"({_spelling(whole, steps)} COLLATE binary = {constant})")
    test = f"{_scalar(whole, steps)} COLLATE binary {operator} ({constant} ->> '$')"
    if kind == "string":
        return Native(f"({test} AND {_kind(whole, steps)} = 'text')")
    is_unusual = _is_no_short_number(_spelling(whole, steps))
    return Native(f"({test})", (f"({_kind(whole, steps)} <> 'integer' AND ({is_unusual}))",))


def compared_part(part: Native, operator: str, constant: Native) -> Native | None:
    """Compare a document, or a part of it, with a constant."""
    kind = constant.peek and constant.peek(_class_of)
    if not kind or (kind != "number" and operator not in ("=", "<>")):
        return None
    if operator == "<>":
        test = _test(part, "", "=", kind, constant.exact)
        return derived(f"(NOT {test.quick})", [test])
    return _test(part, "", operator, kind, constant.exact)


def _leaves(value: Any, steps: str) -> Iterator[tuple[str, str]]:
    """Yield the path and the class of each scalar, and of each array of "strings"."""
    if isinstance(value, dict) and value and all(map(_key_step, value)):
        for key, one in value.items():
            yield from _leaves(one, f"{steps}{_key_step(key)}")
    elif isinstance(value, list) and all(isinstance(one, str) for one in value):
        yield steps, "strings"
    elif steps and (value is None or isinstance(value, str | bool | Decimal)):
        yield steps, _class_of(json_text.printed(value))
    else:
        yield steps, ""


def _outline(text: str) -> tuple[tuple[str, str], ...] | None:
    leaves = tuple(_leaves(json_text.parsed(text), ""))
    return leaves if len(leaves) <= _TEST_COUNT_MAX and all(kind for _, kind in leaves) else None


@rule("@> jsonb_contains", "jsonb jsonb")
def _contains(call: Application) -> Native | None:
    whole, wanted = call.operands
    tests = []
    for steps, kind in call.known(1, _outline) or ():
        if kind == "strings":
            tests.append(_has_strings(whole, wanted, steps))
        else:
            tests.append(_test(whole, steps, "=", kind, _spelling(wanted, steps)))
    if not tests:
        return None
    present = _kind(whole) if whole.document else whole.guarded
    sql = f"coalesce({' AND '.join(one.quick for one in tests)}, iif({present} NOTNULL, 0))"
    return Native(sql, merged(one.doubts for one in tests))


def _has_strings(whole: Native, wanted: Native, steps: str) -> Native:
    own = "json_each({}, {}) AS quorate_own".format(*_place(whole, steps))
    given = "json_each({}, {}) AS quorate_given".format(*_place(wanted, steps))
    found = f"SELECT count(DISTINCT quorate_own.atom) FROM {own} WHERE quorate_own.atom IN (SELECT atom FROM {given})"
    has_all = f"({found}) = (SELECT count(DISTINCT atom) FROM {given})"
    return Native(f"(CASE {_kind(whole, steps)} = 'array' WHEN 1 THEN {has_all} WHEN 0 THEN 0 END)")
