"""Replies of commands: plain values with a fixed encoding in RESP2 and RESP3.

value            RESP2                      RESP3
bytes            bulk string                bulk string
int              integer                    integer
None             null bulk string (`$-1`)   null (`_`)
NIL_ARRAY        null array (`*-1`)         null (`_`)
bool             integer 0 or 1             boolean
float            bulk string                double
Coordinate       bulk string                double
list             array                      array
dict             flat array                 map
ReplySet         array                      set
Pairs            flat array                 array of two-element arrays
KeyedRows        array of [key, value]      map
SimpleString     simple string              simple string
ReplyError       error                      error
"""

from collections.abc import Sequence
from enum import Enum
from math import isinf
from typing import Any, Final, TypeAlias

import msgspec

from quorate.kernel.errors import from_code


class SimpleString(msgspec.Struct, frozen=True, gc=False):
    """A status such as `OK`; printable, without line breaks."""

    text: str


class ReplyError(msgspec.Struct, frozen=True, gc=False):
    """An error. On the wire: `-code text`."""

    # The first word, which clients use to identify the error: ERR, WRONGTYPE, CONFLICT, SESSION, TOOLARGE …
    code: str
    # A message without line breaks.
    text: str

    def __str__(self) -> str:
        return f"{self.code} {self.text}"


class ReplySet(msgspec.Struct, frozen=True):
    """A set without duplicates, in the order in which it is sent."""

    items: list[bytes]


class Pairs(msgspec.Struct, frozen=True):
    """Pairs such as member and score; flat in RESP2, nested in RESP3."""

    items: list[tuple[bytes, "bytes | float"]]


class KeyedRows(list["Reply"]):
    """Rows of the form [key, value], as XREAD returns them; a map in RESP3."""

    __slots__ = ()


class Coordinate(float):
    """A longitude or latitude, which is printed with up to 17 decimal places."""

    __slots__ = ()


class BigNumber(bytes):
    """The digits of a number from a script; a type of its own in RESP3."""

    __slots__ = ()


class VerbatimText(bytes):
    """A text from a script; in RESP3 it has three letters for its format."""

    kind = b"txt"


class NilArray(Enum):
    """Has one value, `NIL_ARRAY`: null in place of an array (an EXEC whose watch failed)."""

    NIL_ARRAY = 0


class NeedsLog(Enum):
    """Has one value, `NEEDS_LOG`: a read cannot be answered until time advances in the log. Not a reply."""

    NEEDS_LOG = 0


Reply: TypeAlias = (
    bytes
    | int
    | float
    | list["Reply"]
    | dict["Reply", "Reply"]
    | SimpleString
    | ReplyError
    | ReplySet
    | Pairs
    | NilArray
    | None
)

NIL_ARRAY: Final = NilArray.NIL_ARRAY
NEEDS_LOG: Final = NeedsLog.NEEDS_LOG
OK: Final = SimpleString("OK")
PONG: Final = SimpleString("PONG")
QUEUED: Final = SimpleString("QUEUED")


def are_integers(replies: list[Reply]) -> bool:
    """Return whether all replies are integers, without a call for each."""
    return {int}.issuperset(map(type, replies))


def reply_bytes(reply: Reply) -> int:
    """Return the approximate size of a reply, the same on every machine. Complexity: O(elements)."""
    match reply:
        case bytes():
            return len(reply)
        case list():
            return 8 * len(reply) + (8 * len(reply) if are_integers(reply) else sum(map(reply_bytes, reply)))
        case dict():
            return sum(reply_bytes(key) + reply_bytes(value) for key, value in reply.items())
        case ReplySet(items):
            return 8 * len(items) + sum(map(len, items))
        case Pairs(items):
            return sum(len(member) + 16 for member, _ in items)
        case _:
            return 8


def format_double(value: float) -> bytes:
    """Return a float as Redis 7.0 prints scores: up to 17 significant digits, `inf`, `-inf`.

    Example:
        >>> format_double(1.0), format_double(0.1)
        (b'1', b'0.10000000000000001')
    """
    if type(value) is Coordinate:
        return (b"%.17f" % value).rstrip(b"0").rstrip(b".")
    if isinf(value):
        return b"inf" if value > 0 else b"-inf"
    return b"%.17g" % value


class CommandError(Exception):
    """Raised by a handler to refuse a command; its reply goes to the client."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.reply = ReplyError(code, text)


WRONG_TYPE: Final = ReplyError("WRONGTYPE", "Operation against a key holding the wrong kind of value")


def printable(data: bytes) -> str:
    """Return client data for use in an error message: at most 128 bytes, without line breaks."""
    return data[:128].decode("utf-8", "replace").replace("\r", " ").replace("\n", " ")


def unknown_command(args: Sequence[bytes]) -> ReplyError:
    """Return the error for an unknown command; `args` are all arguments including the name."""
    shown = ""
    for arg in args[1:]:
        if len(shown) >= 128:
            break
        shown += f"'{printable(arg)[: 128 - len(shown)]}' "
    return ReplyError("ERR", f"unknown command '{printable(args[0])}', with args beginning with: {shown}")


def wrong_arity(name: bytes) -> ReplyError:
    """Return the error for a wrong number of arguments."""
    return ReplyError("ERR", f"wrong number of arguments for '{printable(name).lower()}' command")


class NeedsLogError(Exception):
    """A read found a key that has expired by the wall clock but not yet by log time."""


def plain(reply: Any) -> Any:
    """Return a reply as a RESP3 client would. Errors of single commands of a transaction are returned as values."""
    match reply:
        case SimpleString(text):
            return text.encode()
        case ReplySet(items):
            return list(items)
        case Pairs(items):
            return [list(pair) for pair in items]
        case Coordinate():
            return float(format_double(reply))
        case NilArray():
            return None
        case KeyedRows():
            return dict(map(plain, reply))
        case list():
            return [plain(item) for item in reply]
        case dict():
            return {plain(key): plain(value) for key, value in reply.items()}
        case ReplyError(code, text):
            return from_code(code, text)
        case _:
            return reply


RESERVED: Final = ReplyError("OVERLOADED", "a long command is in progress; nothing was done, try again")
"""The reply to a write with a session that needs a key of a long command. Its client repeats it."""
