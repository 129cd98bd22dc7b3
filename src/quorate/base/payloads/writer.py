"""Writes values as JSON. msgspec writes most of them alone; the others are searched for parts that need a mark."""

import contextlib
import copy
import enum
import functools
import marshal
import re
import sys
import types
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, NewType
from uuid import UUID

import msgspec

from quorate.base.payloads.checks import find_problem
from quorate.base.payloads.marks import BUILTINS, MARK, dump, name_of, parse, scalar_mark
from quorate.base.payloads.reader import Reader, has_marks
from quorate.base.payloads.shapes import (
    SENT,
    UNKNOWN,
    Shape,
    field_names,
    is_record,
    shape_of,
    travels_by_name,
    union_of,
)
from quorate.kernel.errors import TooLarge, UsageError

PAYLOAD_BYTES_MAX: Final = 1 << 20

_UNKNOWN: Final = shape_of(UNKNOWN)
# In place of a missing annotation. The receiver may have one, so each object is written as its own class describes it.
_Unannotated = NewType("_Unannotated", object)
_UNANNOTATED: Final = shape_of(_Unannotated)
_SENT: Final = shape_of(SENT)
_BUILTIN_NAMES: Final = {cls: name for name, cls in BUILTINS.items()}
_UNMARKED: Final = frozenset({str, bool, types.NoneType})
_SHORT: Final = 1 << 64
_KEYS: Final = (str, int, float, bytes, date, time, timedelta, Decimal, UUID, enum.Enum)
_find_time: Final = re.compile(rb":\d\d:\d\d").search
# A float with all bits of its exponent set, in MessagePack.
_find_non_finite: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]").search
_find_long_integer: Final = re.compile(rb"-\d{4300}").search
_pack: Final = msgspec.msgpack.Encoder().encode


