"""Messages as Protocol Buffers and as JSON.

Source: protobuf.dev, "Encoding" and "ProtoJSON Format". Deviations: unknown values of enumerations are refused, and a
message field that occurs twice is replaced, not merged.
"""

from base64 import b64decode
from collections.abc import Callable
from functools import cache, lru_cache
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, get_args, get_origin, get_type_hints

from msgspec.structs import astuple

from quorate.node.store import etcd

m = etcd.messages

# They bound the time that one request needs to be decoded.
_FIELD_COUNT_MAX: Final = 10_000
_DEPTH_MAX: Final = 64
_VARINT, _FIXED_64, _BYTES, _FIXED_32 = 0, 1, 2, 5
_NUMERIC: Final = (int, bool)


class _Field(NamedTuple):
    name: str
    # int, bool, bytes, str or a message.
    kind: type
    # The values of an enumeration, whose kind is int.
    choices: tuple[str, ...]
    is_list: bool
    default: Any


@cache
def _fields(shape: type) -> dict[int, _Field]:
    """Return the fields of a message by number."""
    found, hints, empty = {}, get_type_hints(shape, include_extras=True), shape()
    for position, name in enumerate(empty.__struct_fields__, 1):
        hint, number = get_args(hints[name]) if get_origin(hints[name]) is Annotated else (hints[name], position)
        kind = get_args(hint)[0] if get_origin(hint) in (list, UnionType) else hint
        choices = get_args(kind)
        found[number] = _Field(name, int if choices else kind, choices, get_origin(hint) is list, getattr(empty, name))
    return found


@lru_cache(maxsize=1 << 12)
def _varint(number: int) -> bytes:
    number, data = number % (1 << 64), []
    while number >= 128:
        data.append(number & 127 | 128)
        number >>= 7
    data.append(number)
    return bytes(data)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    if data[offset] < 128:
        return data[offset], offset + 1
    if data[offset + 1] < 128:
        return data[offset] & 127 | data[offset + 1] << 7, offset + 2
    number = 0
    for place, byte in enumerate(data[offset : offset + 10]):
        number |= (byte & 127) << 7 * place
        if byte < 128:
            return number % (1 << 64), offset + place + 1
    raise ValueError("an integer has no end")


@cache
def _tagged(shape: type) -> list[tuple[bytes, type, _Field]]:
    """Return the encoded tag, the form and the description of each field. The form is list, or else the kind."""
    return [
        (_varint(number << 3 | (_VARINT if one.kind in _NUMERIC else _BYTES)), list if one.is_list else one.kind, one)
        for number, one in _fields(shape).items()
    ]


def to_protobuf(message: Any) -> bytes:
    """Encode a message. Fields that have their default may be left out."""
    return _ENCODERS.get(type(message), _encode_any)(message)


def _encode_any(message: Any) -> bytes:
    parts: list[bytes] = []
    for value, (tag, form, field) in zip(astuple(message), _tagged(message.__class__), strict=True):
        if not value:
            continue
        if type(value) is int:
            parts += tag, _varint(value)
            continue
        for item in value if form is list else (value,):
            if (kind := field.kind) is bytes:
                parts += tag, _varint(len(item)), item
            elif kind not in _NUMERIC:
                data = item.encode() if kind is str else to_protobuf(item)
                parts += tag, _varint(len(data)), data
            elif item != field.default:
                parts += tag, _varint(field.choices.index(item) if field.choices else int(item))
    return b"".join(parts)


# The messages of most responses have their own functions, which are three times as fast as `_encode_any`. A tag is
# 8 times the number of its field, plus 2 if a length follows.


def _encode_version(version: m.KeyValue) -> bytes:
    key, created, modified, number, value, lease = astuple(version)
    return b"\x0a%b%b\x10%b\x18%b\x20%b\x2a%b%b%b" % (
        _varint(len(key)),
        key,
        _varint(created),
        _varint(modified),
        _varint(number),
        _varint(len(value)),
        value,
        b"\x30" + _varint(lease) if lease else b"",
    )


@lru_cache(maxsize=16)
def _header_field(cluster_id: int, member_id: int, revision: int, term: int) -> bytes:
    data = b"\x08%b\x10%b\x18%b\x20%b" % (_varint(cluster_id), _varint(member_id), _varint(revision), _varint(term))
    return b"\x0a%c%b" % (len(data), data)


def _encode_put(response: m.PutResponse) -> bytes:
    if response.header is None or response.prev_kv:
        return _encode_any(response)
    return _header_field(*astuple(response.header))


def _encode_range(response: m.RangeResponse) -> bytes:
    if response.header is None or response.more or len(response.kvs) != 1:
        return _encode_any(response)
    header, data = _header_field(*astuple(response.header)), _encode_version(response.kvs[0])
    return b"%b\x12%b%b\x20%b" % (header, _varint(len(data)), data, _varint(response.count))


_ENCODERS: Final[dict[type, Callable[[Any], bytes]]] = {
    m.KeyValue: _encode_version,
    m.PutResponse: _encode_put,
    m.RangeResponse: _encode_range,
}


