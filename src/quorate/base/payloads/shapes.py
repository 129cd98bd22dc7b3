"""What a type annotation says about a value. `msgspec.inspect` cannot tell, because it refuses most unions."""

import collections
import dataclasses
import enum
import functools
import types
import typing
from collections import abc
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypeVar

import msgspec

from quorate.base.payloads.marks import dump

# A record is a dataclass, Struct, attrs class or TypedDict. A row is a tuple with a type for each position.
Form: TypeAlias = Literal["any", "scalar", "union", "list", "row", "dict", "record", "model"]

UNKNOWN = typing.NewType("UNKNOWN", object)
"""In place of an annotation: the sender does not know which type the receiver expects."""
SENT = typing.NewType("SENT", object)
"""The same, if the receiver may have no annotation. What JSON would change is marked, except in typed fields."""

_LISTS: Final[dict[Any, type]] = {
    **dict.fromkeys((list, abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}
_DICTS: Final[dict[Any, type]] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), dict),
    collections.OrderedDict: collections.OrderedDict,
    collections.Counter: collections.Counter,
}
_WRAPPERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)


class Field(NamedTuple):
    """A field of a record or model."""

    name: str
    # Its names in JSON, the usual one first.
    keys: tuple[str, ...]
    kind: Any


class Shape:
    """One annotation. Its parts are evaluated on first use, because they may contain it or name later classes.

    Attributes:
        cls: The class without its parameters; None for a union or a literal.
        make: The class of the lists or dicts that it is read as.
        limits: Its constraints.
    """

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.limits: list[msgspec.Meta] = []
        bare = self._unwrap(kind)
        origin = typing.get_origin(bare) or bare
        self.args: tuple[Any, ...] = typing.get_args(bare)
        self.is_literal = origin is Literal
        self.cls: Any = origin if isinstance(origin, type) and origin is not types.UnionType else None
        self.make: Any = _LISTS.get(self.cls) or _DICTS.get(self.cls) or self.cls
        self.form: Form = self._form_of(origin)

    def _unwrap(self, kind: Any) -> Any:
        while True:
            origin = typing.get_origin(kind)
            if origin in _WRAPPERS:
                kind, *notes = typing.get_args(kind)
                self.limits += [note for note in notes if isinstance(note, msgspec.Meta)]
            elif isinstance(kind, TypeVar):
                kind = kind.__bound__ or Any
            elif isinstance(kind, typing.NewType):
                kind = kind.__supertype__
            elif type(alias := origin or kind).__name__ == "TypeAliasType":
                values = dict(zip(alias.__type_params__, typing.get_args(kind), strict=False))
                kind = _substitute(alias.__value__, values)
            else:
                return types.NoneType if kind is None else kind

    def _form_of(self, origin: Any) -> Form:
        if origin in (typing.Union, types.UnionType):
            return "any" if Any in self.args or object in self.args else "union"
        if origin in (Any, object):
            return "any"
        if self.cls is None:
            return "scalar"
        if hasattr(origin, "model_validate_json"):
            return "model"
        if is_record(origin) or (issubclass(origin, dict) and hasattr(origin, "__required_keys__")):
            return "record"
        if issubclass(origin, tuple) and (hasattr(origin, "_fields") or (self.args and ... not in self.args)):
            return "row"
        return "list" if origin in _LISTS else "dict" if origin in _DICTS else "scalar"

    def __str__(self) -> str:
        return self.kind.__name__ if isinstance(self.kind, type) else str(self.kind)

    @functools.cached_property
    def members(self) -> list["Shape"]:
        """The alternatives of a union; otherwise only itself."""
        return [one for kind in self.args for one in shape_of(kind).members] if self.form == "union" else [self]

    @functools.cached_property
    def fields(self) -> list[Field]:
        """The fields of a record, model or named tuple. Raises NameError while they name a class that is missing."""
        if self.form == "model":
            return [_model_field(name, info) for name, info in getattr(self.cls, "model_fields", {}).items()]
        if self.form not in {"record", "row"} or self.cls is tuple:
            return []
        hints = _hints(self.cls, self.args)
        names = getattr(self.cls, "_fields", None) or (field_names(self.cls) if is_record(self.cls) else list(hints))
        keys = getattr(self.cls, "__struct_encode_fields__", names)
        return [Field(name, (key,), hints.get(name, Any)) for name, key in zip(names, keys, strict=True)]

    @functools.cached_property
    def _kinds(self) -> dict[object, Any]:
        if self.cls is tuple:
            return dict(enumerate(self.args))
        kinds: dict[object, Any] = {key: field.kind for field in self.fields for key in (field.name, *field.keys)}
        kinds.update(enumerate(field.kind for field in self.fields))
        return kinds

    def part(self, place: object) -> "Shape":
        """Return the shape of the element, value or field at an index, key or name."""
        if self.form == "any":
            return self
        if self.form == "union":
            return union_of([member.part(place) for member in self.members])
        if self.form in {"list", "dict"}:
            index = int(self.form == "dict")
            return shape_of(self.args[index] if index < len(self.args) else Any)
        return shape_of(self._kinds.get(place, Any))

    @functools.cached_property
    def key(self) -> "Shape":
        """The shape of the keys of a dict."""
        if self.form == "union":
            return union_of([member.key for member in self.members])
        return self if self.form == "any" else shape_of(self.args[0] if self.form == "dict" and self.args else Any)

    @functools.cached_property
    def parts(self) -> list["Shape"]:
        """The shapes directly inside it. Pydantic reads the fields of models, so they do not count."""
        if self.form == "union":
            return self.members
        if self.form in {"record", "row"} and self.cls is not tuple:
            return [shape_of(field.kind) for field in self.fields]
        return [shape_of(kind) for kind in self.args if kind is not ...] if self.form in {"list", "dict", "row"} else []

    @functools.cached_property
    def reach(self) -> list["Shape"]:
        """Itself and the shapes inside it, at any depth."""
        found = [self]
        for shape in found:
            found += [part for part in shape.parts if all(part.kind != other.kind for other in found)]
        return found

    @functools.cached_property
    def decoder(self) -> msgspec.json.Decoder[Any] | None:
        """Reads JSON without marks; None if msgspec does not support the type."""
        if any(shape.make in (Path, collections.OrderedDict, collections.Counter) for shape in self.reach):
            return None
        try:
            return msgspec.json.Decoder(self.kind, dec_hook=_to_model)
        except TypeError:
            return None

    @functools.cached_property
    def has_mixed_keys(self) -> bool:
        """Whether it is a dict in which the text of a key does not tell its type."""
        return sum(member.cls is not types.NoneType for member in self.key.members) > 1

    @functools.cached_property
    def is_plain(self) -> bool:
        """Whether plain JSON tells all that a reader needs to know about types, except for subclasses."""
        return self.decoder is not None and not any(one.form == "dict" and one.has_mixed_keys for one in self.reach)

    @functools.cached_property
    def _classes(self) -> list[type]:
        return [one.cls for one in self.reach if one.form in {"record", "model"} and not issubclass(one.cls, dict)]

    def has_subclasses(self) -> bool:
        """Return whether an instance of a subclass can stand anywhere in it. That changes with imports."""
        return any(map(type.__subclasses__, self._classes))

    def subclasses(self) -> list[type]:
        """Return the subclasses of a record or model. Of those with one name, only the latest counts."""
        found = [self.cls] if self.form in {"record", "model"} and not issubclass(self.cls, dict) else []
        for cls in found:
            found += type.__subclasses__(cls)
        return list({(cls.__module__, cls.__qualname__): cls for cls in found[1:]}.values())


