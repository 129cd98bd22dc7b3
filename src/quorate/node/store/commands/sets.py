"""Sets: distinct members, and union, intersection and difference."""

from collections.abc import Callable, Iterator
from itertools import chain, filterfalse, islice
from typing import cast

from quorate.base.common.limits import LOOKED_UP, ORDERED
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import CommandError, Reply, ReplySet
from quorate.base.datatypes.pages.names import PagedSet
from quorate.base.datatypes.values import Set
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import (
    ALL,
    ONE,
    TWO,
    bytes_of,
    check_elements,
    check_growth,
    check_key,
    draw_from,
    limit_of,
    number_of_keys,
    pop_count,
    remove_paged,
    scan_collection,
    store_collection,
)
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import limited_loads

command = family("set", Where.ORDERED)


@command("SADD key member …", -3, "write denyoom fast", ONE, works_in=Where.ANYWHERE)
def _sadd(space: Space, args: list[bytes]) -> Reply:
    value = space.mutable(args[1], Set)
    check_elements(space, args[2:], len(value) + len(args) - 2)
    missing = list(filterfalse(value.has, args[2:]))
    check_growth(space, args[1], bytes_of(missing))
    if value.is_paged:
        added = list(dict.fromkeys(missing))
        cast("PagedSet", value).update(added)
    else:
        space.keep(value, args[2:])
        added = [member for member in missing if value.add(member)]
    if added:
        space.save(args[1], value, bytes_of(added))
    return len(added)


@command("SREM key member …", -3, "write fast", ONE, works_in=Where.ANYWHERE)
def _srem(space: Space, args: list[bytes]) -> Reply:
    value = space.mutable(args[1], Set)
    if value.is_paged:
        return remove_paged(space, args[1], value, args[2:])
    space.keep(value, args[2:])
    removed = [member for member in args[2:] if value.discard(member)]
    if removed:
        space.save(args[1], value, -bytes_of(removed))
    return len(removed)


@command("SCARD key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _scard(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], Set))


@command("SISMEMBER key member", 3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _sismember(space: Space, args: list[bytes]) -> Reply:
    return int(args[2] in space.value(args[1], Set))


@command("SMISMEMBER key member …", -3, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _smismember(space: Space, args: list[bytes]) -> Reply:
    value = space.value(args[1], Set)
    return [int(member in value) for member in args[2:]]


@command("SMEMBERS key", 2, "readonly", ONE, works_in=Where.ANYWHERE)
def _smembers(space: Space, args: list[bytes]) -> Reply:
    value = space.value(args[1], Set)
    space.store.spend(len(value))
    return ReplySet(list(value))


@command("SMOVE source destination member", 4, "write fast", TWO)
def _smove(space: Space, args: list[bytes]) -> Reply:
    source = space.mutable(args[1], Set)
    if not source:
        return 0
    target = space.mutable(args[2], Set)
    if args[3] not in source:
        return 0
    if source is target:
        return 1
    check_key(space, args[2])
    check_elements(space, (), len(target) + 1)
    check_growth(space, args[2], len(args[3]))
    space.keep(source, args[3:])
    space.keep(target, args[3:])
    source.discard(args[3])
    space.save(args[1], source, -len(args[3]))
    if target.add(args[3]):
        space.save(args[2], target, len(args[3]))
    return 1


@command("SPOP key [count]: removes random members, the same ones on every replica", -2, "write fast", ONE)
def _spop(space: Space, args: list[bytes]) -> Reply:
    count = pop_count(args)
    value = space.mutable(args[1], Set)
    if not value or count == 0:
        return None if count is None else ReplySet([])
    stream = space.store.stream()
    drawn: list[bytes] = []
    if count is not None:
        count = min(count, len(value))
        space.store.spend(ORDERED * count)
    for _ in range(1 if count is None else count):
        drawn.append(value[stream.below(len(value))])
        value.discard(drawn[-1])
        space.on_undo_of(value, value.add, drawn[-1])
    space.save(args[1], value, -bytes_of(drawn))
    return drawn[0] if count is None else ReplySet(drawn)


@command("SRANDMEMBER key [count]", -2, "readonly", ONE)
def _srandmember(space: Space, args: list[bytes]) -> Reply:
    if len(args) > 3:
        raise syntax_error()
    count = integer(args[2]) if len(args) == 3 else None
    if count is not None and count < -(1 << 62):
        raise CommandError("ERR", "value is out of range")
    value = space.value(args[1], Set)
    if not value:
        return None if count is None else []
    if count is None:
        return value[space.store.stream().below(len(value))]
    return [*draw_from(space, count, value)]


@command("SSCAN key cursor [MATCH pattern] [COUNT count]", -3, "readonly", ONE, works_in=Where.ANYWHERE)
def _sscan(space: Space, args: list[bytes]) -> Reply:
    cursor, members = scan_collection(space, args, Set)
    return [cursor, list(members)]


def _operands(space: Space, keys: list[bytes]) -> list[Set]:
    return [space.value(key, Set) for key in keys]


def _paid_members(space: Space, value: Set, cost: int) -> Iterator[bytes]:
    """Yield the members for a search that may end early, and pay for each when it is reached."""
    for member in value:
        space.store.spend(cost)
        yield member


def _intersection(space: Space, operands: list[Set], limit: int = 0) -> list[bytes]:
    """Return common members in the order of the smallest operand; at most `limit` of them, or all if it is 0."""
    first, *others = sorted(operands, key=len)
    if limit and first.is_paged:
        members = _paid_members(space, first, len(operands))
    else:
        space.store.spend(len(first) * len(operands))
        members = iter(first)
    for other in others:
        members = filter(other.has, members)
    return list(islice(members, limit or None))


def _union(space: Space, operands: list[Set]) -> list[bytes]:
    space.store.spend(LOOKED_UP * sum(map(len, operands)))
    return list(dict.fromkeys(chain.from_iterable(operands)))


def _difference(space: Space, operands: list[Set]) -> list[bytes]:
    first, *others = operands
    space.store.spend(len(first) * len(operands))
    members = iter(first)
    for other in others:
        members = filterfalse(other.has, members)
    return list(members)


Combine = Callable[[Space, list[Set]], list[bytes]]


@command("SINTER key …", -2, "readonly", ALL, combine=_intersection)
@command("SUNION key …", -2, "readonly", ALL, combine=_union)
@command("SDIFF key …", -2, "readonly", ALL, combine=_difference)
def _combine(space: Space, args: list[bytes], *, combine: Combine) -> Reply:
    return ReplySet(combine(space, _operands(space, args[1:])))


@command("SINTERSTORE destination key …", -3, "write denyoom", ALL, combine=_intersection)
@command("SUNIONSTORE destination key …", -3, "write denyoom", ALL, combine=_union)
@command("SDIFFSTORE destination key …", -3, "write denyoom", ALL, combine=_difference)
def _combine_and_store(space: Space, args: list[bytes], *, combine: Combine) -> Reply:
    with limited_loads(space.store):
        members = combine(space, _operands(space, args[2:]))
    return store_collection(space, args[1], Set, members, LOOKED_UP * len(members))


@command("SINTERCARD numkeys key … [LIMIT limit]", -3, "readonly movablekeys", count_at=1)
def _sintercard(space: Space, args: list[bytes]) -> Reply:
    count = integer(args[1], "numkeys should be greater than 0")
    if count > len(args) - 2:
        raise CommandError("ERR", "Number of keys can't be greater than number of args")
    keys = number_of_keys(args, 1)
    limit = limit_of(args[2 + len(keys) :])
    return len(_intersection(space, _operands(space, keys), limit))
