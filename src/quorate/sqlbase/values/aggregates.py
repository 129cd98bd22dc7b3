"""Sums, averages and statistics. Each class also serves a window, from which `inverse` removes the oldest row."""

import math
import operator
from array import array
from collections import Counter, deque
from collections.abc import Callable
from decimal import Decimal
from functools import reduce
from typing import Any, Final, NamedTuple

from quorate.sqlbase.values.collations import equality_key
from quorate.sqlbase.values.decimal_math import numeric_sqrt
from quorate.sqlbase.values.decimals import EXACT, number, numeric_divide, printed, rounded, scale_of
from quorate.sqlbase.values.floats import checked, float4
from quorate.sqlbase.values.integers import RANGE_CHECKS
from quorate.sqlbase.values.intervals import Interval, interval_divide, read_interval
from quorate.sqlbase.values.signatures import IMPLEMENTATIONS, declare, function
from quorate.sqlbase.values.sizes import checked_join

_EXACT_TYPES: Final = (*RANGE_CHECKS, "numeric")


class Aggregate:
    """What all aggregates have in common."""

    def value(self) -> Any:
        """Return the result for the rows so far."""
        raise NotImplementedError

    def final(self) -> Any:
        """Return the last result."""
        return self.value()


class Collector(Aggregate):
    """An aggregate that keeps the arguments of each row."""

    def __init__(self) -> None:
        self.rows: deque[tuple[Any, ...]] = deque()

    def step(self, *row: Any) -> None:
        """Add a row."""
        self.rows.append(row)

    def inverse(self, *_: Any) -> None:
        """Remove the oldest row."""
        self.rows.popleft()


class _DecimalSums(Aggregate):
    def __init__(self) -> None:
        self.total = number(0)
        # The result has the largest scale among the rows that are still in the window.
        self.scales: Counter[int] = Counter()

    def step(self, value: str | int, sign: int = 1) -> None:
        self.total = EXACT.fma(number(value), sign, self.total)
        self.scales[scale_of(value) if isinstance(value, str) else 0] += sign

    def inverse(self, value: str | int) -> None:
        self.step(value, -1)

    def sum(self) -> str | None:
        return rounded(self.total, max(+self.scales)) if self.scales.total() else None

    def average(self) -> str | None:
        total = self.sum()
        return total and numeric_divide(total, str(self.scales.total()))


class _DecimalSquares(_DecimalSums):
    squares = number(0)

    def step(self, value: str | int, sign: int = 1) -> None:
        super().step(value, sign)
        self.squares = EXACT.fma(EXACT.multiply(number(value), number(value)), sign, self.squares)

    def spread(self, lost_count: int, *, is_root: bool) -> str | None:
        if self.scales.total() <= lost_count:
            return None
        squares = EXACT.quantize(self.squares, EXACT.scaleb(1, -2 * max(+self.scales)))
        return decimal_spread(self.scales.total(), self.total, squares, lost_count, is_root=is_root)


def decimal_spread(count: int, total: Decimal, squares: Decimal, lost_count: int, *, is_root: bool) -> str:
    """Return a variance or its root. The sum of the squares has twice the largest scale of the numbers."""
    excess = EXACT.subtract(EXACT.multiply(squares, count), EXACT.multiply(total, total))
    if not excess:
        return "0"
    variance = numeric_divide(printed(EXACT.quantize(excess, squares)), str(count * (count - lost_count)))
    return numeric_sqrt(variance, scale_of(variance)) if is_root else variance


class _IntervalSums(Aggregate):
    total, count = Interval(), 0

    def step(self, text: str, sign: int = 1) -> None:
        self.total, self.count = self.total.plus(read_interval(text), sign), self.count + sign

    def inverse(self, text: str) -> None:
        self.step(text, -1)


class _Moments(NamedTuple):
    """The number of points, their sums, and the sums of the products of their distances from the mean."""

    n: int = 0
    x: float = 0.0
    y: float = 0.0
    xx: float = 0.0
    yy: float = 0.0
    xy: float = 0.0


class _FloatSums(Aggregate):
    """Subtraction would not undo the rounding of a sum. So this keeps the numbers, and adds again after a removal."""

    def __init__(self) -> None:
        self.numbers, self.known = array("d"), _Moments()

    def step(self, *row: float) -> None:
        self.numbers.extend(row)

    def inverse(self, *row: float) -> None:
        del self.numbers[: len(row)]
        self.known = _Moments()

    def sum(self, add: Callable[[float, float], float] = operator.add) -> float | None:
        self.known = _Moments(len(self.numbers), reduce(add, self.numbers[self.known.n :], self.known.x))
        return self.finite(self.known.x) if self.numbers else None

    def average(self) -> float | None:
        total = self.sum()
        return total and total / len(self.numbers)

    def finite(self, result: float) -> float:
        return result if math.isfinite(result) else checked(result, min(self.numbers), max(self.numbers))

    def spread(self, lost_count: int, *, is_root: bool) -> float | None:
        """Use the method of Youngs and Cramer (1971), as PostgreSQL does."""
        n, x, _, xx, _, _ = self.known
        for value in self.numbers[n:]:
            n, x = n + 1, x + value
            distance = value * n - x
            xx += distance * distance / (n * (n - 1) or 1)
        self.known = _Moments(n, x, xx=xx)
        if n <= lost_count:
            return None
        variance = self.finite(xx / (n - lost_count))
        return math.sqrt(variance) if is_root else variance

    def regression(self, formula: Callable[[_Moments], float]) -> float | None:
        n, x, y, xx, yy, xy = self.known
        for new_y, new_x in zip(self.numbers[2 * n :: 2], self.numbers[2 * n + 1 :: 2], strict=True):
            of_x, of_y = (x, new_x), (y, new_y)
            n, x, y = n + 1, x + new_x, y + new_y
            dx, dy, scale = new_x * n - x, new_y * n - y, 1 / (n * (n - 1) or 1)
            xx, yy, xy = xx + dx * dx * scale, yy + dy * dy * scale, xy + dx * dy * scale
            # An overflow is an error. After an infinite input, only some results are not numbers.
            if not math.isfinite(xx + yy + xy):
                for result, inputs in ((x, of_x), (xx, of_x), (y, of_y), (yy, of_y), (xy, of_x + of_y)):
                    if math.isinf(result):
                        checked(result, *inputs)
                xx, yy, xy = (one if math.isfinite(one) else math.nan for one in (xx, yy, xy))
        self.known = _Moments(n, x, y, xx, yy, xy)
        try:
            return self.finite(formula(self.known)) if n else None
        except ZeroDivisionError:
            return None


