"""The commands of the first release: those of format 1, except where they change the state in another way.

Reading commands matter too, because in a transaction they remove expired keys and consume random streams. Their replies
are kept only for retries, and may be worded as they are today.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from quorate.base.common.numbers import INT_MIN, integer, is_integer, real
from quorate.base.common.reply import CommandError, Reply
from quorate.base.datatypes.values import Hash, List, Set, SortedSet
from quorate.node.store.command import COMMANDS, Handler
from quorate.node.store.commands import sort, sorted_ranges
from quorate.node.store.commands.arguments import check_size, store_collection
from quorate.node.store.commands.long_double import add, extended, printed
from quorate.node.store.commands.transactions import version_of
from quorate.node.store.state.space import Space

_NAMES: Final = b"""
    APPEND BITCOUNT BITOP BITPOS COPY DBSIZE DECR DECRBY DEL EXISTS EXPIRE EXPIREAT EXPIRETIME FLUSHALL FLUSHDB GET
    GETBIT GETDEL GETEX GETRANGE GETSET HDEL HEXISTS HGET HGETALL HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET
    HRANDFIELD HSCAN HSET HSETNX HSTRLEN HVALS INCR INCRBY INCRBYFLOAT KEYS LINDEX LINSERT LLEN LMOVE LMPOP LPOP
    LPOS LPUSH LPUSHX LRANGE LREM LSET LTRIM MGET MOVE MSET MSETNX OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME
    PSETEX PTTL QUORATE.ASK QUORATE.DELETE QUORATE.DO QUORATE.EXEC QUORATE.GET QUORATE.PUT QUORATE.RESOLVE
    QUORATE.SCAN QUORATE.SIBLINGS QUORATE.TICK QUORATE.VERSIONS RANDOMKEY RENAME RENAMENX RPOP RPOPLPUSH RPUSH
    RPUSHX SADD SCAN SCARD SDIFF SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTER SINTERCARD SINTERSTORE SISMEMBER
    SMEMBERS SMISMEMBER SMOVE SORT SORT_RO SPOP SRANDMEMBER SREM SSCAN STRLEN SUBSTR SUNION SUNIONSTORE TOUCH TTL
    TYPE UNLINK ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE ZLEXCOUNT ZMPOP ZMSCORE
    ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM ZREMRANGEBYLEX
    ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
    ZUNIONSTORE
"""
_REAL_BYTES_MAX: Final = 128
_EXTENDED_BYTES_MAX: Final = 256
_PRINTED_DIGIT_COUNT_MAX: Final = 4_300
_DRAW_COUNT_MAX: Final = 1_000_000
_INVALID: Final = b"?"
"""Replaces an argument that only later versions accept, so that today's command refuses it at the same point."""


class AbandonedEntryError(Exception):
    """The first release raised an exception here, and skipped the rest of the entry without a reply."""


def _today(space: Space, args: list[bytes]) -> Reply:
    return COMMANDS[args[0]].handler(space, args)


def _without(args: list[bytes], places: slice, is_invalid: Callable[[bytes], bool]) -> list[bytes]:
    changed = list(args)
    changed[places] = [_INVALID if is_invalid(text) else text for text in args[places]]
    return changed


def _is_long_real(text: bytes) -> bool:
    return len(text) > _REAL_BYTES_MAX


def _setbit(space: Space, args: list[bytes]) -> Reply:
    """It gave the key a new version even if the bit was already set."""
    reply = _today(space, args)
    space.put(args[1], space.value(args[1], bytes), None)
    return reply


def _setrange(space: Space, args: list[bytes]) -> Reply:
    """It checked only the end of the new part against the limit."""
    offset, part = integer(args[2]), args[3]
    if offset < 0 or not part:
        return _today(space, args)
    old = space.value(args[1], bytes)
    check_size(space, offset + len(part))
    value = old[:offset].ljust(offset, b"\0") + part + old[offset + len(part) :]
    space.put(args[1], value, None)
    return len(value)