_cached_shape: Final = functools.lru_cache(maxsize=4096)(Shape)


def shape_of(kind: Any) -> Shape:
    """Return the shape of an annotation."""
    try:
        return _cached_shape(kind)
    except TypeError:  # `Annotated` may contain objects without a hash
        return Shape(kind)


def union_of(shapes: abc.Sequence[Shape]) -> Shape:
    """Return the shape of a value that has one of some shapes."""
    union: Any = typing.Union
    return shapes[0] if len(shapes) == 1 else shape_of(union[tuple(shape.kind for shape in shapes)])


def is_record(cls: type) -> bool:
    """Return whether msgspec writes the attributes of a class."""
    return issubclass(cls, msgspec.Struct) or dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__")


@functools.lru_cache(maxsize=4096)
def field_names(cls: Any) -> tuple[str, ...]:
    """Return the attributes of a dataclass, Struct or attrs class."""
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    return tuple(field.name for field in getattr(cls, "__attrs_attrs__", None) or dataclasses.fields(cls))


def _model_field(name: str, info: Any) -> Field:
    keys = (info.serialization_alias, info.validation_alias, name)
    return Field(name, tuple(key for key in keys if isinstance(key, str)), info.annotation)


def _hints(cls: type, args: tuple[Any, ...]) -> dict[str, Any]:
    """Return the annotations of a class, with its type variables and those of its bases filled in."""
    from quorate.kernel.annotations import annotations_in  # a client of plain keys does not load it

    values = dict(zip(getattr(cls, "__parameters__", ()), args, strict=False))
    hints = typing.get_type_hints(cls, include_extras=True)
    own = set() if issubclass(cls, dict) else set(annotations_in(vars(cls)))
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        origin = typing.get_origin(base) or base
        if isinstance(origin, type) and issubclass(origin, typing.Generic) and origin is not typing.Generic:
            hints |= {name: hint for name, hint in _hints(origin, typing.get_args(base)).items() if name not in own}
    return {name: _substitute(hint, values) for name, hint in hints.items()}


def _substitute(kind: Any, values: dict[Any, Any]) -> Any:
    if isinstance(kind, TypeVar):
        return values.get(kind, kind)
    variables = getattr(kind, "__parameters__", ()) if values and typing.get_origin(kind) else ()
    return kind[tuple(values.get(variable, variable) for variable in variables)] if variables else kind


def _to_model(kind: Any, value: object) -> Any:
    return kind.model_validate_json(dump(value)) if hasattr(kind, "model_validate_json") else value


def travels_by_name(cls: type) -> bool:
    """Return whether a value names its class. Quorate reads its own with annotations."""
    if cls.__module__.partition(".")[0] == "quorate":
        return False
    is_named_tuple = issubclass(cls, tuple) and hasattr(cls, "_fields")
    return is_named_tuple or issubclass(cls, enum.Enum) or shape_of(cls).form in {"record", "model"}
