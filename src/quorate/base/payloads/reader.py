"""Reads JSON as a type. msgspec reads all that it can; marks and the unions that it refuses are read here."""

import contextlib
import dataclasses
import enum
import itertools
import json
import operator
from collections.abc import Iterable
from datetime import datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.base.payloads.marks import BUILTINS, MARK, MARK_BYTES, SCALARS, dump, name_of, parse, tag_of
from quorate.base.payloads.shapes import Shape, shape_of
from quorate.kernel.errors import BadPayload

_ANY: Final = shape_of(Any)
_TYPE_MARK: Final = b'[%b,"type",' % MARK_BYTES
_plain: Final = msgspec.json.Encoder(enc_hook=lambda one: getattr(one, "model_dump", one.__str__)()).encode
_BOUNDS: Final = {"gt": operator.gt, "ge": operator.ge, "lt": operator.lt, "le": operator.le}
_SHOWN_LENGTH_MAX: Final = 120


def decode(
    data: bytes | msgspec.Raw, kind: Any, what: str, *, find_subclasses: bool = False, find_classes: bool = True
) -> Any:
    """Return JSON as a dataclass, Pydantic model or value of another type. Raise BadPayload if it does not fit.

    Args:
        data: The result of `encode`.
        kind: The annotation of the receiver.
        what: Names the value in errors.
        find_subclasses: The sender did not know `kind`. Read an object that has exactly the fields of a subclass as
            that subclass. Not for histories, whose values must be replayed as they were read the first time.
        find_classes: If False, as for a listing, an object without an annotation is a dict, and a member its value.
    """
    shape = shape_of(kind)
    try:
        if (decoder := shape.decoder) and not (find_subclasses and shape.has_subclasses()):
            try:
                return decoder.decode(data)
            except msgspec.ValidationError:
                if MARK_BYTES not in bytes(data):
                    raise
        return Reader(find_subclasses=find_subclasses, find_classes=find_classes).read(parse(data), shape)
    except (ValueError, TypeError, RecursionError) as cause:
        raise BadPayload(f"{what} cannot be read: {cause}") from cause


def decode_for_display(data: bytes | msgspec.Raw, what: str) -> Any:
    """Return JSON as values that `json.dumps` accepts. Paths and all keys become text."""

    def simplify(value: Any) -> Any:
        if isinstance(value, dict):
            return {str(key): simplify(item) for key, item in value.items()}
        if isinstance(value, list):
            return [simplify(item) for item in value]
        return str(value) if isinstance(value, Path) else value

    try:
        return simplify(Reader(is_plain=True).read(parse(data), _ANY))
    except (ValueError, TypeError, RecursionError) as cause:
        raise BadPayload(f"{what} cannot be read: {cause}") from cause


