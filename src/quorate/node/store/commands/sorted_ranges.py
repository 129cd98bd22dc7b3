"""Ranges of sorted sets by rank, score and member: ZRANGE and its variants."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf, isnan, nan, nextafter
from typing import Final, Literal

from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.numbers import hexadecimal, integer, syntax_error
from quorate.base.common.reply import CommandError, Pairs, Reply
from quorate.base.datatypes.values import SortedSet, value_bytes
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, TWO, clamp, store_collection
from quorate.node.store.commands.encodings import encoding_of
from quorate.node.store.state.space import Space

command = family("sortedset", Where.ORDERED)

Kind = Literal["rank", "score", "lex"]
# Returns the positions [first, stop) of a range in a sorted set.
Bounds = Callable[[SortedSet], tuple[int, int]]


def _before(value: SortedSet, score: float) -> int:
    """Return the number of members with a lower score."""
    return int(value.order.bisect_left((score,)))


def _through(value: SortedSet, score: float) -> int:
    """Return the number of members with at most this score."""
    return len(value) if score == inf else _before(value, nextafter(score, inf))


def _limit(text: bytes) -> tuple[float, bool]:
    """Parse a bound of a score range; return the score and whether it is exclusive."""
    is_open = text[:1] == b"("
    number = text[1:] if is_open else text
    try:
        # An empty string is 0, as in C.
        score = float(number or b"0") if b"_" not in number and not number[-1:].isspace() else nan
    except ValueError:
        score = hexadecimal(number)
    if isnan(score):
        raise CommandError("ERR", "min or max is not a float")
    return score, is_open


def score_bounds(low_text: bytes, high_text: bytes) -> Bounds:
    """Return the bounds of a range of scores."""
    low, is_low_open = _limit(low_text)
    high, is_high_open = _limit(high_text)

    def positions(value: SortedSet) -> tuple[int, int]:
        first = _through(value, low) if is_low_open else _before(value, low)
        stop = _before(value, high) if is_high_open else _through(value, high)
        return first, max(first, stop)

    return positions


def lex_bounds(low: bytes, high: bytes, *, is_reverse: bool = False) -> Bounds:
    """Return the bounds of a range of members. The result is well defined only if all scores are equal."""
    for text in (low, high):
        if text not in (b"-", b"+") and text[:1] not in (b"[", b"("):
            raise CommandError("ERR", "min or max not valid string range item")

    def position(value: SortedSet, text: bytes, *, is_low: bool) -> int:
        if text in (b"-", b"+"):
            return 0 if text == b"-" else len(value)
        cell = (value.order[0][0], text[1:])
        is_after = (text[:1] == b"(") == is_low
        return int(value.order.bisect_right(cell) if is_after else value.order.bisect_left(cell))

    def positions(value: SortedSet) -> tuple[int, int]:
        if not len(value):
            return 0, 0
        if value.order[0][0] != value.order[-1][0] and encoding_of(value) == b"listpack":
            return _walk([member for _, member in value.order], low, high, is_reverse=is_reverse)
        first = position(value, low, is_low=True)
        return first, max(first, position(value, high, is_low=False))

    return positions


def _walk(members: list[bytes], low: bytes, high: bytes, *, is_reverse: bool) -> tuple[int, int]:
    """Return the same range as Redis for a small sorted set with different scores.

    The range starts at the first member within one bound and ends before the first member outside the other.
    """

    def is_above(member: bytes) -> bool:
        return low == b"-" or (low != b"+" and (member > low[1:] or (member == low[1:] and low[:1] == b"[")))

    def is_below(member: bytes) -> bool:
        return high == b"+" or (high != b"-" and (member < high[1:] or (member == high[1:] and high[:1] == b"[")))

    if not (is_above(members[-1]) and is_below(members[0])):
        return 0, 0
    first, stop = 0, len(members)
    if is_reverse:
        while stop and not is_below(members[stop - 1]):
            stop -= 1
        first = next((position + 1 for position in reversed(range(stop)) if not is_above(members[position])), 0)
    else:
        while first < stop and not is_above(members[first]):
            first += 1
        stop = next((position for position in range(first, stop) if not is_below(members[position])), stop)
    return first, stop


def rank_bounds(low: bytes, high: bytes, *, is_reverse: bool = False) -> Bounds:
    """Return the bounds of a range of ranks, counted from the highest score if `is_reverse`."""
    start, end = integer(low), integer(high)

    def positions(value: SortedSet) -> tuple[int, int]:
        first, stop = clamp(start, end, len(value))
        if first >= len(value):
            return 0, 0
        return (len(value) - stop, len(value) - first) if is_reverse else (first, stop)

    return positions


@dataclass(frozen=True, slots=True)
class _Range:
    """The parsed arguments of ZRANGE or a variant."""

    bounds: Bounds
    is_reverse: bool
    offset: int
    # Negative: no limit.
    count: int
    with_scores: bool

    def select(self, space: Space, value: SortedSet) -> list[tuple[float, bytes]]:
        """Return (score, member) pairs in the requested order.

        Complexity: O(log n + selected), n members.
        """
        first, stop = self.bounds(value)
        if self.offset < 0:
            return []
        if self.is_reverse:
            stop = max(first, stop - self.offset)
            first = first if self.count < 0 else max(first, stop - self.count)
        else:
            first = min(first + self.offset, stop)
            stop = stop if self.count < 0 else min(stop, first + self.count)
        space.store.spend(LOOKED_UP * (stop - first))
        pairs = list(value.order.islice(first, stop)) if value.is_paged else value.order[first:stop]
        return pairs[::-1] if self.is_reverse else pairs


_KINDS: Final[dict[bytes, Kind]] = {b"BYSCORE": "score", b"BYLEX": "lex"}


def _parse(
    args: list[bytes],
    position: int,
    *,
    kind: Kind | None = None,
    is_reverse: bool | None = None,
    is_store: bool = False,
) -> _Range:
    """Parse the arguments of a command.

    Args:
        args: all arguments.
        position: index of the first bound in `args`.
        kind: None if BYSCORE and BYLEX are allowed.
        is_reverse: None if REV is allowed.
        is_store: whether WITHSCORES is not allowed.
    """
    low, high = args[position], args[position + 1]
    offset, count, has_limit, with_scores = 0, -1, False, False
    chosen_kind, chosen_reverse = kind, is_reverse
    position += 2
    while position < len(args):
        word = args[position].upper()
        if word == b"WITHSCORES" and not is_store:
            with_scores = True
        elif word == b"LIMIT" and position + 2 < len(args):
            offset, count, has_limit = integer(args[position + 1]), integer(args[position + 2]), True
            position += 2
        elif word == b"REV" and chosen_reverse is None:
            chosen_reverse = True
        elif word in _KINDS and chosen_kind is None:
            chosen_kind = _KINDS[word]
        else:
            raise syntax_error()
        position += 1
    reverse = bool(chosen_reverse)
    # `LIMIT 0 -1` has no effect and is always allowed, as in Redis.
    if has_limit and count != -1 and chosen_kind in (None, "rank"):
        raise CommandError("ERR", "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if with_scores and chosen_kind == "lex":
        raise CommandError("ERR", "syntax error, WITHSCORES not supported in combination with BYLEX")
    if chosen_kind in ("score", "lex"):
        low, high = (high, low) if reverse else (low, high)
        bounds = score_bounds(low, high) if chosen_kind == "score" else lex_bounds(low, high, is_reverse=reverse)
        return _Range(bounds, reverse, offset, count, with_scores)
    return _Range(rank_bounds(low, high, is_reverse=reverse), reverse, 0, -1, with_scores)


@command("ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]", -4, "readonly", ONE)
@command("ZREVRANGE key start stop [WITHSCORES]", -4, "readonly", ONE, kind="rank", is_reverse=True)
@command(
    "ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]", -4, "readonly", ONE, kind="score", is_reverse=False
)
@command(
    "ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]", -4, "readonly", ONE, kind="score", is_reverse=True
)
@command("ZRANGEBYLEX key min max [LIMIT offset count]", -4, "readonly", ONE, kind="lex", is_reverse=False)
@command("ZREVRANGEBYLEX key max min [LIMIT offset count]", -4, "readonly", ONE, kind="lex", is_reverse=True)
def _zrange(space: Space, args: list[bytes], *, kind: Kind | None = None, is_reverse: bool | None = None) -> Reply:
    wanted = _parse(args, 2, kind=kind, is_reverse=is_reverse)
    pairs = wanted.select(space, space.value(args[1], SortedSet))
    if wanted.with_scores:
        return Pairs([(member, score) for score, member in pairs])
    return [member for _, member in pairs]


@command(
    "ZRANGESTORE destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]", -5, "write denyoom", TWO
)
def _zrangestore(space: Space, args: list[bytes]) -> Reply:
    pairs = _parse(args, 3, is_store=True).select(space, space.value(args[2], SortedSet))
    return store_collection(space, args[1], SortedSet, pairs)


@command("ZCOUNT key min max", 4, "readonly fast", ONE, bounds=score_bounds)
@command("ZLEXCOUNT key min max", 4, "readonly fast", ONE, bounds=lex_bounds)
def _zcount(space: Space, args: list[bytes], *, bounds: Callable[[bytes, bytes], Bounds]) -> Reply:
    positions = bounds(args[2], args[3])
    first, stop = positions(space.value(args[1], SortedSet))
    return stop - first


@command("ZREMRANGEBYRANK key start stop", 4, "write", ONE, bounds=rank_bounds)
@command("ZREMRANGEBYSCORE key min max", 4, "write", ONE, bounds=score_bounds)
@command("ZREMRANGEBYLEX key min max", 4, "write", ONE, bounds=lex_bounds)
def _zremrange(space: Space, args: list[bytes], *, bounds: Callable[[bytes, bytes], Bounds]) -> Reply:
    positions = bounds(args[2], args[3])
    value = space.mutable(args[1], SortedSet)
    first, stop = positions(value)
    if stop <= first:
        return 0
    if value.is_paged and 2 * (stop - first) > len(value):
        _keep_only(space, args[1], value, first, stop)
        return stop - first
    space.store.spend(LOOKED_UP * (stop - first))
    taken = value.cut(first, stop)
    space.on_undo_of(value, value.extend, taken)
    space.save(args[1], value, -sum(len(member) for _, member in taken))
    return stop - first


def _keep_only(space: Space, key: bytes, value: SortedSet, first: int, stop: int) -> None:
    """Remove most of a paged sorted set, at the cost of what remains."""
    space.store.spend(LOOKED_UP * (len(value) - (stop - first)))
    kept = SortedSet([*value.order.islice(0, first), *value.order.islice(stop, len(value))])
    if kept:
        space.put(key, space.store.pages.fitted(kept, value_bytes(kept)), None)
    else:
        space.remove(key)