def to_json(message: Any) -> dict[str, Any]:
    """Return a message as input for `msgspec.json`, which writes bytes in Base64."""

    def convert(item: Any) -> Any:
        return str(item) if type(item) is int else to_json(item) if isinstance(item, m.Message) else item

    return {
        name: list(map(convert, value)) if is_list else convert(value)
        for name, _kind, _choices, is_list, default in _fields(message.__class__).values()
        if (value := getattr(message, name)) != default
    }


@cache
def _spellings(shape: type) -> dict[str, _Field]:
    """Return the fields of a message by their names in snake case and in camel case."""
    found = {}
    for field in _fields(shape).values():
        first, *rest = field.name.split("_")
        found[field.name] = found[first + "".join(map(str.title, rest))] = field
    return found


@cache
def _byte_strings(shape: type) -> dict[int, str]:
    """Return the names of the fields that are one string of bytes, by their tag if that is one byte."""
    return {tag[0]: field.name for tag, form, field in _tagged(shape) if form is bytes and len(tag) == 1}


def _number(field: _Field, number: int) -> Any:
    if field.choices:
        if not 0 <= number < len(field.choices):
            raise ValueError(f"{number} is not the number of one of {', '.join(field.choices)}")
        return field.choices[number]
    return bool(number) if field.kind is bool else number - (1 << 64) if number >= 1 << 63 else number


class Decoder:
    """Decodes untrusted messages, ignoring unknown fields. Raises ValueError or IndexError."""

    _field_count = 0

    def _count(self, depth: int) -> None:
        self._field_count += 1
        if self._field_count > _FIELD_COUNT_MAX or depth > _DEPTH_MAX:
            raise ValueError(f"it has more than {_FIELD_COUNT_MAX} fields or {_DEPTH_MAX} levels")

    def protobuf(self, shape: type, data: bytes, depth: int = 0) -> Any:
        """Return the message in some bytes."""
        message, fields, strings, offset, end = shape(), _fields(shape), _byte_strings(shape), 0, len(data)
        while offset < end:
            self._count(depth)
            if name := strings.get(data[offset]):  # keys and values, which are most fields
                size_bytes, start = _read_varint(data, offset + 1)
                if (offset := start + size_bytes) > end:
                    raise ValueError(f"{name} is cut off")
                setattr(message, name, data[start:offset])
                continue
            tag, offset = _read_varint(data, offset)
            wire, field = tag & 7, fields.get(tag >> 3)
            if field is None and wire in (_FIXED_64, _FIXED_32):
                offset += 8 if wire == _FIXED_64 else 4
                if offset > len(data):
                    raise ValueError(f"field {tag >> 3} is cut off")
                continue
            number, offset = _read_varint(data, offset)
            if wire == _BYTES:
                offset += number
            if wire not in (_VARINT, _BYTES) or offset > len(data):
                raise ValueError(f"field {tag >> 3} is damaged")
            if field is not None:
                items = self._items(field, data[offset - number : offset] if wire == _BYTES else number, depth)
                if field.is_list:
                    getattr(message, field.name).extend(items)
                else:
                    setattr(message, field.name, items[0])
        return message

    def _items(self, field: _Field, raw: bytes | int, depth: int) -> list[Any]:
        kind = field.kind
        if isinstance(raw, int):
            if kind in _NUMERIC:
                return [_number(field, raw)]
        elif kind in (bytes, str):
            return [raw if kind is bytes else raw.decode()]
        elif kind not in _NUMERIC:
            return [self.protobuf(kind, raw, depth + 1)]
        elif field.is_list:  # packed; the only such list is a set of filters, with one byte each
            return [_number(field, byte) for byte in dict.fromkeys(raw)]
        raise ValueError(f"{field.name} has the wrong type")

    def json(self, shape: type, content: object, depth: int = 0) -> Any:
        """Return the message in a parsed JSON value."""
        self._count(depth)
        if not isinstance(content, dict):
            raise ValueError(f"expected an object, got {type(content).__name__}")  # noqa: TRY004
        message = shape()
        for spelling, field in _spellings(shape).items():
            if (value := content.get(spelling)) is not None:
                if field.is_list != isinstance(value, list):
                    raise ValueError(f"{field.name} has the wrong type")
                items = [self._value(field, item, depth) for item in (value if field.is_list else (value,))]
                setattr(message, field.name, items if field.is_list else items[0])
        return message

    def _value(self, field: _Field, value: object, depth: int) -> Any:
        self._count(depth)
        kind = field.kind
        if (kind in (bool, str) and isinstance(value, kind)) or value in field.choices:
            return value
        if kind is bytes and isinstance(value, str):
            try:
                return b64decode(value + "=" * (-len(value) % 4), b"-_", validate=True)
            except ValueError as cause:
                raise ValueError(f"{field.name} is not Base64") from cause
        if kind is int and isinstance(value, int | str):
            try:
                number = int(value)
            except ValueError as cause:
                raise ValueError(f"{field.name} must be {' or '.join(field.choices) or 'a whole number'}") from cause
            if -(1 << 63) <= number < 1 << 64:
                return _number(field, number)
        if issubclass(kind, m.Message):
            return self.json(kind, value, depth + 1)
        raise ValueError(f"{field.name} has the wrong type or is out of range")
