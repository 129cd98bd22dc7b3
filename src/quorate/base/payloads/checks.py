"""Refuses annotations whose values cannot arrive, so that a function does not fail only after its effect."""

import dataclasses
import functools
import itertools
import logging
import types
import typing
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.base.payloads.shapes import Shape, shape_of, union_of
from quorate.kernel.errors import UsageError

log = logging.getLogger("quorate.values")

_JSON_CLASSES: Final = (dict, list, str, int, float, bool, types.NoneType)


def check_type(kind: Any, what: str, *, is_known_to_sender: bool = True) -> None:
    """Raise UsageError if values of a type cannot be read back, and NameError while it names a missing class.

    Args:
        kind: The annotation.
        what: Names the value in errors.
        is_known_to_sender: If False, the members of a union must differ in their plain JSON.
    """
    shape = shape_of(kind)
    if problem := find_problem(shape, is_known_to_sender=is_known_to_sender):
        raise UsageError(f"{what} cannot be read from JSON: {problem}")
    for part in shape.reach:
        if _is_unsupported(part):
            log.warning("%s may contain a %s, which cannot be stored; only None works in its place", what, part)


@functools.lru_cache(maxsize=4096)
def find_problem(shape: Shape, *, is_known_to_sender: bool = True) -> str | None:
    """Return why values of a shape cannot be read back, or None."""
    # An optional value that msgspec accepts works as long as it is None, and programs rely on that.
    needed = [shape]
    for one in needed:
        is_optional = one.form == "union" and one.decoder and any(part.cls is types.NoneType for part in one.parts)
        needed += [part for part in one.parts if not is_optional and all(part.kind != seen.kind for seen in needed)]
    for one in needed:
        if _is_unsupported(one):
            return f"the type {one} is not supported; use a dataclass, a Pydantic model or a built-in type"
        if one.form == "union" and not is_known_to_sender and not one.decoder and (problem := _find_overlap(one)):
            return problem
    return None


@functools.lru_cache(maxsize=4096)
def _is_unsupported(shape: Shape) -> bool:
    if shape.form == "record":
        fields = getattr(shape.cls, "__dataclass_fields__", {}).values()
        return any(isinstance(field.type, dataclasses.InitVar) or "InitVar[" in str(field.type) for field in fields)
    if shape.form != "scalar" or shape.cls is Path or shape.kind in (typing.NoReturn, typing.Never):
        return False
    if shape.decoder is None:
        return True
    if not isinstance(msgspec.inspect.type_info(shape.kind), msgspec.inspect.CustomType):
        return False
    try:
        return not any(issubclass(cls, shape.cls) for cls in _JSON_CLASSES)
    except TypeError:  # a protocol that cannot be checked
        return True


def _find_overlap(union: Shape) -> str | None:
    objects = [member for member in union.members if member.form in {"record", "model"}]
    others = [member for member in union.members if member not in objects]
    for first, second in itertools.combinations(objects, 2):
        if not _are_distinct(first, second):
            return f"{first} and {second} have the same fields; give each a field like `kind: Literal['a'] = 'a'`"
    # msgspec knows which types look alike, so ask it about their outer forms.
    outer = [one.make if one.form in {"list", "dict"} else tuple if one.form == "row" else one.kind for one in others]
    outer = [kind for kind in outer if kind is not Path] + [dict] * bool(objects)
    is_repeated = any(outer.count(kind) > 1 for kind in outer)
    if is_repeated or (outer and union_of([shape_of(kind) for kind in outer]).decoder is None):
        return f"the members of {union} look alike; wrap them in dataclasses with different fields"
    return None


def _are_distinct(first: Shape, second: Shape) -> bool:
    tags = [getattr(getattr(shape.cls, "__struct_config__", None), "tag", None) for shape in (first, second)]
    if tags[0] != tags[1] or {field.keys[0] for field in first.fields} != {field.keys[0] for field in second.fields}:
        return True
    pairs = [(first.part(field.keys[0]), second.part(field.keys[0])) for field in first.fields]
    return any(one.is_literal and other.is_literal and not set(one.args) & set(other.args) for one, other in pairs)
