"""Strings: GET, SET and commands for parts of strings."""

from typing import Final

from quorate.base.common.limits import BYTES_PER_ELEMENT, LARGE_BYTES, OLD_VALUE_BYTES_MAX
from quorate.base.common.numbers import arity_error, integer, syntax_error
from quorate.base.common.reply import OK, CommandError, Reply
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ALL, ONE, PAIRS, check_key, check_size, due_ms
from quorate.node.store.state.space import Space, WrongTypeError
from quorate.node.store.state.undo import load_before_replacing

command = family("string", Where.ORDERED)

_SPANS: Final = (b"EX", b"PX", b"EXAT", b"PXAT")


def check_put(space: Space, key: bytes, value: bytes) -> None:
    """Raise CommandError if a key or value is too long. For commands that write several keys."""
    check_key(space, key)
    check_size(space, len(value))


@command("GET key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _get(space: Space, args: list[bytes]) -> Reply:
    entry = space.find(args[1])  # one call less than `find_as`, for the most frequent command
    if entry is None:
        return None
    value = entry.value
    if type(value) is not bytes:
        raise WrongTypeError
    if len(value) > LARGE_BYTES:
        space.store.spend(len(value) // BYTES_PER_ELEMENT)
    return value


@command(
    "SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]",
    -3,
    "write denyoom",
    ONE,
    works_in=Where.ANYWHERE,
)
def _set(space: Space, args: list[bytes]) -> Reply:
    size_bytes = len(value := args[2])
    if size_bytes > space.store.limits.value_bytes_max or size_bytes > OLD_VALUE_BYTES_MAX:
        check_size(space, size_bytes)
    if len(args) == 3:
        space.put(args[1], value)
        return OK
    return _set_with_options(space, args)


def _set_with_options(space: Space, args: list[bytes]) -> Reply:
    only, is_get, is_keep, span = b"", False, False, None
    position = 3
    while position < len(args):
        word = args[position].upper()
        position += 1
        if word in (b"NX", b"XX") and only in (b"", word):
            only = word
        elif word == b"GET":
            is_get = True
        elif word == b"KEEPTTL" and span is None:
            is_keep = True
        elif word in _SPANS and span is None and not is_keep and position < len(args):
            span = (word, args[position])
            position += 1
        else:
            raise syntax_error()
    expires_ms = None if is_keep else 0
    if span is not None:
        expires_ms = due_ms(space, *span, "set")
    typed = space.find_as(args[1], bytes) if is_get else None
    old = None if typed is None else typed.value
    if only and (space.find(args[1]) is None) == (only == b"XX"):
        return old
    space.put(args[1], args[2], expires_ms)
    return old if is_get else OK


@command("SETNX key value", 3, "write denyoom fast", ONE)
def _setnx(space: Space, args: list[bytes]) -> Reply:
    check_size(space, len(args[2]))
    if space.find(args[1]) is not None:
        return 0
    space.put(args[1], args[2])
    return 1


@command("SETEX key seconds value", 4, "write denyoom", ONE, word=b"EX")
@command("PSETEX key milliseconds value", 4, "write denyoom", ONE, word=b"PX")
def _setex(space: Space, args: list[bytes], *, word: bytes) -> Reply:
    check_size(space, len(args[3]))
    space.put(args[1], args[3], due_ms(space, word, args[2], args[0].decode("ascii").lower()))
    return OK


@command("GETSET key value", 3, "write denyoom fast", ONE)
def _getset(space: Space, args: list[bytes]) -> Reply:
    check_size(space, len(args[2]))
    entry = space.find_as(args[1], bytes)
    space.put(args[1], args[2])
    return None if entry is None else entry.value


@command("GETDEL key", 2, "write fast", ONE)
def _getdel(space: Space, args: list[bytes]) -> Reply:
    entry = space.find_as(args[1], bytes)
    if entry is None:
        return None
    space.remove(args[1])
    return entry.value


@command("GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]", -2, "write fast", ONE)
def _getex(space: Space, args: list[bytes]) -> Reply:
    is_persist = len(args) == 3 and args[2].upper() == b"PERSIST"
    is_span = len(args) == 4 and args[2].upper() in _SPANS
    if not is_persist and not is_span and len(args) != 2:
        raise syntax_error()
    entry = space.find_as(args[1], bytes)
    if entry is None:
        return None
    expires_ms = entry.expires_ms
    if is_persist:
        expires_ms = 0
    elif is_span:
        expires_ms = due_ms(space, args[2].upper(), args[3], "getex")
    if expires_ms != entry.expires_ms:
        space.put(args[1], entry.value, expires_ms)
    return entry.value


@command("MGET key …: returns null for keys of other types", -2, "readonly fast", ALL, works_in=Where.ANYWHERE)
def _mget(space: Space, args: list[bytes]) -> Reply:
    found = map(space.find, args[1:])
    values = [entry.value if entry is not None and isinstance(entry.value, bytes) else None for entry in found]
    space.store.spend(sum(map(len, filter(None, values))) // BYTES_PER_ELEMENT)
    return list(values)


@command("MSET key value …", -3, "write denyoom", PAIRS, works_in=Where.ANYWHERE)
@command("MSETNX key value …: sets all keys, or none if one exists", -3, "write denyoom", PAIRS, must_be_new=True)
def _mset(space: Space, args: list[bytes], *, must_be_new: bool = False) -> Reply:
    if len(args) % 2 == 0:
        raise arity_error(args)
    for key, value in zip(args[1::2], args[2::2], strict=True):
        check_put(space, key, value)
    absent = load_before_replacing(space, args[1::2])
    if must_be_new and any(key not in absent and space.find(key) is not None for key in args[1::2]):
        return 0
    for key, value in zip(args[1::2], args[2::2], strict=True):
        if key in absent:
            space.note_absent(key)
        space.put(key, value)
    return 1 if must_be_new else OK


@command("APPEND key value", 3, "write denyoom fast", ONE)
def _append(space: Space, args: list[bytes]) -> Reply:
    old = space.value(args[1], bytes)
    check_size(space, len(old) + len(args[2]))
    value = old + args[2]
    space.put(args[1], value, None)
    return len(value)


@command("STRLEN key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _strlen(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], bytes))


@command("GETRANGE key start end", 4, "readonly", ONE, works_in=Where.ANYWHERE)
@command("SUBSTR key start end: the old name of GETRANGE", 4, "readonly", ONE, works_in=Where.ANYWHERE)
def _getrange(space: Space, args: list[bytes]) -> Reply:
    start, end = integer(args[2]), integer(args[3])
    value = space.value(args[1], bytes)
    if start < 0 and end < 0 and start > end:
        return b""
    length = len(value)
    space.store.spend(length // BYTES_PER_ELEMENT)
    start = max(start + length, 0) if start < 0 else start
    # Unlike in LRANGE, an end before the first byte is treated as the first byte.
    end = max(end + length, 0) if end < 0 else end
    if not space.store.is_querying:  # every replica holds the replies of a whole entry
        space.store.spend_created(min(end + 1, length) - start)
    return value[start : end + 1]


@command("SETRANGE key offset value", 4, "write denyoom", ONE)
def _setrange(space: Space, args: list[bytes]) -> Reply:
    offset = integer(args[2])
    if offset < 0:
        raise CommandError("ERR", "offset is out of range")
    old = space.value(args[1], bytes)
    part = args[3]
    if not part:
        return len(old)
    check_size(space, max(offset + len(part), len(old)))
    space.store.spend_created(offset - len(old))
    value = old[:offset].ljust(offset, b"\0") + part + old[offset + len(part) :]
    space.put(args[1], value, None)
    return len(value)
