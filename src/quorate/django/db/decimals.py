"""Decimal arithmetic on SQLite's numbers. An integer is exact, and a float stands for its first 15 digits."""

import decimal
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

_EXACT: Final = decimal.Context(prec=700, rounding=decimal.ROUND_HALF_UP, traps=[])
_OPERATIONS: Final[dict[str, Callable[[Decimal, Decimal], Decimal]]] = {
    "+": _EXACT.add,
    "-": _EXACT.subtract,
    "*": _EXACT.multiply,
    "/": decimal.Context(prec=40, traps=[]).divide,
    "mod": _EXACT.remainder,
    "round": lambda value, places: rounded(value, int(places)),
}


def decimal_of(value: Any) -> Decimal:
    """Return what a value of SQLite stands for."""
    return _EXACT.create_decimal(f"{value:.15g}" if isinstance(value, float) else value)


def rounded(value: Decimal, places: int) -> Decimal:
    """Round halves away from zero."""
    return _EXACT.quantize(value, Decimal(1).scaleb(-places))


def _number(value: Decimal) -> float | None:
    if not value.is_finite():  # as SQLite's own division by zero
        return None
    return int(value) if value == value.to_integral_value() and abs(value) < 2**63 else float(value)


def _calculate(operation: str, left: Any, right: Any) -> float | None:
    return (
        None if left is None or right is None else _number(_OPERATIONS[operation](decimal_of(left), decimal_of(right)))
    )


class _Sum:
    def __init__(self) -> None:
        self._total, self._count = Decimal(0), 0

    def step(self, value: Any, sign: int = 1) -> None:
        if value is not None:
            self._total = _EXACT.fma(decimal_of(value), sign, self._total)
            self._count += sign

    def inverse(self, value: Any) -> None:
        self.step(value, -1)

    def value(self) -> float | None:
        return _number(self._total) if self._count else None

    def finalize(self) -> float | None:
        return self.value()


class _Average(_Sum):
    def value(self) -> float | None:
        return _number(_OPERATIONS["/"](self._total, Decimal(self._count)))


def register(connection: Any) -> None:
    """Give a connection the functions that `compiler` uses."""
    connection.create_function("quorate_decimal", 3, _calculate, deterministic=True)
    connection.create_window_function("quorate_decimal_sum", 1, _Sum)
    connection.create_window_function("quorate_decimal_avg", 1, _Average)