class Reader:
    """Makes values from trees. Raises ValueError or TypeError if a tree does not fit."""

    def __init__(self, *, find_subclasses: bool = False, find_classes: bool = True, is_plain: bool = False) -> None:
        """With `is_plain`, a value of `BUILTINS` without an annotation stays text or a list."""
        self._find_subclasses = find_subclasses
        self._find_classes = find_classes and not is_plain
        self._is_plain = is_plain
        # The marks that named a class which the annotation does not have. Fewer mean a better fit.
        self._miss_count = 0

    def read(self, tree: Any, shape: Shape) -> Any:
        """Return the value of a tree."""
        if shape.cls is msgspec.Raw:
            return msgspec.Raw(dump(tree))
        tag = tag_of(tree)
        if tag == "type":
            _, _, names, content = tree
            return self._read_named(names, content, shape)
        if tag is None and shape.decoder and not (self._find_subclasses and shape.has_subclasses()):
            data = dump(tree)
            if MARK_BYTES not in data or not isinstance(tree, list | dict):
                return shape.decoder.decode(data)
        if shape.form == "union":
            return self._read_best(tree, shape.members)
        if tag in SCALARS:
            return self._fit_scalar(SCALARS[tag](*tree[2:]), shape)
        if tag not in {None, "map"}:
            raise ValueError(f"it contains a value of the sort {tag!r}, which needs a later version of Quorate")
        if shape.form in {"record", "model"}:
            return self._read_object(tree, shape)
        if shape.cls is Path and isinstance(tree, str):
            return Path(tree)
        value = self._read_dict(tree, shape) if tag or isinstance(tree, dict) else self._read_list(tree, shape)
        for limit in shape.limits:
            if len(value) < (limit.min_length or 0) or (limit.max_length is not None and len(value) > limit.max_length):
                raise _misfit(tree, shape)
        return value

    def _read_named(self, names: list[Any], tree: Any, shape: Shape) -> Any:
        """Read a value as the first of its class and its bases that the annotation allows. Nothing is imported."""
        from quorate.base.payloads.unset_fields import unset_fields
        from quorate.kernel.stored_names import current_path

        match names:
            case [{"unset": unset}]:
                unset_fields(value := self.read(tree, shape), unset)
                return value
            case [str(name)] if name in BUILTINS and shape.form == "any" and not self._is_plain:
                return self.read(tree, shape_of(BUILTINS[name]))
            case [str(name), *_, True] if shape.form == "any" and self._find_classes:
                return self._read_as_imported(name, tree)
        known = [(name_of(member.cls), member) for member in shape.members if member.cls and member.form != "any"]
        known += [(name_of(cls), shape_of(cls)) for member in shape.members for cls in member.subclasses()]
        for name in map(current_path, map(str, names)):
            found = [member for full, member in known if full == name]
            # The class may have moved, and a script calls its own module __main__.
            found = found or [member for full, member in known if full.split(".")[-1] == name.split(".")[-1]]
            if found:
                return self._read_best(tree, found)
        self._miss_count += 1
        return self.read(tree, shape)

    def _read_as_imported(self, name: str, tree: Any) -> Any:
        from quorate.base.payloads.classes import find_class, may_be_built

        remedy = "annotate it with a class, or with a plain type such as dict"
        if (cls := find_class(name)) is None:
            raise ValueError(f"it has a {name}, which this process has not imported; import that, or {remedy}")
        if not may_be_built(cls):
            raise ValueError(f"it has a {name}, which is from Python's library; {remedy}")
        try:
            if issubclass(cls, enum.Enum):  # msgspec takes only those with integers or texts
                return cls(self.read(tree, _ANY))
            return self.read(tree, shape_of(cls))
        except NameError as cause:
            raise ValueError(f"the fields of {name} cannot be evaluated ({cause}); {remedy}") from cause

    def _read_best(self, tree: Any, shapes: list[Shape]) -> Any:
        """Read a tree as the shape that fits best. Refuse to guess between two."""
        if len(shapes) == 1:
            return self.read(tree, shapes[0])
        errors = []
        ranked = sorted(shapes, key=lambda shape: _distance(tree, shape))
        for _, group in itertools.groupby(ranked, key=lambda shape: _distance(tree, shape)):
            fits: list[tuple[int, Any, Shape]] = []
            for shape in group:
                reader = Reader(find_subclasses=self._find_subclasses, find_classes=self._find_classes)
                try:
                    value = reader.read(tree, shape)
                except (ValueError, TypeError) as error:
                    errors.append(f"as {shape}: {error}")
                else:
                    fits.append((reader._miss_count, value, shape))
            if fits:
                miss_count, value, shape = min(fits, key=operator.itemgetter(0))
                for count, other, rival in fits:
                    if count == miss_count and other != value and repr(other) != repr(value):
                        raise ValueError(f"{_show(tree)} fits both {shape} and {rival}")
                self._miss_count += miss_count
                return value
        raise ValueError("; ".join(errors))

    def _fit_scalar(self, value: Any, shape: Shape) -> Any:
        if isinstance(value, datetime | time):
            if hasattr(shape.cls, "__get_pydantic_core_schema__"):  # such as AwareDatetime; its model has checked it
                return value
            # Without an annotation or a mark with its type, a time arrives as text.
            plain = self.read(msgspec.to_builtins(value), shape)
            return value if isinstance(plain, datetime | time) else plain
        if shape.cls is Decimal and not isinstance(value, Path):
            return Decimal(value)
        bounds = [(holds, getattr(limit, name)) for limit in shape.limits for name, holds in _BOUNDS.items()]
        is_allowed = shape.form == "any" or (shape.form == "scalar" and shape.cls and isinstance(value, shape.cls))
        if not is_allowed or not all(bound is None or holds(value, bound) for holds, bound in bounds):
            raise ValueError(f"Expected `{shape}`, got {type(value).__name__} {value if type(value) is float else ''}")
        return value

    def _read_list(self, tree: Any, shape: Shape) -> Any:
        if not isinstance(tree, list) or not (shape.form in {"any", "list", "row"} or _takes(shape, list)):
            raise _misfit(tree, shape)
        if shape.cls is tuple and shape.form == "row" and len(tree) != len(shape.args):
            raise _misfit(tree, shape)
        items = [self.read(item, shape.part(index)) for index, item in enumerate(tree)]
        if shape.form == "row":
            return tuple(items) if shape.cls is tuple else shape.cls(*items)
        return shape.make(items) if shape.form == "list" else items

    def _read_dict(self, tree: Any, shape: Shape) -> Any:
        if shape.form not in {"any", "dict"} and not _takes(shape, dict):
            raise _misfit(tree, shape)
        pairs: Iterable[tuple[Any, Any]]
        if isinstance(tree, dict):
            keys = shape_of(dict[shape.key.kind, None]).decoder  # type: ignore[name-defined]
            texts = keys.decode(dump(dict.fromkeys(tree))) if keys else [self.read(key, shape.key) for key in tree]
            pairs = zip(texts, tree.values(), strict=True)
        else:
            pairs = ((_hashable(self.read(key, shape.key)), item) for key, item in tree[2])
        items = {key: self.read(item, shape.part(None)) for key, item in pairs}
        return shape.make(items) if shape.form == "dict" else items

    def _read_object(self, tree: Any, shape: Shape) -> Any:
        if self._find_subclasses and isinstance(tree, dict) and _unknown_keys(tree, shape):
            # Subclasses that cannot be read, or cannot be told apart, leave the annotated class.
            with contextlib.suppress(ValueError, TypeError, NameError):
                exact = [cls for cls in shape.subclasses() if not _distance(tree, shape_of(cls))]
                return self._read_best(tree, [shape_of(cls) for cls in exact if not set(cls.__mro__[1:]) & set(exact)])
        return self._read_model(tree, shape) if shape.form == "model" else self._read_record(tree, shape)

    def _read_model(self, tree: Any, shape: Shape) -> Any:
        """Have Pydantic validate the plain form, in which it accepts `Infinity`. Then restore what that form lacks."""
        model = shape.cls.model_validate_json(json.dumps(Reader(is_plain=True).read(tree, _ANY), default=str))
        fields = {"root": tree} if getattr(model, "__pydantic_root_model__", False) else tree
        for field in shape.fields if isinstance(fields, dict) else ():
            part = next((fields[key] for key in field.keys if key in fields), None)
            if has_marks(part):
                with contextlib.suppress(ValueError, TypeError):  # a validator takes another type than the field has
                    exact = self.read(part, shape_of(field.kind))
                    # What a validator has changed, such as a time that it converts to UTC, stays changed.
                    if _TYPE_MARK in dump(part) or _plain(exact) == _plain(getattr(model, field.name)):
                        vars(model)[field.name] = exact
        return model

    def _read_record(self, tree: Any, shape: Shape) -> Any:
        config = getattr(shape.cls, "__struct_config__", None)
        tag = {config.tag_field: config.tag} if config and config.tag is not None else {}
        if config and config.array_like and isinstance(tree, list):
            tree = dict(zip([*tag, *(field.keys[0] for field in shape.fields)], tree, strict=False))
        if not isinstance(tree, dict) or any(tree.get(key, value) != value for key, value in tag.items()):
            raise _misfit(tree, shape)
        if config and config.forbid_unknown_fields and (unknown := _unknown_keys(tree, shape)):
            raise ValueError(f"Object contains unknown field `{min(unknown)}`")
        values = {}
        # Literals first. They tell the members of a union apart, which keeps a recursive union from taking 2^n steps.
        for name, (key,), kind in sorted(shape.fields, key=lambda field: not shape_of(field.kind).is_literal):
            if key in tree:
                try:
                    values[name] = self.read(tree[key], shape_of(kind))
                except ValueError as cause:
                    raise ValueError(f"{cause} - in `{key}`") from cause
        required: set[str] = getattr(shape.cls, "__required_keys__", set())
        if missing := required - values.keys():
            raise ValueError(f"Object missing required field `{min(missing)}`")
        return shape.cls(**values) if config or issubclass(shape.cls, dict) else _create(shape.cls, values)


