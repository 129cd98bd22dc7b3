"""The aggregates with WITHIN GROUP. The compiler passes the sorted value as the last argument, in its order."""

import itertools
import json
import math
from functools import partial
from typing import Any

from quorate.sqlbase.values.aggregates import Collector
from quorate.sqlbase.values.collations import collation_of, equality_key
from quorate.sqlbase.values.floats import checked
from quorate.sqlbase.values.forms import FORMS
from quorate.sqlbase.values.intervals import interval_add, interval_multiply
from quorate.sqlbase.values.signatures import SIGNATURES, function
from quorate.sqlbase.values.types import SqlType, sql_error


@function(
    "percentile_disc(float8, element) -> element",
    "percentile_disc(float8[], element) -> array",
    role="aggregate",
    with_types=True,
)
class _Percentile(Collector):
    def value(self) -> Any:
        if not self.rows:
            return None
        types, wanted, _ = self.rows[0]
        if isinstance(wanted, str) and (pack := FORMS[types.partition(",")[2] + "[]"].pack):
            return pack(self._each(json.loads(wanted)))
        return self._each(wanted)

    def _each(self, wanted: Any) -> Any:
        if isinstance(wanted, list):
            return list(map(self._each, wanted))
        if wanted is not None and not 0 <= wanted <= 1:
            raise sql_error("22003", f"percentile value {wanted} is not between 0 and 1")
        return None if wanted is None else self.at(wanted)

    def at(self, fraction: float) -> Any:
        return self.rows[max(math.ceil(fraction * len(self.rows)) - 1, 0)][-1]


@function(
    *(f"percentile_cont(float8{s}, {name}) -> {name}{s}" for name in ("float8", "interval") for s in ("", "[]")),
    role="aggregate",
    with_types=True,
)
class _Interpolation(_Percentile):
    def at(self, fraction: float) -> Any:
        place = fraction * (len(self.rows) - 1)
        low, high = self.rows[math.floor(place)][-1], self.rows[math.ceil(place)][-1]
        if not place % 1:
            return low
        if isinstance(low, str):
            return interval_add(low, interval_multiply(interval_add(high, low, -1), place % 1))
        return checked(low + place % 1 * (high - low), low, high)


@function("mode(element) -> element", role="aggregate", with_types=True)
class _Mode(Collector):
    def value(self) -> Any:
        if not self.rows:
            return None
        key = partial(equality_key, collation_of(SqlType(self.rows[0][0])))
        groups = itertools.groupby((value for _, value in self.rows), key)
        return max((list(group) for _, group in groups), key=len)[0]


for _name in ("percentile_disc", "percentile_cont", "mode"):
    SIGNATURES[f"{_name} within group"] = SIGNATURES.pop(_name)
