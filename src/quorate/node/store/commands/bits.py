"""Bit operations on strings: SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP, BITFIELD."""

from collections.abc import Iterator
from functools import reduce
from typing import NamedTuple

from quorate.base.common.limits import BYTES_PER_ELEMENT
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, check_key, check_size
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import limited_loads

command = family("bitmap", Where.ORDERED)


def _offset(text: bytes) -> int:
    offset = integer(text, "bit offset is not an integer or out of range")
    if not 0 <= offset < 1 << 32:
        raise CommandError("ERR", "bit offset is not an integer or out of range")
    return offset


@command("SETBIT key offset bit: returns the old bit", 4, "write denyoom", ONE)
def _setbit(space: Space, args: list[bytes]) -> Reply:
    offset = _offset(args[2])
    if args[3] not in (b"0", b"1"):
        raise CommandError("ERR", "bit is not an integer or out of range")
    check_size(space, offset // 8 + 1)
    before = space.value(args[1], bytes)
    space.store.spend(len(before) // BYTES_PER_ELEMENT)
    space.store.spend_created(offset // 8 - len(before))
    data = bytearray(before)
    data.extend(bytes(max(0, offset // 8 + 1 - len(data))))
    mask = 0x80 >> offset % 8
    old = int(bool(data[offset // 8] & mask))
    data[offset // 8] = data[offset // 8] | mask if args[3] == b"1" else data[offset // 8] & ~mask
    if data != before:  # WATCH must not notice a call that changes nothing
        space.put(args[1], bytes(data), None)
    return old


@command("GETBIT key offset", 3, "readonly fast", ONE)
def _getbit(space: Space, args: list[bytes]) -> Reply:
    offset = _offset(args[2])
    value = space.value(args[1], bytes)
    return value[offset // 8] >> (7 - offset % 8) & 1 if offset // 8 < len(value) else 0


def _select(data: bytes, start: int, end: int, *, is_bit: bool) -> tuple[int, int, int]:
    """Return the bits from start to end as a number, the position of the first one, and their count."""
    length = len(data) * (8 if is_bit else 1)
    first = max(start + length, 0) if start < 0 else start
    last = min(max(end + length, 0) if end < 0 else end, length - 1)
    if not is_bit:
        first, last = first * 8, last * 8 + 7
    count = max(last - first + 1, 0)
    number = int.from_bytes(data[first // 8 : last // 8 + 1], "big") >> (7 - last % 8)
    return number & ((1 << count) - 1), first, count


def _unit(text: bytes) -> bool:
    """Parse BIT or BYTE; return whether it is BIT."""
    word = text.upper()
    if word not in (b"BIT", b"BYTE"):
        raise syntax_error()
    return word == b"BIT"


@command("BITCOUNT key [start end [BYTE | BIT]]", -2, "readonly", ONE)
def _bitcount(space: Space, args: list[bytes]) -> Reply:
    entry = space.find_as(args[1], bytes)
    if entry is None:
        return 0
    if len(args) not in (2, 4, 5):
        raise syntax_error()
    space.store.spend(8 * len(entry.value) // BYTES_PER_ELEMENT)
    if len(args) == 2:
        return int.from_bytes(entry.value, "big").bit_count()
    start, end = integer(args[2]), integer(args[3])
    if start < 0 and end < 0 and start > end:
        return 0
    number, _, _ = _select(entry.value, start, end, is_bit=len(args) == 5 and _unit(args[4]))
    return number.bit_count()


@command(
    "BITPOS key bit [start [end [BYTE | BIT]]]: returns the position of the first such bit, or -1", -3, "readonly", ONE
)
def _bitpos(space: Space, args: list[bytes]) -> Reply:
    wanted = integer(args[2])
    if wanted not in (0, 1):
        raise CommandError("ERR", "The bit argument must be 1 or 0.")
    if len(args) > 6:
        raise syntax_error()
    start = integer(args[3]) if len(args) > 3 else 0
    end = integer(args[4]) if len(args) > 4 else -1
    is_bit = len(args) == 6 and _unit(args[5])
    entry = space.find_as(args[1], bytes)
    if entry is None:
        return -1 if wanted else 0
    space.store.spend(8 * len(entry.value) // BYTES_PER_ELEMENT)
    number, first, count = _select(entry.value, start, end, is_bit=is_bit)
    if not wanted:
        number ^= (1 << count) - 1
    if number:
        return first + count - number.bit_length()
    # A string of ones counts as followed by zeros, unless the caller specified an end.
    return len(entry.value) * 8 if count and not wanted and len(args) < 5 else -1


@command(
    "BITOP AND | OR | XOR | NOT destination key …: returns the length of the result", -4, "write denyoom", (2, -1, 1)
)
def _bitop(space: Space, args: list[bytes]) -> Reply:
    word = args[1].upper()
    if word not in (b"AND", b"OR", b"XOR", b"NOT"):
        raise syntax_error()
    if word == b"NOT" and len(args) != 4:
        raise CommandError("ERR", "BITOP NOT must be called with a single source key.")
    with limited_loads(space.store):
        values = [space.value(key, bytes) for key in args[3:]]
    width = max(len(value) for value in values)
    space.store.spend(8 * width * len(values) // BYTES_PER_ELEMENT)
    check_key(space, args[2])
    space.store.spend_created(width)
    numbers = [int.from_bytes(value.ljust(width, b"\0"), "big") for value in values]
    match word:
        case b"AND":
            number = reduce(lambda left, right: left & right, numbers)
        case b"OR":
            number = reduce(lambda left, right: left | right, numbers)
        case b"XOR":
            number = reduce(lambda left, right: left ^ right, numbers)
        case _:
            number = numbers[0] ^ ((1 << 8 * width) - 1)
    if width:
        space.put(args[2], number.to_bytes(width, "big"))
    else:
        space.delete(args[2])
    return width


class _Field(NamedTuple):
    """One operation of BITFIELD. Offset and width count bits."""

    verb: bytes
    offset: int
    width: int
    lowest: int
    operand: int
    overflow: bytes

    def apply(self, data: bytearray) -> int | None:
        first, stop, shift = self.offset // 8, (self.offset + self.width + 7) // 8, -(self.offset + self.width) % 8
        word, span = int.from_bytes(data[first:stop].ljust(stop - first, b"\0")), 1 << self.width
        old = ((word >> shift) - self.lowest) % span + self.lowest
        if self.verb == b"GET":
            return old
        new = old + self.operand if self.verb == b"INCRBY" else self.operand
        if self.verb == b"SET" and self.lowest == 0:
            new %= 1 << 64  # Redis reads the value as unsigned
        nearest = min(max(new, self.lowest), self.lowest + span - 1)
        if new != nearest and self.overflow == b"FAIL":
            return None
        new = nearest if self.overflow == b"SAT" else (new - self.lowest) % span + self.lowest
        data[first:stop] = (word ^ (old ^ new) % span << shift).to_bytes(stop - first)
        return old if self.verb == b"SET" else new


def _fields(args: list[bytes]) -> Iterator[_Field]:
    at, overflow = 2, b"WRAP"
    while at < len(args):
        verb = args[at].upper()
        count = {b"OVERFLOW": 1, b"GET": 2, b"SET": 3, b"INCRBY": 3}.get(verb)
        if count is None or at + count >= len(args):
            raise syntax_error()
        kind, *numbers = args[at + 1 : at + 1 + count]
        at += 1 + count
        if verb == b"OVERFLOW":
            if (overflow := kind.upper()) not in (b"WRAP", b"SAT", b"FAIL"):
                raise CommandError("ERR", "Invalid OVERFLOW type specified")
            continue
        width = int(kind[1:]) if kind[1:].isdigit() and len(kind) <= 3 else 0
        if not 0 < width <= {b"i": 64, b"u": 63}.get(kind[:1], 0):
            advice = "Use something like i16 u8. Note that u64 is not supported but i64 is."
            raise CommandError("ERR", f"Invalid bitfield type. {advice}")
        offset = _offset(numbers[0][1:]) * width if numbers[0][:1] == b"#" else _offset(numbers[0])
        lowest = -(1 << width - 1) if kind[:1] == b"i" else 0
        yield _Field(verb, offset, width, lowest, 0 if verb == b"GET" else integer(numbers[1]), overflow)


@command("BITFIELD key [GET | SET | INCRBY type offset [n] | OVERFLOW WRAP | SAT | FAIL] …", -2, "write denyoom", ONE)
@command("BITFIELD_RO key [GET type offset] …", -2, "readonly fast", ONE)
def _bitfield(space: Space, args: list[bytes]) -> Reply:
    fields = list(_fields(args))
    size_bytes = max(((field.offset + field.width + 7) // 8 for field in fields if field.verb != b"GET"), default=0)
    if size_bytes and args[0] == b"BITFIELD_RO":
        raise CommandError("ERR", "BITFIELD_RO only supports the GET subcommand")
    check_size(space, size_bytes)
    before = space.value(args[1], bytes)
    space.store.spend(len(args) + max(len(before), size_bytes) // BYTES_PER_ELEMENT)
    space.store.spend_created(size_bytes - len(before))
    data = bytearray(before.ljust(size_bytes, b"\0"))
    replies: list[Reply] = [field.apply(data) for field in fields]
    if data != before:
        space.put(args[1], bytes(data), None)
    return replies
