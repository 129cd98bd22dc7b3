"""Decides whether a document matches a query, and how well. Ranks are rounded at the same steps as in PostgreSQL."""

import math
from array import array
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import lru_cache
from itertools import pairwise, product
from typing import Final, NamedTuple

from quorate.sqlbase.values.array_text import shape_of, unpacked
from quorate.sqlbase.values.search_queries import QueryItem, read_query, reduced
from quorate.sqlbase.values.search_vectors import WEIGHTS, Lexemes, read_vector
from quorate.sqlbase.values.search_words import CURRENT_CONFIGURATION, POSITION_MAX
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error

_DEFAULT_WEIGHTS: Final = "[0.1,0.2,0.4,1.0]"
_SUM_OF_INVERSE_SQUARES: Final = 1.64493406685


def single(value: float) -> float:
    """Round to the precision of float4. A value that is too small becomes 0."""
    return array("f", [value])[0]


class _Outcome(NamedTuple):
    """What a part of a query matches. A phrase around it needs the fields after the first."""

    is_true: bool
    # The positions at which it ends. None if the document lacks positions.
    ends: Collection[int] | None = ()
    # Whether it matches at all other positions instead.
    is_inverted: bool = False
    width: int = 0

    @property
    def is_nowhere(self) -> bool:
        return self.ends is not None and not self.ends and not self.is_inverted


def _combined(item: QueryItem, left: _Outcome, right: _Outcome) -> _Outcome:
    is_phrase, join = item.operator == "<", any if item.operator == "|" else all
    is_true = not is_phrase and join((left.is_true, right.is_true))
    if not join((not left.is_nowhere, not right.is_nowhere)):
        return _Outcome(is_true)
    if left.ends is None or right.ends is None:
        return _Outcome(is_true, None)
    widths = [side.width for side in (left, right) if not side.is_nowhere]
    width = sum(widths) + item.distance if is_phrase else max(widths)
    first = {end + width - left.width for end in left.ends}
    second = {end + (0 if is_phrase else width - right.width) for end in right.ends}
    is_inverted = join((left.is_inverted, right.is_inverted))
    ends = [
        end
        for end in first | second
        if join(((end in first) != left.is_inverted, (end in second) != right.is_inverted)) != is_inverted
    ]
    return _Outcome(bool(ends or is_inverted) if is_phrase else is_true, ends, is_inverted, width)


def is_satisfied(query: Sequence[QueryItem], positions_of: Callable[[QueryItem], Collection[int] | None]) -> bool:
    """Evaluate a query. `positions_of` returns None for an operand that is present at an unknown position."""

    def outcome(item: QueryItem, left: _Outcome | None = None, right: _Outcome | None = None) -> _Outcome:
        if left is None:
            ends = positions_of(item)
            return _Outcome(ends is None or bool(ends), ends if has_phrase else ())
        if right is None:
            return _Outcome(not left.is_true, left.ends, not left.is_inverted, left.width)
        return _combined(item, left, right)

    has_phrase = any(item.operator == "<" for item in query)
    return bool(query) and reduced(query, outcome).is_true


def _found(lexemes: Lexemes, item: QueryItem) -> list[str]:
    return list(filter(item.matches, lexemes)) if item.is_prefix else [item.lexeme] * (item.lexeme in lexemes)


def _occurrences(lexemes: Lexemes, item: QueryItem) -> Iterator[tuple[int, int, str]]:
    for lexeme in _found(lexemes, item):
        for position, weight in lexemes[lexeme].items():
            if WEIGHTS[weight] in (item.weights or WEIGHTS):
                yield position, weight, lexeme


@function("@@ ts_match_vq(tsvector, tsquery) -> bool")
def _ts_match(vector: str, query: str) -> bool:
    def positions_of(item: QueryItem) -> list[int] | None:
        if item.lexeme.isalnum() and f"'{item.lexeme}" not in vector:  # most rows of a scan are not even parsed
            return []
        lexemes = read_vector(vector)
        is_known = all(lexemes[lexeme] for lexeme in _found(lexemes, item))
        return [position for position, _, _ in _occurrences(lexemes, item)] if is_known else None

    return is_satisfied(read_query(query), positions_of)


_VECTOR, _QUERY = (f"pg_{name}({CURRENT_CONFIGURATION}, " for name in ("to_tsvector", "plainto_tsquery"))
declare("@@ ts_match_qv(tsquery, tsvector) -> bool", "pg_ts_match({1}, {0})")
declare("@@ ts_match_tq(text, tsquery) -> bool", f"pg_ts_match({_VECTOR}{{0}}), {{1}})")
declare("@@ ts_match_tt(text, text) -> bool", f"pg_ts_match({_VECTOR}{{0}}), {_QUERY}{{1}}))")


# -- ranks --------


@lru_cache(maxsize=16)
def _read_weights(form: str) -> list[float]:
    given = unpacked(form)
    if len(shape_of(given)) != 1 or len(given) < 4 or None in given or max(given[:4]) > 1:
        raise sql_error("22023", f"the weights must be four numbers of at most 1, got {form[:80]}")
    return [single(one if one >= 0 else usual) for one, usual in zip(given, unpacked(_DEFAULT_WEIGHTS), strict=False)]