def _expire(space: Space, args: list[bytes]) -> Reply:
    """It checked for an underflow after adding the time."""
    if is_integer(args[2]) and INT_MIN - space.store.horizon_ms <= int(args[2]) * 1000 < INT_MIN:
        args = [*args[:2], b"%d" % (INT_MIN // 1000 + 1), *args[3:]]
    return _today(space, args)


def _add_float(space: Space, args: list[bytes]) -> Reply:
    """It read shorter numbers, and could not print the longest results."""
    is_field = args[0] == b"HINCRBYFLOAT"
    if is_field:
        delta = extended(args[3] if len(args[3]) <= _EXTENDED_BYTES_MAX else _INVALID)
        old = space.value(args[1], Hash).get(args[2], b"0")
    else:
        entry = space.find_as(args[1], bytes)
        old = b"0" if entry is None else entry.value
        delta = extended(args[2] if len(args[2]) <= _EXTENDED_BYTES_MAX else _INVALID)
    value = printed(add(extended(old if len(old) <= _EXTENDED_BYTES_MAX else _INVALID), delta))
    if len(value.lstrip(b"-")) > _PRINTED_DIGIT_COUNT_MAX:
        raise AbandonedEntryError
    if is_field:
        _today(space, [b"HSET", *args[1:3], value])
    else:
        space.put(args[1], value, None)
    return value


def _zadd(space: Space, args: list[bytes]) -> Reply:
    """Scores and members alternate up to the end. No option is as long as a score that is too long."""
    return _today(space, _without(args, slice(2 + len(args) % 2, None, 2), _is_long_real))


def _combine(space: Space, args: list[bytes]) -> Reply:
    """The weights follow the keys."""
    count_at = COMMANDS[args[0]].count_at
    options_at = count_at + 1 + max(integer(args[count_at]), 0)
    return _today(space, _without(args, slice(options_at, None), _is_long_real))


def _is_later_score(text: bytes) -> bool:
    return text in (b"", b"(") or b"x" in text.lower()


def _by_score(space: Space, args: list[bytes]) -> Reply:
    """It refused empty and hexadecimal bounds."""
    if args[0] != b"ZRANGE" or b"BYSCORE" in map(bytes.upper, args[4:]):
        args = _without(args, slice(2, 4), _is_later_score)
    return _today(space, args)


def _lex_bounds(low: bytes, high: bytes) -> sorted_ranges.Bounds:
    """It searched only among the members with the lowest score."""
    sorted_ranges.lex_bounds(low, high)  # refuses invalid bounds

    def position(value: SortedSet, text: bytes, *, is_low: bool) -> int:
        if text in (b"-", b"+") or not value:
            return 0 if text == b"-" else len(value)
        bisect = value.order.bisect_right if (text[:1] == b"(") == is_low else value.order.bisect_left
        return int(bisect((value.order[0][0], text[1:])))

    def positions(value: SortedSet) -> tuple[int, int]:
        first = position(value, low, is_low=True)
        return first, max(first, position(value, high, is_low=False))

    return positions


def _zrangestore(space: Space, args: list[bytes]) -> Reply:
    options = [text.upper() for text in args[5:]]
    if b"BYSCORE" in options:
        args = _without(args, slice(3, 5), _is_later_score)
    wanted = sorted_ranges._parse(args, 3, is_store=True)
    if b"BYLEX" in options:
        wanted = replace(wanted, bounds=_lex_bounds(*(args[4:2:-1] if wanted.is_reverse else args[3:5])))
    return store_collection(space, args[1], SortedSet, wanted.select(space, space.value(args[2], SortedSet)))


def _sort(space: Space, args: list[bytes]) -> Reply:
    """It stored an unsorted set in the order of the set, and read shorter weights."""
    options = sort._parse(args, takes_store=args[0] == b"SORT")
    elements = sort._elements(space, args[1])
    if options.has_no_order:
        if options.is_descending and elements and not isinstance(getattr(space.find(args[1]), "value", None), Set):
            elements.reverse()
    elif not options.is_alphabetic:
        for element in elements:
            text = sort._look_up(space, b"#" if options.by is None else options.by, element) or b"0"
            real(_INVALID if _is_long_real(text) else text, "One or more scores can't be converted into double")
    chosen = sort._sorted(space, options, elements)[max(options.offset, 0) :]
    chosen = chosen if options.count < 0 else chosen[: options.count]
    found = [sort._look_up(space, pattern, element) for element in chosen for pattern in options.patterns or [b"#"]]
    if options.target is None:
        return list(found)
    return store_collection(space, options.target, List, [element or b"" for element in found])


def _draw(space: Space, args: list[bytes]) -> Reply:
    """It limited the number of draws, after it had taken a stream. Today their cost does that."""
    if len(args) < 3 or not is_integer(args[2]) or not -(1 << 62) <= int(args[2]) < -_DRAW_COUNT_MAX:
        return _today(space, args)
    reply = _today(space, [*args[:2], b"0", *args[3:]])
    if space.find(args[1]) is not None:
        raise CommandError("ERR", "value is out of range")
    return reply


def _scan(space: Space, args: list[bytes]) -> Reply:
    """It refused cursors with a sign, and empty ones."""
    return _today(space, _without(args, slice(2, 3), lambda text: not text.isdigit()))


def _versions(space: Space, args: list[bytes]) -> Reply:
    return [version_of(space, key) for key in args[1:]]


_CHANGED: Final[dict[bytes, Handler]] = {
    b"EXPIRE": _expire,
    b"QUORATE.VERSIONS": _versions,
    b"SETBIT": _setbit,
    b"SETRANGE": _setrange,
    b"ZRANGESTORE": _zrangestore,
    b"ZREMRANGEBYLEX": partial(sorted_ranges._zremrange, bounds=_lex_bounds),
    **dict.fromkeys(b"INCRBYFLOAT HINCRBYFLOAT".split(), _add_float),
    **dict.fromkeys(b"ZADD ZINCRBY".split(), _zadd),
    **dict.fromkeys(b"ZUNION ZINTER ZUNIONSTORE ZINTERSTORE".split(), _combine),
    **dict.fromkeys(b"ZCOUNT ZRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZREMRANGEBYSCORE".split(), _by_score),
    **dict.fromkeys(b"SORT SORT_RO".split(), _sort),
    **dict.fromkeys(b"SRANDMEMBER HRANDFIELD ZRANDMEMBER".split(), _draw),
    **dict.fromkeys(b"SSCAN HSCAN ZSCAN".split(), _scan),
}
HANDLERS: Final[dict[bytes, Handler]] = dict.fromkeys(_NAMES.split(), _today) | _CHANGED
"""All commands of the first release. Their numbers of arguments are those of `COMMANDS`."""
