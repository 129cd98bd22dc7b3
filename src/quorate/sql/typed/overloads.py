"""Chooses the form of a function or operator for the types of its arguments, by the rules of PostgreSQL."""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.sql.typed.operands import Value, common_name, is_convertible
from quorate.sqlbase.values import DYNAMIC, EXTENSION_TYPES, SIGNATURES, TEXT, UNKNOWN, Signature

_OPEN: Final = (UNKNOWN.name, DYNAMIC.name)
_ARITHMETIC: Final = ("+", "-", "*", "/", "sum", "avg")
_PREFERRED: Final = ("float8", "text", "timestamptz", "interval")
_BY_WIDTH: Final = {name: rank for rank, name in enumerate(("int2", "int4", "int8", "numeric", "float4", "float8"))}


class Choice(NamedTuple):
    """A form, with its polymorphic types replaced."""

    signature: Signature
    arguments: tuple[str, ...]
    result: str


@lru_cache(4096)
def choose(name: str, given: tuple[str, ...]) -> Choice | None:
    """Return the best form that takes some types, if any does."""
    choices = [choice for form in SIGNATURES.get(name, ()) if (choice := _bound(form, given))]
    # The forms for the type of an extension must not win over older ones because of a literal or an untyped value.
    absent = set(EXTENSION_TYPES).difference(given)
    choices = [one for one in choices if absent.isdisjoint(one.signature.arguments)] or choices
    known = [one for one in given if one not in _OPEN]
    if not name[0].isalpha() and len(given) == 2 and len(known) == 1:
        choices = [one for one in choices if one.arguments == (*known, *known)] or choices
    if not choices and "int8" in given:  # every integer column of SQLite and of the old backends has that type
        return choose(name, tuple("int4" if one == "int8" else one for one in given))
    return max(choices, key=lambda one: _merit(one, given), default=None)


def is_ambiguous(name: str, arguments: Sequence[Value]) -> bool:
    """Return whether `choose` would take a number in quotes for seconds, as in `'7' + '4'` or `due + '30'`.

    PostgreSQL refuses these calls. It also refuses `due + '1 day'` and `NULL + NULL`, which can only mean one thing.
    """
    if name not in _ARITHMETIC or (name == "+" and len(arguments) == 1):
        return False
    types = {one.type.name for one in arguments}
    if types != {UNKNOWN.name} and (name, types) != ("+", {UNKNOWN.name, "date"}):
        return False
    return all(_may_be_number(one) for one in arguments if one.type == UNKNOWN)


def _may_be_number(value: Value) -> bool:
    return not value.is_nullable and not any(one.isalpha() or one == ":" for one in value.sql)


def _bound(form: Signature, given: tuple[str, ...]) -> Choice | None:
    wanted = form.arguments
    if form.is_variadic:
        wanted = wanted[:-1] + wanted[-1:] * (len(given) - len(wanted) + 1)
    if len(wanted) != len(given):
        return None
    pairs = list(zip(given, wanted, strict=True))
    generic = [(own, other) for own, other in pairs if other in ("element", "array") and own != UNKNOWN.name]
    if any(own.endswith("[]") != (other == "array") for own, other in generic):
        return None
    if (element := common_name(*{own.removesuffix("[]"): None for own, _ in generic})) is None:
        return None
    names = {"element": element, "array": element + "[]"}
    arguments = tuple(
        (TEXT.name if own == UNKNOWN.name else own) if other == "any" else names.get(other, other)
        for own, other in pairs
    )
    if not all(
        other == DYNAMIC.name or is_convertible(own, other) for own, other in zip(given, arguments, strict=True)
    ):
        return None
    return Choice(form, arguments, names.get(form.result, form.result))


def _merit(choice: Choice, given: tuple[str, ...]) -> tuple[int, ...]:
    declared = choice.signature.arguments
    pairs = list(zip(given, declared + declared[-1:] * len(given), strict=False))
    return (
        sum(own == other for own, other in pairs)
        + 2 * sum(own.endswith("[]") and other == "array" for own, other in pairs),
        sum(own not in (*_OPEN, other) and other in _PREFERRED for own, other in pairs),
        sum(own in _OPEN and other == TEXT.name for own, other in pairs),
        sum(own in _OPEN and other in _PREFERRED for own, other in pairs),
        -sum(other in ("any", "element", "array") for _, other in pairs),
        sum(own in _OPEN and other in given for own, other in pairs),
        -sum(_BY_WIDTH.get(other, 0) for _, other in pairs),
    )
