"""Lists of floats for the fast forms of aggregates. They have the results of the exact functions, which they call."""

from array import array
from typing import Any, Self, cast

from quorate.sqlbase.values.signatures import IMPLEMENTATIONS, function


@function(role="aggregate", is_strict=False, is_storable=False)
class _Floats(array[float]):
    """Collects numbers without running Python code for each. It takes no NULL."""

    def __new__(cls) -> Self:
        return cast("Self", super().__new__(cls, "d"))

    step = array.append
    inverse = array.remove

    def final(self) -> bytes | None:
        return self.tobytes() or None

    value = final


def _result_of(aggregate: str, listed: bytes) -> Any:
    sums = IMPLEMENTATIONS[aggregate].function()
    sums.numbers.frombytes(listed)
    return sums.final()


@function(is_storable=False)
def _sum_of_floats(listed: bytes) -> Any:
    return _result_of("pg_float_sum", listed)


@function(is_storable=False)
def _avg_of_floats(listed: bytes) -> Any:
    return _result_of("pg_float_avg", listed)


@function(is_storable=False)
def _percentile_of_floats(listed: bytes, fraction: float) -> Any:
    percentile = IMPLEMENTATIONS["pg_interpolation"].function()
    percentile.rows.extend([("float8,float8", fraction, one) for one in sorted(array("d", listed))])
    return percentile.final()
