"""BLPOP, BRPOP, BLMOVE, BRPOPLPUSH, BLMPOP, BZPOPMIN, BZPOPMAX, BZMPOP: see `quorate.node.doors.resp.blocking`."""

from collections.abc import Callable
from functools import partial
from math import isfinite
from typing import Any, Final, TypeAlias, cast

from quorate.kernel import Duration, seconds
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, InMulti, NoReply, door_command
from quorate.node.doors.resp.waiters import Waiter, as_is
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import NIL_ARRAY, Reply, ReplyError, format_double

_SYNTAX: Final = ReplyError("ERR", "syntax error")
_SIDES: Final = (b"LEFT", b"RIGHT")
Reshape: TypeAlias = Callable[[Reply], DoorReply]
_declare = partial(door_command, flags="write blocking noscript", barrier=True, in_multi=InMulti.REFUSE)


def _timeout(text: bytes) -> Duration | ReplyError:
    try:
        value = float(text)
    except ValueError:
        return ReplyError("ERR", "timeout is not a float or out of range")
    if not isfinite(value) or value > 1e9:
        return ReplyError("ERR", "timeout is out of range")
    if value < 0:
        return ReplyError("ERR", "timeout is negative")
    return Duration(0) if value == 0 else max(Duration(1), seconds(value))


def _wait(connection: Connection, waiter: Waiter, timeout_text: bytes) -> DoorReply | NoReply:
    timeout = _timeout(timeout_text)
    if isinstance(timeout, ReplyError):
        return timeout
    if connection.server.is_paused(is_write=True):
        return NOT_YET
    connection.server.blocking.begin(waiter, timeout)
    return NO_REPLY


def _first(reply: Reply) -> DoorReply:
    """Return [key, element] of LMPOP's [key, [element]], [key, member, score] of ZMPOP's [key, [[member, score]]]."""
    key, elements = cast("list[Reply]", reply)
    first = cast("list[bytes | list[bytes]]", elements)[0]
    return [cast("bytes", key), *(first if isinstance(first, list) else [first])]


def _pop(
    connection: Connection,
    timeout_text: bytes,
    keys: list[bytes],
    name: bytes,
    options: list[bytes],
    reshape: Reshape = as_is,
) -> DoorReply | NoReply:
    """Block a client on LMPOP or ZMPOP with these keys and the options that follow them."""

    def take(keys: list[bytes]) -> list[bytes]:
        return [name, b"%d" % len(keys), *keys, *options]

    def undo(reply: Any) -> list[bytes]:
        key, taken = reply
        if name == b"LMPOP":
            return [b"LPUSH" if options[0].upper() == b"LEFT" else b"RPUSH", key, *reversed(taken)]
        return [b"ZADD", key, b"NX", *(part for member, score in taken for part in (format_double(score), member))]

    count = b"LLEN" if name == b"LMPOP" else b"ZCARD"
    return _wait(connection, Waiter(connection, keys, count, take, reshape, NIL_ARRAY, undo=undo), timeout_text)


_pop_one = partial(_declare, arity=-3, keys=(1, -2, 1))


@_pop_one(
    "BLPOP", summary="Takes the first element of the first non-empty list; waits if all are empty.", pop=b"LMPOP LEFT"
)
@_pop_one(
    "BRPOP", summary="Takes the last element of the first non-empty list; waits if all are empty.", pop=b"LMPOP RIGHT"
)
@_pop_one(
    "BZPOPMIN",
    summary="Takes the member with the lowest score of the first non-empty sorted set; waits if all are empty.",
    pop=b"ZMPOP MIN",
)
@_pop_one(
    "BZPOPMAX",
    summary="Takes the member with the highest score of the first non-empty sorted set; waits if all are empty.",
    pop=b"ZMPOP MAX",
)
def _blpop(connection: Connection, args: list[bytes], *, pop: bytes) -> DoorReply | NoReply:
    name, end = pop.split()
    return _pop(connection, args[-1], args[1:-1], name, [end], _first)


def _move(connection: Connection, timeout_text: bytes, call: list[bytes]) -> DoorReply | NoReply:
    source, target = call[1:3]
    waiter = Waiter(connection, [source], b"LLEN", lambda _: list(call), as_is, NIL_ARRAY, target)
    return _wait(connection, waiter, timeout_text)


@_declare("BLMOVE", 6, "Moves an element from one list to another; waits if the first is empty.", keys=(1, 2, 1))
def _blmove(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if args[3].upper() not in _SIDES or args[4].upper() not in _SIDES:
        return _SYNTAX
    return _move(connection, args[5], [b"LMOVE", *args[1:5]])


@_declare(
    "BRPOPLPUSH",
    4,
    "Moves the last element of a list to the head of another; waits if the first is empty.",
    keys=(1, 2, 1),
)
def _brpoplpush(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return _move(connection, args[3], [b"RPOPLPUSH", *args[1:3]])


def _is_count(text: bytes) -> bool:
    return text.isdigit() and len(text) <= 19 and 0 < int(text) < 1 << 63


_pop_many = partial(_declare, flags="write blocking noscript movablekeys", count_at=2)


@_pop_many(
    "BLMPOP", -5, "Takes elements of the first non-empty list; waits if all are empty.", pop=b"LMPOP", ends=_SIDES
)
@_pop_many(
    "BZMPOP",
    -5,
    "Takes members of the first non-empty sorted set; waits if all are empty.",
    pop=b"ZMPOP",
    ends=(b"MIN", b"MAX"),
)
def _blmpop(connection: Connection, args: list[bytes], *, pop: bytes, ends: tuple[bytes, ...]) -> DoorReply | NoReply:
    """Check all arguments immediately, because the command may run much later."""
    if not _is_count(args[2]):
        return ReplyError("ERR", "numkeys should be greater than 0")
    keys_end = 3 + int(args[2])
    match [word.upper() for word in args[keys_end:]]:
        case [end] if end in ends:
            pass
        case [end, b"COUNT", count] if end in ends:
            if not _is_count(count):
                return ReplyError("ERR", "count should be greater than 0")
        case _:
            return _SYNTAX
    return _pop(connection, args[1], args[3:keys_end], pop, args[keys_end:])