def _add(name: str, base: type, value: Callable[[Any], Any], *headings: str, is_strict: bool = True) -> None:
    function(*headings, role="aggregate", is_strict=is_strict)(type(name, (base,), {"value": value}))


def _add_spread(names: str, lost_count: int) -> None:
    name = names.split(maxsplit=1)[0]

    def value(sums: _DecimalSquares | _FloatSums) -> object:
        return sums.spread(lost_count, is_root=name.startswith("stddev"))

    _add(f"numeric_{name}", _DecimalSquares, value, *(f"{names}({one}) -> numeric" for one in _EXACT_TYPES))
    _add(f"float_{name}", _FloatSums, value, f"{names}(float4) -> float8", f"{names}(float8) -> float8")


def _add_regression(name: str, formula: Callable[[_Moments], float]) -> None:
    _add(name, _FloatSums, lambda sums: sums.regression(formula), f"{name}(float8, float8) -> float8")


def _add_bits(name: str, combine: Callable[[int, int], int]) -> None:
    headings = (f"{name}({one}) -> {one}" for one in RANGE_CHECKS)
    _add(name, Collector, lambda self: reduce(combine, (row[0] for row in self.rows)) if self.rows else None, *headings)


def _joined(collector: Collector) -> Any:
    parts = [part for value, mark in collector.rows if value is not None for part in (mark or value[:0], value)]
    return checked_join(parts[0][:0], parts[1:]) if parts else None


@function(role="aggregate", is_strict=False)
class _Distinct(Collector):
    """Gives another aggregate each row once. SQLite has DISTINCT only for aggregates with one argument."""

    def value(self) -> Any:
        if not self.rows:
            return None
        name, collation, *_ = self.rows[0]
        given = IMPLEMENTATIONS[name]
        inner, seen = given.function(), set()
        for _, _, *row in self.rows:
            key = tuple(equality_key(collation, one) if isinstance(one, str) else one for one in row)
            if key not in seen and not (given.is_strict and None in row):
                seen.add(key)
                inner.step(*row)
        return inner.final()


declare("sum(int2) -> int8", "sum({all}){over}", "aggregate")
declare("sum(int4) -> int8", "sum({all}){over}", "aggregate")
declare("bool_and every(bool) -> bool", "min({all}){over}", "aggregate")
declare("bool_or(bool) -> bool", "max({all}){over}", "aggregate")
_add("numeric_sum", _DecimalSums, _DecimalSums.sum, "sum(int8) -> numeric", "sum(numeric) -> numeric")
_add("numeric_avg", _DecimalSums, _DecimalSums.average, *(f"avg({one}) -> numeric" for one in _EXACT_TYPES))
_add("float_sum", _FloatSums, _FloatSums.sum, "sum(float8) -> float8")
_add("float4_sum", _FloatSums, lambda sums: sums.sum(lambda x, y: float4(x + y)), "sum(float4) -> float4")
_add("float_avg", _FloatSums, _FloatSums.average, "avg(float4) -> float8", "avg(float8) -> float8")
_add("interval_sum", _IntervalSums, lambda sums: str(sums.total) if sums.count else None, "sum(interval) -> interval")
_add(
    "interval_avg",
    _IntervalSums,
    lambda sums: interval_divide(str(sums.total), sums.count) if sums.count else None,
    "avg(interval) -> interval",
)
_add("string_agg", Collector, _joined, *(f"string_agg({t}, {t}) -> {t}" for t in ("text", "bytea")), is_strict=False)
_add_spread("var_pop", 0)
_add_spread("var_samp variance", 1)
_add_spread("stddev_pop", 0)
_add_spread("stddev_samp stddev", 1)
_add("regr_count", _FloatSums, lambda sums: len(sums.numbers) // 2, "regr_count(float8, float8) -> int8")
_add_regression("regr_sxx", lambda m: m.xx)
_add_regression("regr_syy", lambda m: m.yy)
_add_regression("regr_sxy", lambda m: m.xy)
_add_regression("regr_avgx", lambda m: m.x / m.n)
_add_regression("regr_avgy", lambda m: m.y / m.n)
_add_regression("regr_slope", lambda m: m.xy / m.xx)
_add_regression("regr_intercept", lambda m: (m.y - m.x * m.xy / m.xx) / m.n)
_add_regression("regr_r2", lambda m: 1.0 if m.xx and not m.yy else m.xy * m.xy / (m.xx and m.xx * m.yy))
_add_regression("covar_pop", lambda m: m.xy / m.n)
_add_regression("covar_samp", lambda m: m.xy / (m.n - 1))
_add_regression("corr", lambda m: m.xy / math.sqrt(m.xx and m.yy and m.xx * m.yy))
_add_bits("bit_and", operator.and_)
_add_bits("bit_or", operator.or_)
_add_bits("bit_xor", operator.xor)