def has_marks(tree: Any) -> bool:
    """Return whether a tree contains a mark."""
    if isinstance(tree, dict):
        return any(map(has_marks, tree.values()))
    return tree is MARK or (isinstance(tree, list) and any(map(has_marks, tree)))


def _create(cls: Any, values: dict[str, Any]) -> Any:
    """Create an instance of a dataclass or attrs class as msgspec does: without `__init__`."""
    record = cls.__new__(cls)
    attributes = getattr(cls, "__attrs_attrs__", ())
    for field in attributes or dataclasses.fields(cls):
        factory = getattr(field.default, "factory", getattr(field, "default_factory", None))
        if field.name in values:
            value = values[field.name]
        elif callable(factory):
            value = factory()
        elif (value := field.default) is dataclasses.MISSING or (attributes and repr(value) == "NOTHING"):
            raise ValueError(f"Object missing required field `{field.name}`")
        object.__setattr__(record, field.name, value)
    for field in attributes:
        if field.validator:
            field.validator(record, field, getattr(record, field.name))
    if finish := getattr(record, "__attrs_post_init__" if attributes else "__post_init__", None):
        finish()
    return record


def _unknown_keys(tree: dict[str, Any], shape: Shape) -> set[str]:
    tag_field = getattr(getattr(shape.cls, "__struct_config__", None), "tag_field", None)
    return {key for key in tree if key != tag_field} - {key for field in shape.fields for key in field.keys}


