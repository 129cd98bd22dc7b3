"""The libraries `cmsgpack`, `struct` and `bit`. Source: their manuals, and the replies of Redis 7.0."""

import math
import re
import struct
from collections.abc import Callable, Iterator
from functools import partial
from io import BytesIO
from typing import Any, Final

from quorate.node.store.lua.exact.standard import ExactLibrary, c_string, to_int, to_long, to_unsigned
from quorate.node.store.lua.libraries import BIT, MSGPACK_FORMATS, msgpack_header, to_msgpack
from quorate.node.store.lua.translated.runtime import DEPTH_MAX, Values
from quorate.node.store.lua.translated.values import Table

_PACKED_DEPTH_MAX: Final = 16
_VALUE_COUNT_MAX: Final = 7_990
_FIELD: Final = re.compile(r"(.)((?<=[iIc!])[0-9]{1,9})?", re.DOTALL)
_FIELD_BYTES: Final = dict(zip("bBhHiIlLTfdxcs", (1, 1, 2, 2, 4, 4, 8, 8, 8, 4, 8, 1, 1, 0), strict=True))
# The bits of NaN depend on the processor; this is 0/0 on x86.
_NAN: Final = math.copysign(math.nan, -1)


def _float_bytes(letter: str, number: float) -> bytes:
    try:
        return struct.pack(">" + letter, _NAN if math.isnan(number) else number)
    except OverflowError:
        return struct.pack(">" + letter, math.copysign(math.inf, number))


