"""Messages as Protocol Buffers and as JSON.

Source: protobuf.dev, "Encoding" and "ProtoJSON Format". Deviations: unknown values of enumerations are refused, and a
message field that occurs twice is replaced, not merged.
"""

from base64 import b64decode
from functools import cache
from typing import Any, Final

from quorate.store import etcd

m = etcd.messages

# They bound the time that one request needs to be decoded.
_FIELD_COUNT_MAX: Final = 10_000
_DEPTH_MAX: Final = 64
_VARINT, _FIXED_64, _BYTES, _FIXED_32 = 0, 1, 2, 5
_SMALL: Final = [bytes((number,)) for number in range(128)]
_NUMERIC: Final = {"int", "bool", *m.ENUMS}


def _varint(number: int) -> bytes:
    if 0 <= number < 128:
        return _SMALL[number]
    number, data = number % (1 << 64), bytearray()
    while number >= 128:
        data.append(number & 127 | 128)
        number >>= 7
    data.append(number)
    return bytes(data)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    if data[offset] < 128:
        return data[offset], offset + 1
    number = 0
    for place, byte in enumerate(data[offset : offset + 10]):
        number |= (byte & 127) << 7 * place
        if byte < 128:
            return number % (1 << 64), offset + place + 1
    raise ValueError("an integer has no end")


def to_protobuf(message: Any) -> bytes:
    """Encode a message, without the fields that have their default."""
    parts: list[bytes] = []
    for number, (name, kind, is_list, default) in m.FIELDS[type(message)].items():
        if (value := getattr(message, name)) == default:
            continue
        for item in value if is_list else (value,):
            if kind in _NUMERIC:
                parts += _varint(number << 3), _varint(m.ENUMS[kind].index(item) if kind in m.ENUMS else item)
            else:
                data = item if kind == "bytes" else item.encode() if kind == "str" else to_protobuf(item)
                parts += _varint(number << 3 | _BYTES), _varint(len(data)), data
    return b"".join(parts)


def to_json(message: Any) -> dict[str, Any]:
    """Return a message as input for `msgspec.json`, which writes bytes in Base64."""

    def convert(item: Any) -> Any:
        return str(item) if type(item) is int else to_json(item) if type(item) in m.FIELDS else item

    return {
        name: list(map(convert, value)) if is_list else convert(value)
        for name, _kind, is_list, default in m.FIELDS[type(message)].values()
        if (value := getattr(message, name)) != default
    }


@cache
def _spellings(shape: type) -> dict[str, m.Field]:
    """Return the fields of a message by their names in snake case and in camel case."""
    found = {}
    for field in m.FIELDS[shape].values():
        first, *rest = field.name.split("_")
        found[field.name] = found[first + "".join(map(str.title, rest))] = field
    return found


def _number(kind: str, number: int) -> Any:
    if kind in m.ENUMS:
        if not 0 <= number < len(m.ENUMS[kind]):
            raise ValueError(f"{number} is not the number of one of {', '.join(m.ENUMS[kind])}")
        return m.ENUMS[kind][number]
    return bool(number) if kind == "bool" else number - (1 << 64) if number >= 1 << 63 else number


class Decoder:
    """Decodes untrusted messages, ignoring unknown fields. Raises ValueError or IndexError."""

    def __init__(self) -> None:
        self._field_count = 0

    def _count(self, depth: int) -> None:
        self._field_count += 1
        if self._field_count > _FIELD_COUNT_MAX or depth > _DEPTH_MAX:
            raise ValueError(f"it has more than {_FIELD_COUNT_MAX} fields or {_DEPTH_MAX} levels")

    def protobuf(self, shape: type, data: bytes, depth: int = 0) -> Any:
        """Return the message in some bytes."""
        message, fields, offset = shape(), m.FIELDS[shape], 0
        while offset < len(data):
            self._count(depth)
            tag, offset = _read_varint(data, offset)
            wire, field = tag & 7, fields.get(tag >> 3)
            if field is None and wire in (_FIXED_64, _FIXED_32):
                offset += 8 if wire == _FIXED_64 else 4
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

    def _items(self, field: m.Field, raw: bytes | int, depth: int) -> list[Any]:
        kind = field.kind
        if isinstance(raw, int):
            if kind in _NUMERIC:
                return [_number(kind, raw)]
        elif kind in ("bytes", "str"):
            return [raw if kind == "bytes" else raw.decode()]
        elif kind not in _NUMERIC:
            return [self.protobuf(getattr(m, kind), raw, depth + 1)]
        elif field.is_list:  # packed; the only such list is a set of filters, with one byte each
            return [_number(kind, byte) for byte in dict.fromkeys(raw)]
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

    def _value(self, field: m.Field, value: object, depth: int) -> Any:
        self._count(depth)
        match field.kind, value:
            case ("bool", bool()) | ("str", str()):
                return value
            case "bytes", str(text):
                return b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)
            case kind, str() if value in m.ENUMS.get(kind, ()):
                return value
            case kind, int(number) | str(number) if kind in _NUMERIC and -(1 << 63) <= int(number) < 1 << 64:
                return _number(kind, int(number))
            case kind, dict() if kind not in _NUMERIC and kind not in ("bytes", "str"):
                return self.json(getattr(m, kind), value, depth + 1)
        raise ValueError(f"{field.name} has the wrong type or is out of range")