def _distance(tree: Any, shape: Shape) -> int:
    """Return the number of fields that only one side has; for other trees, whether they have to be converted."""
    if isinstance(tree, dict) and shape.form in {"record", "model"}:
        return len(_unknown_keys(tree, shape)) + sum(tree.keys().isdisjoint(field.keys) for field in shape.fields)
    if (tag := tag_of(tree)) is not None:
        return int(tag != getattr(shape.cls, "__name__", None))
    return int(type(tree) is not shape.make and not shape.is_literal)


def _takes(shape: Shape, cls: type) -> bool:
    """Return whether a shape is an abstract class, such as `Iterable`, that has `cls` as a subclass."""
    return shape.form == "scalar" and shape.cls is not None and issubclass(cls, shape.cls)


def _hashable(key: Any) -> Any:
    parts = list(key.values()) if isinstance(key, dict) else key
    return tuple(map(_hashable, parts)) if isinstance(parts, list) else parts


def _show(tree: Any) -> str:
    return f"an object with the fields {list(tree)}"[:_SHOWN_LENGTH_MAX] if isinstance(tree, dict) else "the value"


def _misfit(tree: Any, shape: Shape) -> ValueError:
    return ValueError(f"Expected `{shape}`, got a `{type(tree).__name__}` that does not fit")
