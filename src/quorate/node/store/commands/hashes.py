"""Hashes: maps of fields to values."""

from collections.abc import Callable
from typing import cast

from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.numbers import INT_MAX, INT_MIN, arity_error, integer
from quorate.base.common.reply import OK, CommandError, Pairs, Reply
from quorate.base.datatypes.pages.names import PagedHash
from quorate.base.datatypes.values import Hash
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import (
    ONE,
    check_elements,
    check_growth,
    draw,
    draw_count,
    remove_paged,
    scan_collection,
)
from quorate.node.store.commands.long_double import add, extended, printed
from quorate.node.store.state.space import Space

command = family("hash", Where.ORDERED)


@command("HSET key field value …", -4, "write denyoom fast", ONE, works_in=Where.ANYWHERE)
def _hset(space: Space, args: list[bytes]) -> Reply:
    if len(args) % 2:
        raise arity_error(args)
    value = space.mutable(args[1], Hash)
    old_count = len(value)
    check_elements(space, args[2:], old_count + len(args) // 2 - 1)
    fields, grown_bytes = dict(zip(args[2::2], args[3::2], strict=True)), 0
    for field, new in fields.items():
        old = value.get(field)
        grown_bytes += len(new) + (len(field) if old is None else -len(old))
    check_growth(space, args[1], grown_bytes)
    space.keep(value, args[2::2])
    value.update(fields)
    space.save(args[1], value, grown_bytes)
    return len(value) - old_count


@command("HMSET key field value …", -4, "write denyoom fast", ONE, works_in=Where.ANYWHERE)
def _hmset(space: Space, args: list[bytes]) -> Reply:
    _hset(space, args)
    return OK


@command("HSETNX key field value", 4, "write denyoom fast", ONE)
def _hsetnx(space: Space, args: list[bytes]) -> Reply:
    return 0 if args[2] in space.value(args[1], Hash) else _hset(space, args)


@command("HGET key field", 3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _hget(space: Space, args: list[bytes]) -> Reply:
    return space.value(args[1], Hash).get(args[2])


@command("HMGET key field …", -3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _hmget(space: Space, args: list[bytes]) -> Reply:
    value = space.value(args[1], Hash)
    return [value.get(field) for field in args[2:]]


@command("HDEL key field …", -3, "write fast", ONE, works_in=Where.ANYWHERE)
def _hdel(space: Space, args: list[bytes]) -> Reply:
    value = space.mutable(args[1], Hash)
    if value.is_paged:
        return remove_paged(space, args[1], value, args[2:])
    space.keep(value, args[2:])
    sizes = [len(field) + len(value.pop(field)) for field in args[2:] if field in value]
    if sizes:
        space.save(args[1], value, -sum(sizes))
    return len(sizes)


@command("HLEN key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _hlen(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], Hash))


@command("HSTRLEN key field", 3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _hstrlen(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], Hash).get(args[2], b""))


@command("HEXISTS key field", 3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _hexists(space: Space, args: list[bytes]) -> Reply:
    return int(args[2] in space.value(args[1], Hash))


def _whole(space: Space, key: bytes) -> Hash:
    """Return the whole hash for a command that processes all fields."""
    value = space.value(key, Hash)
    space.store.spend(LOOKED_UP * len(value))
    return value


@command("HKEYS key", 2, "readonly", ONE, works_in=Where.ANYWHERE)
def _hkeys(space: Space, args: list[bytes]) -> Reply:
    return list(_whole(space, args[1]))


@command("HVALS key", 2, "readonly", ONE, works_in=Where.ANYWHERE)
def _hvals(space: Space, args: list[bytes]) -> Reply:
    return list(_whole(space, args[1]).values())


@command("HGETALL key: returns a map", 2, "readonly", ONE, works_in=Where.ANYWHERE)
def _hgetall(space: Space, args: list[bytes]) -> Reply:
    value = _whole(space, args[1])
    return cast("dict[Reply, Reply]", dict(value.items() if value.is_paged else value))


@command("HINCRBY key field increment", 4, "write denyoom fast", ONE)
def _hincrby(space: Space, args: list[bytes]) -> Reply:
    delta = integer(args[3])
    old = space.value(args[1], Hash).get(args[2], b"0")
    value = integer(old, "hash value is not an integer") + delta
    if not INT_MIN <= value <= INT_MAX:
        raise CommandError("ERR", "increment or decrement would overflow")
    _hset(space, [*args[:3], b"%d" % value])
    return value


@command("HINCRBYFLOAT key field increment: returns the new value as a string", 4, "write denyoom fast", ONE)
def _hincrbyfloat(space: Space, args: list[bytes]) -> Reply:
    delta = extended(args[3], infinite="value is NaN or Infinity")
    old = space.value(args[1], Hash).get(args[2], b"0")
    value = printed(add(extended(old, "hash value is not a float"), delta))
    _hset(space, [*args[:3], value])
    return value


@command("HRANDFIELD key [count [WITHVALUES]]", -2, "readonly", ONE)
def _hrandfield(space: Space, args: list[bytes]) -> Reply:
    count = draw_count(args, b"WITHVALUES")
    value = space.value(args[1], Hash)
    if not value:
        return None if count is None else []
    field_at: Callable[[int], bytes]
    if isinstance(head := cast("object", value), PagedHash) and (count or 0) < len(value):
        field_at = head.name_at
    else:
        space.store.spend(len(value) if value.is_paged else len(value) // 16)
        field_at = list(value).__getitem__
    if count is None:
        return field_at(space.store.stream().below(len(value)))
    drawn = list(map(field_at, draw(space, count, len(value))))
    return Pairs([(field, value[field]) for field in drawn]) if len(args) == 4 else list(drawn)


@command("HSCAN key cursor [MATCH pattern] [COUNT count]", -3, "readonly", ONE, works_in=Where.ANYWHERE)
def _hscan(space: Space, args: list[bytes]) -> Reply:
    cursor, fields = scan_collection(space, args, Hash)
    value = space.value(args[1], Hash)
    return [cursor, [part for field in fields for part in (field, value[field])]]
