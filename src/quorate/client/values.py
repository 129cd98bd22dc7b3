"""Keys and values as bytes. Text and integers are stored as Redis clients expect them, and objects as JSON."""

import dataclasses
import functools
import types
import typing
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, TypeAlias

import msgspec

from quorate.base import payloads
from quorate.kernel.errors import BadPayload, UsageError

if TYPE_CHECKING:

    class _Dataclass(Protocol):
        __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]]

    class _Attrs(Protocol):
        __attrs_attrs__: ClassVar[Any]

    class _Model(Protocol):
        def model_dump(self) -> Any: ...

    _Object: TypeAlias = _Dataclass | _Attrs | _Model | msgspec.Struct
else:
    _Object = object

Key: TypeAlias = str | bytes
Value: TypeAlias = (
    Key | int | _Object | typing.Mapping[Any, Any] | list[Any] | tuple[Any, ...] | set[Any] | frozenset[Any]
)
"""What `put` accepts."""
ValueReader: TypeAlias = Callable[[bytes, bytes | None], Any]
"""Takes a key and its stored value, and returns the value for the program; None stays None."""

_OBJECT_FORMS: Final = frozenset({"record", "model"})
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)


def to_bytes(data: Key | int) -> bytes:
    """Return a key or an argument as bytes: str as UTF-8, int in decimal."""
    if isinstance(data, bytes):
        return data
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, int) and not isinstance(data, bool):
        return str(data).encode()
    raise UsageError(f"keys and values must be bytes, str or int, not {type(data).__name__}")


def to_names(keys: Iterable[Key]) -> list[bytes]:
    """Return several keys as bytes."""
    if isinstance(keys, str | bytes):
        raise UsageError(f"keys must be a list, got {keys!r}; use get for one key, or scan for a prefix")
    return [to_bytes(key) for key in keys]


def check_limit(limit: int | None) -> None:
    """Raise UsageError unless a value is the limit of a scan."""
    if limit is not None and (not isinstance(limit, int) or limit < 1):
        raise UsageError(f"limit must be 1 or more, or None, got {limit!r}")


def encode_value(value: Value) -> bytes:
    """Return a value as it is stored. Raise UsageError if it could not be read back."""
    if isinstance(value, bytes | str | int) and not isinstance(value, bool):
        return to_bytes(value)
    cls = type(value)
    what, form = f"this {cls.__name__}", payloads.shape_of(cls).form
    if form not in _OBJECT_FORMS and not hasattr(cls, "_fields"):
        if not isinstance(value, _CONTAINERS):
            raise UsageError(
                f"a value must be bytes, str or int, a dict or list, or an object such as a dataclass or a Pydantic "
                f"model, not {cls.__name__}"
            )
        return payloads.encode(value, what, is_limited=False, keeps_unset=False)
    read = value_reader(cls)
    data = payloads.encode(value, what, cls, is_limited=False, keeps_unset=False)
    if form != "model":  # only models have been read back by now
        try:
            read(b"", data)
        except BadPayload as cause:
            raise UsageError(f"{what} does not fit its own annotations: {cause.__cause__}") from cause
    return data


def value_reader(kind: Any) -> ValueReader:
    """Return the function that reads values as a type; as bytes for None. Raise UsageError if it is not supported.

    The function raises BadPayload for a value that does not fit.
    """
    return _unchanged if kind is None or kind is bytes else _reader_for(payloads.shape_of(kind))


def _unchanged(_key: bytes, data: bytes | None) -> bytes | None:
    return data


@functools.lru_cache(maxsize=1024)
def _reader_for(shape: payloads.Shape) -> ValueReader:
    kind = shape.kind
    if not isinstance(kind, type) and type(kind).__module__ not in {"typing", "types", "typing_extensions"}:
        raise UsageError(f"kind must be a type, such as a dataclass or `list[int]`, got {kind!r}")
    members = [member for member in shape.members if member.cls is not types.NoneType]
    if all(member.cls is bytes for member in members):
        return _unchanged
    is_text = all(map(_is_text, members))
    if not is_text and any(member.cls is bytes or _is_text(member) for member in members):
        raise UsageError(f"a value cannot be read as {shape}, because str and bytes are stored without their type")
    # An object is written with its own annotations. A list or dict has none, so the plain JSON must be enough.
    is_known = all(member.form in _OBJECT_FORMS or hasattr(member.cls, "_fields") for member in members)
    try:
        payloads.check_type(kind, f"a value of the type {shape}", is_known_to_sender=is_known)
    except NameError as cause:
        raise UsageError(f"the annotations of {shape} cannot be evaluated: {cause}") from cause

    def read(key: bytes, data: bytes | None) -> Any:
        if data is None:
            return None
        what = f"the value of {key[:100]!r}"
        try:
            text = msgspec.json.encode(data.decode()) if is_text else data
        except UnicodeDecodeError as cause:
            raise BadPayload(f"{what} cannot be read: {cause}") from cause
        return payloads.decode(text, kind, what, find_subclasses=True)

    return read


def _is_text(shape: payloads.Shape) -> bool:
    if shape.is_literal:
        return any(isinstance(one, str) for one in shape.args)
    return shape.cls is not None and issubclass(shape.cls, str)
