"""Sorted sets: add, remove, look up and pop members with scores."""

from itertools import islice
from math import isnan
from typing import cast

from quorate.base.common.limits import ARGUMENT, LOOKED_UP, WIDE_ARG_COUNT
from quorate.base.common.numbers import real, syntax_error
from quorate.base.common.reply import NIL_ARRAY, CommandError, Pairs, Reply, format_double
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.values import SortedSet
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import (
    ONE,
    bytes_of,
    check_elements,
    check_growth,
    draw_count,
    draw_from,
    pop_count,
    pop_options,
    remove_paged,
    scan_collection,
)
from quorate.node.store.state.space import Space

command = family("sortedset", Where.ORDERED)

_FLAGS = (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")
# A long command cannot pause while it sorts. The number decides the stored pages; no other command reaches it.
_SORTED_COUNT_MAX = 65_536


def _sum(old: float, increment: float) -> float:
    score = old + increment
    if isnan(score):
        raise CommandError("ERR", "resulting score is not a number (NaN)")
    return score


def _zadd_flags(space: Space, args: list[bytes]) -> tuple[set[bytes], list[tuple[float, bytes]]]:
    """Parse the options and the (score, member) pairs of ZADD."""
    flags: set[bytes] = set()
    position = 2
    while position < len(args) and args[position].upper() in _FLAGS:
        flags.add(args[position].upper())
        position += 1
    rest = args[position:]
    if not rest or len(rest) % 2:
        raise syntax_error()
    if b"NX" in flags and b"XX" in flags:
        raise CommandError("ERR", "XX and NX options at the same time are not compatible")
    if (b"GT" in flags) + (b"LT" in flags) + (b"NX" in flags) > 1:
        raise CommandError("ERR", "GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in flags and len(rest) > 2:
        raise CommandError("ERR", "INCR option supports a single increment-element pair")
    pairs = space.slices.paced(zip(rest[::2], rest[1::2], strict=True))
    return flags, [(real(score), member) for score, member in pairs]


def _is_kept(flags: set[bytes], old: float | None, score: float) -> bool:
    """Return whether the options forbid changing the score of a member."""
    if old is None:
        return b"XX" in flags
    return b"NX" in flags or (b"GT" in flags and score <= old) or (b"LT" in flags and score >= old)


def _set_scores(space: Space, value: SortedSet, scores: dict[bytes, float], olds: dict[bytes, float | None]) -> None:
    if value.is_paged and len(scores) <= _SORTED_COUNT_MAX:
        cast("PagedSortedSet", value).update(scores, olds)
        return
    if value.is_paged:
        pairs = iter(scores.items())
        while portion := dict(islice(pairs, _SORTED_COUNT_MAX)):
            cast("PagedSortedSet", value).update(portion, olds)
        return
    for member, score in space.slices.paced(scores.items()):
        # Adding 0 makes a negative zero positive. In Redis, the encoding decides whether the sign is kept.
        value.set(member, score + 0.0)


def _add_one(space: Space, key: bytes, score: float, member: bytes) -> int:
    """Do the most frequent form of ZADD, with half of the work of the general one."""
    value = space.mutable(key, SortedSet)
    check_elements(space, (member,), len(value) + 1)
    old = value.scores.get(member)
    grown_bytes = check_growth(space, key, len(member) if old is None else 0)
    if old != score:
        space.keep(value, (member,))
        _set_scores(space, value, {member: score}, {member: old})
        space.save(key, value, grown_bytes)
    return int(old is None)


@command("ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member …", -4, "write denyoom fast", ONE)
def _zadd(space: Space, args: list[bytes]) -> Reply:
    if len(args) > WIDE_ARG_COUNT:
        space.store.spend(ARGUMENT * len(args))
    elif len(args) == 4 and args[2].upper() not in _FLAGS:
        return _add_one(space, args[1], real(args[2]), args[3])
    flags, pairs = _zadd_flags(space, args)
    value = space.mutable(args[1], SortedSet)
    check_elements(space, (member for _, member in pairs), len(value) + len(pairs))
    score_of = value.scores.get
    olds = {member: score_of(member) for _, member in pairs}
    new_bytes = 0 if b"XX" in flags else sum([len(member) for member, old in olds.items() if old is None])
    grown_bytes = check_growth(space, args[1], new_bytes)
    space.keep(value, (member for _, member in pairs))
    if b"INCR" in flags:
        ((increment, member),) = pairs
        old = olds[member]
        score = increment if old is None else _sum(old, increment)
        if _is_kept(flags, old, score):
            return None
        if old != score:
            _set_scores(space, value, {member: score}, olds)
            space.save(args[1], value, grown_bytes)
        return score
    added_count = updated_count = 0
    changed: dict[bytes, float] = {}
    for score, member in space.slices.paced(pairs):
        old = changed.get(member, olds[member])
        if _is_kept(flags, old, score) or old == score:
            continue
        changed[member] = score
        added_count += old is None
        updated_count += old is not None
    if changed:
        _set_scores(space, value, changed, olds)
        space.save(args[1], value, grown_bytes)
    return added_count + updated_count if b"CH" in flags else added_count


@command("ZINCRBY key increment member", 4, "write denyoom fast", ONE)
def _zincrby(space: Space, args: list[bytes]) -> Reply:
    return _zadd(space, [b"ZADD", args[1], b"INCR", args[2], args[3]])


@command("ZREM key member …", -3, "write fast", ONE)
def _zrem(space: Space, args: list[bytes]) -> Reply:
    value = space.mutable(args[1], SortedSet)
    if value.is_paged:
        return remove_paged(space, args[1], value, args[2:])
    space.keep(value, args[2:])
    removed = [member for member in args[2:] if value.discard(member)]
    if removed:
        space.save(args[1], value, -bytes_of(removed))
    return len(removed)


@command("ZCARD key", 2, "readonly fast", ONE)
def _zcard(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], SortedSet))