def encode(
    value: object, what: str, kind: Any = UNKNOWN, *, is_limited: bool = True, keeps_unset: bool = True
) -> bytes:
    """Return a value as JSON. Raise UsageError for a type that cannot be stored, and TooLarge.

    Args:
        value: The value.
        what: Names it in errors.
        kind: The annotation of the receiver. With it, members of unions and subclasses are stored with their names.
        is_limited: Whether `PAYLOAD_BYTES_MAX` applies.
        keeps_unset: Whether the unset fields of Pydantic models arrive unset. Stored state stays plain JSON instead.
    """
    try:
        if (kind is UNKNOWN or kind is SENT) and type(value) in _UNMARKED:
            data = dump(value)
        else:
            shape = _UNKNOWN if kind is UNKNOWN else _for_writing(shape_of(kind))
            data = _encode_plain(value, shape) or dump(_lower_whole(value, shape, keeps_unset=keeps_unset))
    except (TypeError, ValueError, RecursionError) as cause:
        reason = str(cause).removeprefix("Encoding ").replace("is unsupported", "are not supported")
        raise UsageError(f"{what} cannot be stored as JSON: {reason}") from cause
    if is_limited and len(data) > PAYLOAD_BYTES_MAX:
        raise TooLarge(f"{what} may have at most {PAYLOAD_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
    return data


@functools.lru_cache(maxsize=4096)
def _for_writing(shape: Shape) -> Shape:
    """Treat Any, `dict` and the like as no annotation. Not in a field, whose receiver has the same type."""
    if (
        shape is _SENT
        or not shape.is_plain
        or any(one.form in {"record", "model"} or hasattr(one.cls, "_fields") for one in shape.reach)
    ):
        return shape
    return _UNANNOTATED if _has_open_parts(shape) else shape


@functools.lru_cache(maxsize=4096)
def _has_open_parts(shape: Shape) -> bool:
    return any(one.form == "any" or (one.form in {"list", "dict"} and not one.args) for one in shape.reach)


def _own_shape(record: object) -> Shape:
    """Return the shape for the fields of a record that goes to an unknown receiver."""
    shape = shape_of(type(record))
    return shape if _is_readable(shape.cls) and _has_open_parts(shape) else _UNKNOWN


def _encode_plain(value: object, shape: Shape) -> bytes | None:
    """Return the JSON of a value if a quick search shows that it needs no mark."""
    if shape is not _UNKNOWN and (not shape.is_plain or shape.has_subclasses()):
        return None
    if shape is _SENT and is_record(type(value)):
        if travels_by_name(type(value)):
            return None
        shape = _own_shape(value)
    try:
        data = dump(value)
        if shape is not _UNKNOWN and _has_open_parts(shape):
            marshal.dumps(value)  # type: ignore[arg-type]  # raises ValueError for a subclass, such as an IntEnum
            return data if msgspec.json.decode(data) == value and not _has_long_integer(data) else None
        # msgspec writes infinity and NaN as null.
        is_doubtful = b"null" in data and _find_non_finite(_pack(value))
        if _find_time(data):  # marshal raises ValueError unless all of them are only text
            marshal.dumps(msgspec.to_builtins(value, builtin_types=(datetime, time)))
    except TypeError, ValueError, OverflowError:
        return None
    return None if is_doubtful or _has_long_integer(data) else data


def _has_long_integer(data: bytes) -> bool:
    return len(data) > 4300 and _find_long_integer(data) is not None


def _lower_whole(value: object, shape: Shape, *, keeps_unset: bool) -> Any:
    tree = _lower(value, shape)
    if not keeps_unset or tree is value or "pydantic" not in sys.modules:  # each model is replaced by its fields
        return tree
    from quorate.base.payloads.unset_fields import unset_fields_of

    unset = unset_fields_of(value)
    return tree if unset is None else [MARK, "type", [{"unset": unset}], tree]


def _lower(value: Any, shape: Shape) -> Any:
    """Return what msgspec should write for a value: the value itself, unless it contains a model or needs a mark."""
    cls = type(value)
    if cls in _UNMARKED:
        return value
    if cls is int and -_SHORT < value < _SHORT:
        return value
    if cls in (int, float):
        return scalar_mark(value) or value
    if shape.form == "any" and shape is not _UNKNOWN and travels_by_name(cls):
        return _lower_named(value)
    if shape is _UNANNOTATED and shape_of(cls).form in {"record", "model"}:
        return _lower_content(value, _describe_class(shape_of(cls))[0])
    if shape is _SENT and is_record(cls):
        return _lower_content(value, _own_shape(value))
    if shape.form == "any" and shape is not _UNKNOWN and cls in _BUILTIN_NAMES:
        return [MARK, "type", [_BUILTIN_NAMES[cls]], _lower_content(value, shape)]
    if shape.form not in {"union", "record", "model"}:
        return _lower_content(value, shape)
    bases, members = _find_members(value, shape)
    if not members:
        return _lower_content(value, _UNKNOWN if shape.form == "union" else shape)
    is_subclass = len(bases) > 1 and cls in members[0].subclasses() and _is_readable(cls)
    tree = _lower_content(value, shape_of(cls) if is_subclass else union_of(members))
    if is_subclass or (len(members) < len(shape.members) and _needs_names(shape)):
        return [MARK, "type", [name_of(base) for base in (bases if is_subclass else bases[-1:])], tree]
    return tree


def _lower_named(value: object) -> Any:
    """Name the class of a value, and the bases that a receiver could ask for."""
    from quorate.base.payloads.classes import note_written

    note_written(type(value))
    shape, names = _describe_class(shape_of(type(value)))
    content = _lower(value.value, _SENT) if isinstance(value, enum.Enum) else _lower_content(value, shape)
    return [MARK, "type", [*(names or [name_of(type(value))]), True], content]


@functools.lru_cache(maxsize=4096)
def _describe_class(shape: Shape) -> tuple[Shape, list[str]]:
    bases = [base for base in shape.cls.__mro__ if shape_of(base).form in {"record", "model"}]
    names = [name for name in map(name_of, bases) if not name.startswith(("pydantic.", "msgspec."))]
    return shape if _is_readable(shape.cls) else _UNANNOTATED, names


def _needs_names(union: Shape) -> bool:
    return union.decoder is None and sum(member.cls is not types.NoneType for member in union.members) > 1


def _find_members(value: object, shape: Shape) -> tuple[list[type], list[Shape]]:
    """Return the class of a value with its bases up to the nearest annotated one, and the members that have that."""
    bases = list(type(value).__mro__)
    for count, base in enumerate(bases, 1):
        if members := [member for member in shape.members if member.cls is base]:
            return bases[:count], members
    for member in shape.members:  # an abstract class or a TypedDict
        if member.form in {"list", "dict", "record"} and isinstance(value, _runtime_class(member)):
            return [member.cls], [other for other in shape.members if _runtime_class(other) is _runtime_class(member)]
    return [], []


def _runtime_class(shape: Shape) -> Any:
    return dict if hasattr(shape.cls, "__required_keys__") else shape.cls


def _is_readable(cls: type) -> bool:
    try:
        return find_problem(shape_of(cls)) is None
    except NameError:
        return False


def _lower_content(value: Any, shape: Shape) -> Any:
    if isinstance(value, dict):
        return _lower_dict(value, shape)
    if isinstance(value, list | tuple | set | frozenset):
        items = [_lower(item, shape.part(index)) for index, item in enumerate(value)]
        return value if all(new is old for new, old in zip(items, value, strict=True)) else items
    if is_record(type(value)):
        return _lower_record(value, shape)
    if hasattr(value, "model_dump") and not isinstance(value, type):
        return _lower_model(value)
    if isinstance(value, str) and hasattr(value, "__html__"):  # a rendered template; as plain text it is escaped again
        return str.__str__(value)
    return scalar_mark(value) or value


def _lower_dict(value: dict[Any, Any], shape: Shape) -> Any:
    items = [_lower(item, shape.part(key)) for key, item in value.items()]
    if all(type(key) is str or _is_text_key(key, shape) for key in value):
        is_same = all(new is old for new, old in zip(items, value.values(), strict=True))
        return value if is_same else dict(zip(value, items, strict=True))
    return [MARK, "map", [[_lower(key, shape.key), item] for key, item in zip(value, items, strict=True)]]


def _is_text_key(key: object, shape: Shape) -> bool:
    """Return whether a key can be the key of a JSON object."""
    if isinstance(key, bool) or not isinstance(key, _KEYS) or shape.has_mixed_keys:
        return False
    if isinstance(key, int | float) and shape.key.form == "any" and shape.key is not _UNKNOWN:
        return False
    return isinstance(key, float) or _lower(key, shape.key) is key


def _lower_record(value: Any, shape: Shape) -> Any:
    cls: Any = type(value)
    fields = {name: getattr(value, name, msgspec.UNSET) for name in field_names(cls)}
    lowered = {name: _lower(item, shape.part(name)) for name, item in fields.items() if item is not msgspec.UNSET}
    changed = [name for name, tree in lowered.items() if tree is not fields[name]]
    if not changed:
        return value
    if not isinstance(value, msgspec.Struct):
        is_attrs = hasattr(value, "__attrs_attrs__")  # msgspec leaves out their private attributes
        return {name: tree for name, tree in lowered.items() if not (is_attrs and name.startswith("_"))}
    struct = copy.copy(value)  # so that msgspec applies its options, such as tags and names
    for name in changed:
        msgspec.structs.force_setattr(struct, name, lowered[name])
    return struct


def _lower_model(model: Any) -> Any:
    """Return the fields of a model as Pydantic writes them, except for those that it would read back changed."""
    shape, marked = shape_of(type(model)), _marked_fields(model)
    # Pydantic masks secrets, and may write a field under a name that it does not read.
    for by_alias in (True, False):
        tree = model.model_dump(mode="json", by_alias=by_alias, round_trip=True)
        if data := _encode_plain(tree, _UNKNOWN):
            restored = _validate(type(model), data)
        else:
            restored = _read_back(tree := _lower(tree, _UNKNOWN), shape)
        if marked:
            arrived = {} if restored is None else _marked_fields(restored)
            changed = {name: parse(data) for name, data in marked.items() if arrived.get(name) != data}
            better = _replace_fields(tree, changed, shape) if changed else tree
            if changed and _is_same(_read_back(better, shape), model):
                return better
        if _is_same(restored, model):
            return tree
    raise TypeError(f"this {type(model).__name__} would be read back with other values; check its secrets and aliases")


def _marked_fields(model: Any) -> dict[str, bytes]:
    marked = {}
    for name, _, kind in shape_of(type(model)).fields:
        value = getattr(model, name, None)
        if type(value) in _UNMARKED or type(value) is int:
            continue
        with contextlib.suppress(TypeError, ValueError, NameError):  # only Pydantic can write this field
            if not _encode_plain(value, shape := shape_of(kind)) and has_marks(
                parse(data := dump(_lower(value, shape)))
            ):
                marked[name] = data
    return marked


def _replace_fields(tree: Any, fields: dict[str, Any], shape: Shape) -> Any:
    if getattr(shape.cls, "__pydantic_root_model__", False):
        return fields["root"]
    if not isinstance(tree, dict):
        return tree
    by_key = {key: fields[field.name] for field in shape.fields if field.name in fields for key in field.keys}
    return {key: by_key.get(key, part) for key, part in tree.items()}


def _validate(cls: Any, data: bytes) -> Any:
    try:
        return cls.model_validate_json(data)
    except ValueError, AttributeError:
        return None


def _read_back(tree: Any, shape: Shape) -> Any:
    try:
        return Reader().read(tree, shape)
    except ValueError, TypeError:
        return None


def _is_same(restored: Any, model: Any) -> bool:
    return restored is not None and (restored == model or _content(restored) == _content(model))


def _content(model: Any) -> Any:
    """Return the fields of a model with their secrets, in a form in which a tuple equals a list."""
    data = msgspec.json.encode(model.model_dump(), enc_hook=lambda one: getattr(one, "get_secret_value", one.__str__)())
    return parse(data)