def _rank_by_frequency(weights: list[float], lexemes: Lexemes, operands: list[QueryItem]) -> float:
    rank = 0.0
    for lexeme in (lexeme for item in operands for lexeme in _found(lexemes, item)):
        values, total = [weights[weight] for weight in lexemes[lexeme].values() or [0]], 0.0
        shares = [single(value / count**2) for count, value in enumerate(values, 1)]
        for share in shares:
            total = single(total + share)
        best = max(values)  # it counts in full, wherever it stands
        rank = single(rank + single(single(best + total) - shares[values.index(best)]) / _SUM_OF_INVERSE_SQUARES)
    return single(rank / len(operands))


def _rank_by_proximity(weights: list[float], lexemes: Lexemes, operands: list[QueryItem]) -> float:
    rank, unknown = None, {POSITION_MAX: 0}
    earlier: list[dict[int, int]] = []
    for item in operands:
        entries = [lexemes[lexeme] or unknown for lexeme in _found(lexemes, item)]
        for own, other in product(entries, earlier):
            for here, there in product(own, other):
                distance = abs(here - there)
                if distance or own is unknown or other is unknown:
                    nearness = 1 / (1.005 + 0.05 * math.exp(distance / 1.5 - 2)) if 0 < distance <= 100 else 1e-30
                    weight = single(weights[own[here]] * weights[other[there]])
                    share = single(math.sqrt(single(weight * single(nearness))))
                    rank = share if rank is None else single(1 - (1 - rank) * (1 - share))
        earlier += entries[-1:]
    return single(1e-20) if rank is None else rank


def _divisors(lexemes: Lexemes) -> dict[int, float]:
    """Return what each bit of the argument `normalization` divides a rank by."""
    length = sum(len(positions) or 1 for positions in lexemes.values())
    return {1: math.log2(length + 1), 2: length, 4: 1, 8: len(lexemes), 16: math.log2(len(lexemes) + 1)}


@function()
def _ts_rank(weights: str, vector: str, query: str, normalization: int = 0) -> float:
    values, lexemes, items = _read_weights(weights), read_vector(vector), read_query(query)
    if not lexemes or not items:
        return 0.0
    operands = sorted({item.lexeme: item for item in items if not item.operator}.values())
    needs_all = items[-1].operator in ("&", "<") and len(operands) > 1
    rank = (_rank_by_proximity if needs_all else _rank_by_frequency)(values, lexemes, operands)
    for bit, divisor in _divisors(lexemes).items():
        rank = single(rank / divisor) if normalization & bit else rank
    return single(rank / single(rank + 1) if normalization & 32 else rank)


def _covers(lexemes: Lexemes, query: Sequence[QueryItem]) -> Iterator[list[tuple[int, int, str]]]:
    """Yield the shortest runs of occurrences that satisfy a query."""
    operands: dict[tuple[int, int, str], list[QueryItem]] = {}
    for item in query:
        for occurrence in () if item.operator else _occurrences(lexemes, item):
            operands.setdefault(occurrence, []).append(item)
    ordered = sorted(operands)

    def first_sufficient(indexes: range) -> int | None:
        seen: dict[QueryItem, list[int]] = {}
        for index in indexes:
            for item in operands[ordered[index]]:
                seen.setdefault(item, []).append(ordered[index][0])
            if is_satisfied(query, lambda item: seen.get(item, ())):
                return index
        return None

    start = 0
    while (last := first_sufficient(range(start, len(ordered)))) is not None:
        start = first_sufficient(range(last, start - 1, -1)) or start
        yield ordered[start : last + 1]
        start += 1


@function()
def _ts_rank_cd(weights: str, vector: str, query: str, normalization: int = 0) -> float:
    costs, lexemes = [1 / one if one else math.inf for one in _read_weights(weights)], read_vector(vector)
    rank, middles = 0.0, []
    for cover in _covers(lexemes, read_query(query)):
        noise = cover[-1][0] - cover[0][0] - (len(cover) - 1)
        mean = len(cover) / math.fsum(costs[weight] for _, weight, _ in cover)
        rank += mean / (1 + (noise if noise >= 0 else (len(cover) - 1) // 2))
        middles.append((cover[0][0] + cover[-1][0]) / 2)
    if not middles:
        return 0.0
    divisors = _divisors(lexemes)
    divisors[1] *= math.log(2)
    if density := math.fsum(1 / (second - first) for first, second in pairwise(middles) if second > first):
        divisors[4] = len(middles) / density
    rank /= math.prod(divisor for bit, divisor in divisors.items() if normalization & bit)
    return single(rank / (rank + 1) if normalization & 32 else rank)


for _name, _rest in product(("ts_rank", "ts_rank_cd"), ("tsvector, tsquery", "tsvector, tsquery, int4")):
    declare(f"{_name}({_rest}) -> float4", f"pg_{_name}('{_DEFAULT_WEIGHTS}', {{all}})")
    declare(f"{_name}(float4[], {_rest}) -> float4", f"pg_{_name}({{all}})")