class MessagePack(ExactLibrary):
    """The library `cmsgpack`."""

    def _lua_pack(self, *values: Any) -> Values:
        if not values:
            self.refuse(0, "pack", "MessagePack pack needs input.")
        pieces: list[bytes] = []
        for value in values:
            self._pack(value, 0, pieces)
        return (self.runtime.join(pieces),)

    def _pack(self, value: Any, depth: int, pieces: list[bytes]) -> None:
        self.runtime.allocate(size_bytes := 64 + (len(value) if type(value) is bytes else 0))
        self.runtime.charge(24 + size_bytes // 8)
        if type(value) is Table and depth < _PACKED_DEPTH_MAX:
            pairs = list(self.runtime.pairs(value))
            is_array = all(type(key) is float and 0 < key <= len(pairs) and key.is_integer() for key, _ in pairs)
            pieces.append(msgpack_header(len(pairs), *((0x90, 0xDC) if is_array else (0x80, 0xDE))))
            for pair in sorted(pairs) if is_array else pairs:
                for part in pair[is_array:]:
                    self._pack(part, depth + 1, pieces)
        elif type(value) is not float:
            pieces.append(to_msgpack(value if type(value) in (bytes, bool) else None))
        elif value.is_integer() and -(2.0**63) <= value < 2.0**63:
            pieces.append(to_msgpack(int(value)))
        else:
            is_short = struct.unpack(">f", short := _float_bytes("f", value))[0] == value
            pieces.append(b"\xca" + short if is_short else b"\xcb" + _float_bytes("d", value))

    def _read(self, data: BytesIO, size_bytes: int) -> bytes:
        piece = data.read(size_bytes)
        self.runtime.allocate(len(piece))
        self.runtime.charge(16 + len(piece) // 8)
        return piece if len(piece) == size_bytes else self.runtime.fail("Missing bytes in input.")

    def _unpack(self, data: BytesIO, depth: int) -> Any:
        runtime, (tag,) = self.runtime, self._read(data, 1)
        if tag < 0x80 or tag >= 0xE0:
            return float(tag if tag < 0x80 else tag - 256)
        if tag in (0xC0, 0xC2, 0xC3):
            return None if tag == 0xC0 else tag == 0xC3
        if tag < 0xC0:
            number = tag % (16 if tag < 0xA0 else 32)
        elif tag >= 0xCA and (layout := MSGPACK_FORMATS.get(0xD3 if tag == 0xCF else tag)):  # 64 bits get a sign
            (number,) = layout.unpack(self._read(data, layout.size))
        else:
            runtime.fail("Bad data format in input.")
        if 0xA0 <= tag < 0xDC:
            return float(number) if 0xCA <= tag <= 0xD3 else self._read(data, number)
        if depth + runtime.depth > DEPTH_MAX:
            runtime.overflow()
        table = runtime.construct([])
        for at in range(number):
            key = self._unpack(data, depth + 1) if tag < 0x90 or tag >= 0xDE else at + 1.0
            runtime.raw_set(table, key, self._unpack(data, depth + 1))
        return table

    def _lua_unpack(self, packed: Any = None, *_: Any) -> Values:
        return self._lua_unpack_limit(self.text(packed, 1, "unpack"), 0.0)

    def _lua_unpack_one(self, packed: Any = None, offset: Any = None, *_: Any) -> Values:
        return self._lua_unpack_limit(packed, 1.0, offset)

    def _lua_unpack_limit(self, packed: Any = None, limit: Any = None, offset: Any = None, *_: Any) -> Values:
        limit, offset = self.integer(limit, 2, "unpack_limit"), self.integer(offset, 3, "unpack_limit", 0)
        packed, is_all = self.text(packed, 1, "unpack_limit"), limit == offset == 0
        if min(limit, offset) < 0:
            self.runtime.fail(f"Invalid request to unpack with offset of {offset} and limit of {len(packed)}.")
        if offset > len(packed):
            self.runtime.fail(f"Start offset {offset} greater than input length {len(packed)}.")
        data, values = BytesIO(packed), list[Any]()
        data.seek(offset)
        while data.tell() < len(packed) and (is_all or len(values) < limit):
            if len(values) == _VALUE_COUNT_MAX:
                self.runtime.fail("too many results to unpack")
            values.append(self._unpack(data, 0))
        return tuple(values) if is_all else (float(data.tell() if data.tell() < len(packed) else -1), *values)


class Structs(ExactLibrary):
    """The library `struct`."""

    def _fields(self, layout: Any, name: str) -> Iterator[tuple[str, int, int, int]]:
        """Yield letter, size, byte order (1: big endian, -1: little endian) and alignment of each field."""
        order, alignment, layout = -1, 1, self.text(layout, 1, name)
        self.runtime.charge(16 + len(layout) // 8)
        for field in _FIELD.finditer(c_string(layout).decode("latin-1")):
            self.runtime.charge(64)
            letter, digits = field.groups()
            if letter in "<>":
                order = 1 if letter == ">" else -1
            elif letter == "!":
                if (alignment := int(digits or 8)).bit_count() != 1:
                    self.runtime.fail(f"alignment {alignment} is not a power of 2")
            elif letter in _FIELD_BYTES:
                if (size := int(digits or _FIELD_BYTES[letter])) > 32 and letter != "c":
                    self.runtime.fail(f"integral size {size} is larger than limit of 32")
                yield letter, size, order, 1 if letter == "c" else min(size or 1, alignment)
            elif letter != " ":
                self.refuse(1, name, f"invalid format option '{letter}'")

    def _lua_size(self, layout: Any = None, *_: Any) -> Values:
        total = 0
        for letter, size, _order, alignment in self._fields(layout, "size"):
            if letter in "cs" and not size:
                self.refuse(1, "size", "options 'c0' - 's' have undefined sizes")
            total += _padding(total, alignment) + size
        return (float(total),)

    def _lua_pack(self, layout: Any = None, *values: Any) -> Values:
        packed, given = bytearray(), enumerate((*values, None), 2)
        for letter, size, order, alignment in self._fields(layout, "pack"):
            packed += bytes(_padding(len(packed), alignment))
            position, value = (0, 0.0) if letter == "x" else next(given)
            if letter in "cs":
                if len(text := self.text(value, position, "pack")) < size:
                    self.refuse(position + 1, "pack", "string too short")
                self.runtime.allocate(2 * (size or len(text)))
                self.runtime.charge((size or len(text)) // 8)
                packed += text[: size or None] + b"\0" * (letter == "s")
            elif letter in "fd":
                packed += _float_bytes(letter, self.number(value, position, "pack"))[::order]
            else:
                packed += (to_unsigned(self.number(value, position, "pack")) % 256**size).to_bytes(size)[::order]
        return (bytes(packed),)

    def _lua_unpack(self, layout: Any = None, packed: Any = None, start: Any = None, *_: Any) -> Values:
        runtime, packed, values = self.runtime, self.text(packed, 2, "unpack"), list[Any]()
        if (at := 0 if start is None else to_long(self.number(start, 3, "unpack")) % (1 << 64) - 1) < 0:
            self.refuse(3, "unpack", "offset must be 1 or greater")
        if at > len(packed) and c_string(self.text(layout, 1, "unpack")[:1]):
            self.refuse(2, "unpack", "data string too short")
        for letter, size, order, alignment in self._fields(layout, "unpack"):
            at += _padding(at, alignment)
            end = at + size
            if letter == "s":
                runtime.charge(len(packed) // 256)
                end = packed.find(0, at) + 1 or runtime.fail("unfinished string in data")
            elif letter == "c" and not size:
                if not values or (length := runtime.to_number(values.pop())) is None:
                    runtime.fail("format 'c0' needs a previous size")
                end += to_unsigned(length)
            if end > len(packed):
                self.refuse(2, "unpack", "data string too short")
            piece, at = runtime.join([packed[at:end]]), end
            if letter in "cs":
                values.append(piece[:-1] if letter == "s" else piece)
            elif letter in "fd":
                values += struct.unpack(">" + letter, piece[::order])
            elif letter != "x":
                values.append(float(int.from_bytes(piece[::order][-8:], signed=letter.islower())))
        return *values, float((at + 1 + (1 << 63)) % (1 << 64) - (1 << 63))


def _padding(position: int, alignment: int) -> int:
    return (alignment - (position & (alignment - 1))) & (alignment - 1)


class Bits(ExactLibrary):
    """The library `bit`."""

    def functions(self) -> dict[bytes, Callable[..., Values]]:
        """Return the functions by name."""
        return {name.encode(): partial(self._apply, name) for name in BIT}

    def _apply(self, name: str, *values: Any) -> Values:
        count = 1 if name in ("tobit", "bnot", "bswap") else 2
        if name in ("band", "bor", "bxor") or (name == "tohex" and len(values) < 2):
            count = max(len(values), 1)
        self.runtime.charge(24 + 16 * count)
        # Adding this number rounds, and leaves the result in the last bits.
        numbers = [self.number(one, at, name) + 1.5 * 2.0**52 for at, one in enumerate((*values, None)[:count], 1)]
        result = BIT[name](*[int.from_bytes(_float_bytes("d", number)[4:]) for number in numbers])
        return (result if isinstance(result, bytes) else float(to_int(result)),)
