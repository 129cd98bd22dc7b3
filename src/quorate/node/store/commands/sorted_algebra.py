"""Union, intersection and difference of sorted sets; members of plain sets have score 1."""

from collections.abc import Callable
from dataclasses import dataclass
from math import isnan
from typing import Final

from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.numbers import integer, real, syntax_error
from quorate.base.common.reply import CommandError, Pairs, Reply
from quorate.base.datatypes.pages.names import PagedSet
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.values import Set, SortedSet
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, limit_of, store_collection
from quorate.node.store.state.space import Space, WrongTypeError
from quorate.node.store.state.undo import limited_loads

command = family("sortedset", Where.ORDERED)

Scores = dict[bytes, float]
# A paged operand is read only when it is known which of its members matter.
_Operand = Scores | PagedSortedSet | PagedSet


@dataclass(frozen=True, slots=True)
class _Call:
    """The parsed arguments of a command."""

    operands: list[_Operand]
    weights: list[float]
    aggregate: bytes
    with_scores: bool


def _read(space: Space, key: bytes) -> _Operand:
    entry = space.find(key)
    value = None if entry is None else entry.value
    if value is None:
        return {}
    if isinstance(value, PagedSortedSet | PagedSet):
        return value
    if not isinstance(value, SortedSet | Set):
        raise WrongTypeError
    space.store.spend(2 * LOOKED_UP * len(value))
    return value.scores if isinstance(value, SortedSet) else dict.fromkeys(value, 1.0)


def _scores(space: Space, operand: _Operand, wanted: Scores | None = None) -> Scores:
    """Return the scores of an operand. Members that are not in `wanted` may be left out."""
    if isinstance(operand, dict):
        return operand
    if wanted is None or len(operand) <= len(wanted):
        space.store.spend(2 * LOOKED_UP * len(operand))
        if isinstance(operand, PagedSet):
            return dict.fromkeys(operand, 1.0)
        return {member: score for score, member in operand.order}
    space.store.spend(2 * LOOKED_UP * len(wanted))
    if isinstance(operand, PagedSet):
        return dict.fromkeys(filter(operand.has, wanted), 1.0)
    score_of = operand.scores.get
    return {member: score for member in wanted if (score := score_of(member)) is not None}


def _read_keys(space: Space, args: list[bytes], position: int) -> tuple[list[_Operand], list[bytes]]:
    """Return the operands that follow the key count at a position, and the remaining arguments."""
    count = integer(args[position])
    if count < 1:
        name = args[0].decode("ascii").lower()
        raise CommandError("ERR", f"at least 1 input key is needed for '{name}' command")
    if count > len(args) - position - 1:
        raise syntax_error()
    keys = args[position + 1 : position + 1 + count]
    return [_read(space, key) for key in keys], args[position + 1 + count :]


def _parse(space: Space, args: list[bytes], *, is_difference: bool, is_store: bool) -> _Call:
    operands, rest = _read_keys(space, args, 2 if is_store else 1)
    weights, aggregate, with_scores = [1.0] * len(operands), b"SUM", False
    at = 0
    while at < len(rest):
        word = rest[at].upper()
        if word == b"WEIGHTS" and not is_difference and len(rest) - at > len(operands):
            weights = [real(text, "weight value is not a float") for text in rest[at + 1 : at + 1 + len(operands)]]
            at += 1 + len(operands)
        elif word == b"AGGREGATE" and not is_difference and at + 1 < len(rest):
            aggregate = rest[at + 1].upper()
            if aggregate not in (b"SUM", b"MIN", b"MAX"):
                raise syntax_error()
            at += 2
        elif word == b"WITHSCORES" and not is_store:
            with_scores = True
            at += 1
        else:
            raise syntax_error()
    return _Call(operands, weights, aggregate, with_scores)


def _weighed(score: float, weight: float) -> float:
    product = score * weight
    return 0.0 if isnan(product) else product


def _combined(aggregate: bytes, left: float, right: float) -> float:
    if aggregate == b"SUM":
        total = left + right
        return 0.0 if isnan(total) else total
    return min(left, right) if aggregate == b"MIN" else max(left, right)


def _ordered(call: _Call) -> list[tuple[_Operand, float]]:
    """Return operands and weights, the smallest operand first: the order in which scores are summed."""
    return sorted(zip(call.operands, call.weights, strict=True), key=lambda pair: len(pair[0]))


def _union(space: Space, call: _Call) -> Scores:
    result: Scores = {}
    for scores, weight in [(_scores(space, operand), weight) for operand, weight in _ordered(call)]:
        for member, score in scores.items():
            weighed = _weighed(score, weight)
            old = result.get(member)
            result[member] = weighed if old is None else _combined(call.aggregate, old, weighed)
    return result


def _intersection(space: Space, call: _Call) -> Scores:
    (smallest, first_weight), *rest = _ordered(call)
    first = _scores(space, smallest)
    others = [(_scores(space, operand, first), weight) for operand, weight in rest]
    result: Scores = {}
    for member, score in first.items():
        if all(member in scores for scores, _ in others):
            total = _weighed(score, first_weight)
            for scores, weight in others:
                total = _combined(call.aggregate, total, _weighed(scores[member], weight))
            result[member] = total
    return result


def _difference(space: Space, call: _Call) -> Scores:
    first = _scores(space, call.operands[0])
    others = [_scores(space, operand, first) for operand in call.operands[1:]]
    return {member: score for member, score in first.items() if not any(member in other for other in others)}


Combine = Callable[[Space, _Call], Scores]


_KEYS: Final = "numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX]"


@command(f"ZUNION {_KEYS} [WITHSCORES]", -3, "readonly movablekeys", count_at=1, combine=_union)
@command(f"ZINTER {_KEYS} [WITHSCORES]", -3, "readonly movablekeys", count_at=1, combine=_intersection)
@command("ZDIFF numkeys key … [WITHSCORES]", -3, "readonly movablekeys", count_at=1, combine=_difference)
def _combine(space: Space, args: list[bytes], *, combine: Combine) -> Reply:
    call = _parse(space, args, is_difference=combine is _difference, is_store=False)
    pairs = sorted((score, member) for member, score in combine(space, call).items())
    if call.with_scores:
        return Pairs([(member, score) for score, member in pairs])
    return [member for _, member in pairs]


@command(f"ZUNIONSTORE destination {_KEYS}", -4, "write denyoom movablekeys", ONE, count_at=2, combine=_union)
@command(f"ZINTERSTORE destination {_KEYS}", -4, "write denyoom movablekeys", ONE, count_at=2, combine=_intersection)
@command("ZDIFFSTORE destination numkeys key …", -4, "write denyoom movablekeys", ONE, count_at=2, combine=_difference)
def _combine_and_store(space: Space, args: list[bytes], *, combine: Combine) -> Reply:
    with limited_loads(space.store):
        result = combine(space, _parse(space, args, is_difference=combine is _difference, is_store=True))
    pairs = [(score, member) for member, score in result.items()]
    return store_collection(space, args[1], SortedSet, pairs, 2 * LOOKED_UP * len(pairs))


@command("ZINTERCARD numkeys key … [LIMIT limit]", -3, "readonly movablekeys", count_at=1)
def _zintercard(space: Space, args: list[bytes]) -> Reply:
    operands, rest = _read_keys(space, args, 1)
    limit = limit_of(rest)
    count = len(_intersection(space, _Call(operands, [1.0] * len(operands), b"SUM", with_scores=False)))
    return min(count, limit) if limit else count