@command("ZSCORE key member", 3, "readonly fast", ONE)
def _zscore(space: Space, args: list[bytes]) -> Reply:
    return space.value(args[1], SortedSet).scores.get(args[2])


@command("ZMSCORE key member …", -3, "readonly fast", ONE)
def _zmscore(space: Space, args: list[bytes]) -> Reply:
    scores = space.value(args[1], SortedSet).scores
    return [scores.get(member) for member in args[2:]]


@command("ZRANK key member", 3, "readonly fast", ONE, is_reverse=False)
@command("ZREVRANK key member", 3, "readonly fast", ONE, is_reverse=True)
def _zrank(space: Space, args: list[bytes], *, is_reverse: bool) -> Reply:
    value = space.value(args[1], SortedSet)
    score = value.scores.get(args[2])
    if score is None:
        return None
    rank = int(value.order.index((score, args[2])))
    return len(value) - 1 - rank if is_reverse else rank


def _take(space: Space, key: bytes, value: SortedSet, count: int, *, is_min: bool) -> list[tuple[bytes, float]]:
    """Remove up to `count` members from one end of a sorted set; return them with their scores."""
    count = min(count, len(value))
    taken = value.cut(0, count) if is_min else value.cut(len(value) - count, len(value))[::-1]
    space.on_undo_of(value, value.extend, taken)
    space.save(key, value, -sum(len(member) for _, member in taken))
    return [(member, score) for score, member in taken]


@command("ZPOPMIN key [count]", -2, "write fast", ONE, is_min=True)
@command("ZPOPMAX key [count]", -2, "write fast", ONE, is_min=False)
def _zpop(space: Space, args: list[bytes], *, is_min: bool) -> Reply:
    count = pop_count(args)
    value = space.mutable(args[1], SortedSet)
    if not value or count == 0:
        return []
    if count is None:
        return list(_take(space, args[1], value, 1, is_min=is_min)[0])
    space.store.spend(LOOKED_UP * min(count, len(value)))
    return Pairs(list(_take(space, args[1], value, count, is_min=is_min)))


@command(
    "ZMPOP numkeys key … MIN | MAX [COUNT count]: pops from the first non-empty sorted set",
    -4,
    "write movablekeys",
    count_at=1,
)
def _zmpop(space: Space, args: list[bytes]) -> Reply:
    keys, end, count = pop_options(args, b"MIN", b"MAX")
    for key in keys:
        value = space.mutable(key, SortedSet)
        if value:
            space.store.spend(LOOKED_UP * min(count, len(value)))
            taken = _take(space, key, value, count, is_min=end == b"MIN")
            return [key, [[member, score] for member, score in taken]]
    return NIL_ARRAY


@command("ZRANDMEMBER key [count [WITHSCORES]]", -2, "readonly", ONE)
def _zrandmember(space: Space, args: list[bytes]) -> Reply:
    count = draw_count(args, b"WITHSCORES")
    order = space.value(args[1], SortedSet).order
    if not order:
        return None if count is None else []
    if count is None:
        _, member = order[space.store.stream().below(len(order))]
        return bytes(member)
    drawn = draw_from(space, count, order)
    if len(args) == 4:
        return Pairs([(member, score) for score, member in drawn])
    return [member for _, member in drawn]


def _printed(score: float) -> bytes:
    """Return a score as ZSCAN prints it: whole numbers with all digits, up to half of the 64-bit range."""
    return b"%d" % int(score) if abs(score) <= 1 << 62 and score.is_integer() else format_double(score)


@command("ZSCAN key cursor [MATCH pattern] [COUNT count]", -3, "readonly", ONE)
def _zscan(space: Space, args: list[bytes]) -> Reply:
    cursor, members = scan_collection(space, args, SortedSet)
    scores = space.value(args[1], SortedSet).scores
    return [cursor, [part for member in members for part in (member, _printed(scores[member]))]]
