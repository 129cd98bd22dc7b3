"""Chooses an index for the conditions and the order of a query, and reads the rows that may match.

SQLite checks every condition again, so a plan may return too many rows, but never too few and none twice.

A virtual table gets the value of a comparison, but not its affinity (sqlite.org/datatype3.html, section 4.2). With a
numeric column that does not matter: the value is converted. With another column it depends on the other operand: the
column's '02134' equals 2134 from a numeric column, and its '2134' also equals the parameter 2134. Only texts that look
like numbers are affected, so a plan reads those as well whenever SQLite may convert them.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

import apsw

from quorate.base.common.range_messages import Span
from quorate.base.common.range_values import encode_ordered
from quorate.sql.tables.schema import AFTER, Index, Row, Table
from quorate.sql.tables.work import Work

_OPERATORS: Final = {
    apsw.SQLITE_INDEX_CONSTRAINT_EQ: "=",
    apsw.SQLITE_INDEX_CONSTRAINT_GT: ">",
    apsw.SQLITE_INDEX_CONSTRAINT_GE: ">=",
    apsw.SQLITE_INDEX_CONSTRAINT_LT: "<",
    apsw.SQLITE_INDEX_CONSTRAINT_LE: "<=",
}
_BOUNDS: Final = (">", ">=", "<", "<=")
NUMERIC_AFFINITIES: Final = ("INTEGER", "REAL", "NUMERIC")
_ASSUMED_ROW_COUNT: Final = 1_000_000
_ASSUMED_LIST_COUNT: Final = 4
_COMBINATION_COUNT_MAX: Final = 1_000
"""Lists of IN on further columns are not used if they would give more prefixes than this."""
_LOOKUP_COUNT: Final = 128
# The texts that can be numbers begin with white space, a sign, a point or a digit. Infinity is 'Inf' as a text.
_TEXTS: Final = encode_ordered([""])[:1]
_NUMBER_TEXTS_END: Final = encode_ordered([":"])
_INFINITY_TEXT_END: Final = encode_ordered(["Inf"]) + AFTER


@dataclass(frozen=True, slots=True)
class Plan:
    """How to read a table."""

    table: Table
    index: Index
    # The column and the operator of each value that SQLite passes, in the order of the index.
    conditions: tuple[tuple[int, str], ...]
    # The order that was promised to SQLite: columns, and whether each is descending.
    order: tuple[tuple[int, bool], ...]
    is_reverse: bool
    # The prefix of all keys of the index.
    prefix: bytes

    def __str__(self) -> str:
        words = [operator for _column, operator in self.conditions] + ["DESC"] * self.is_reverse
        return f"{self.index.name}:{' '.join(words)}"


def choose_plan(table: Table, info: apsw.IndexInfo, *, uses_conditions: bool, splits_lists: bool) -> Plan:
    """Return the cheapest plan, and describe it in `info`."""
    usable: dict[tuple[int, str], int] = {}
    for at in range(info.nConstraint if uses_conditions else 0):
        operator = _OPERATORS.get(info.get_aConstraint_op(at))
        if operator and info.get_aConstraint_usable(at) and info.get_aConstraint_collation(at) == "BINARY":
            is_list = info.get_aConstraintUsage_in(at) and not splits_lists
            usable[info.get_aConstraint_iColumn(at), "IN" if is_list else operator] = at
    order = tuple((info.get_aOrderBy_iColumn(at), info.get_aOrderBy_desc(at)) for at in range(info.nOrderBy))
    plans = [_plan_for(table, index, usable, order) for index in table.indexes if index.name not in table.incomplete]
    cost, info.estimatedRows, plan = min(plans, key=lambda one: one[0])
    info.estimatedCost, info.orderByConsumed, info.idxStr = float(cost), bool(plan.order), str(plan)
    for place, condition in enumerate(plan.conditions, 1):
        info.set_aConstraintUsage_argvIndex(usable[condition], place)
        if condition[1] == "IN":
            # Given one value at a time, SQLite would check the rows with `=`, and lose the affinity of a subquery.
            info.set_aConstraintUsage_in(usable[condition], True)  # noqa: FBT003  (apsw has no keyword)
    return plan


def _plan_for(
    table: Table, index: Index, usable: dict[tuple[int, str], int], order: tuple[tuple[int, bool], ...]
) -> tuple[int, int, Plan]:
    """Return the cost of reading an index, the expected number of rows, and the plan."""
    used: list[tuple[int, str]] = []
    row_count, prefix_count = _ASSUMED_ROW_COUNT, 1
    columns = index.columns + table.primary.columns
    for column in index.columns if index.is_unique else columns:
        equality = next((one for one in [(column, "="), (column, "IN")] if one in usable), None)
        if equality in used:  # the index has a column of the primary key twice
            break
        if equality is None:
            bounds = [(column, operator) for operator in _BOUNDS if (column, operator) in usable]
            used, row_count = used + bounds, row_count // 8 ** len(bounds)
            break
        used.append(equality)
        prefix_count *= _ASSUMED_LIST_COUNT if equality[1] == "IN" else 1
        row_count = 0 if index.is_unique and len(used) == len(index.columns) else 1 + row_count // 1_000
    row_count = (1 + row_count) * prefix_count
    fixed = {column for column, operator in used if operator == "="}
    keyed = [column for column in dict.fromkeys(columns) if column not in fixed]
    wanted = [(column, is_descending) for column, is_descending in order if column not in fixed][: len(keyed)]
    is_reverse = bool(wanted) and wanted[0][1]
    is_sorted = wanted == [(column, is_reverse) for column in keyed[: len(wanted)]]
    plan = Plan(table, index, tuple(used), order if is_sorted else (), is_sorted and is_reverse, index.key())
    return row_count * (1 if index is table.primary else 2) * (1 if is_sorted else 3), row_count, plan


def read_rows(plan: Plan, work: Work, values: Row, to_number: Callable[[str], Any], *, is_alone: bool) -> Iterator[Row]:
    """Return the rows of a plan in its order.

    Args:
        plan: The plan.
        work: The transaction.
        values: One for each condition; for IN, a set.
        to_number: Converts a text as a numeric column does.
        is_alone: The statement has read no other table, so that no value can come from a column.
    """
    table, index = plan.table, plan.index
    # The prefixes of the keys that are equal so far, and the spans of texts that may become equal by a conversion.
    prefixes, converted = [plan.prefix], []
    bounds: list[tuple[str, Any]] = []
    equal_count, is_numeric = 0, False
    for (column, operator), given in zip(plan.conditions, values, strict=True):
        is_numeric = table.affinities[column] in NUMERIC_AFFINITIES
        choices = [one for one in (given if operator == "IN" else [given]) if one is not None]
        if not choices:
            return iter(())
        if is_numeric:
            choices = [to_number(one) if isinstance(one, str) else one for one in choices]
        if operator in _BOUNDS:
            bounds.append((operator, choices[0]))
            continue
        if min(len(prefixes), len(choices)) > 1 and len(prefixes) * len(choices) > _COMBINATION_COUNT_MAX:
            break
        if not is_numeric and (numbers := [one for one in choices if isinstance(one, int | float)]):
            converted += [(prefix + _TEXTS, prefix + _number_texts_end(max(numbers))) for prefix in prefixes]
        encoded = sorted({encode_ordered([one]) for one in choices})
        prefixes = [prefix + one for prefix in prefixes for one in encoded]
        equal_count += 1
    if index.is_unique and equal_count == len(index.columns) and not converted:
        return _look_up(plan, work, prefixes[::-1] if plan.is_reverse else prefixes)
    within = _within(bounds, is_numeric=is_numeric, is_alone=is_alone)
    spans = [(prefix + start, prefix + end) for prefix in prefixes for start, end in within]
    rows = table.scan(work, index, spans + converted, is_reverse=plan.is_reverse)
    # The order relies on one stored value for each `=`, but 1, '1' and '01' may all be equal to 1.
    if plan.order and converted and next(table.scan(work, index, converted), None):
        return iter(_sorted(list(rows), plan.order))
    return rows


def _look_up(plan: Plan, work: Work, keys: list[bytes]) -> Iterator[Row]:
    if len(keys) <= _LOOKUP_COUNT:
        return iter(plan.table.find(work, plan.index, keys))
    parts = (keys[at : at + _LOOKUP_COUNT] for at in range(0, len(keys), _LOOKUP_COUNT))
    return chain.from_iterable(plan.table.find(work, plan.index, part) for part in parts)


def _within(bounds: list[tuple[str, Any]], *, is_numeric: bool, is_alone: bool) -> list[Span]:
    """Return spans with the encoded values of a column that may satisfy some inequalities."""
    start, end, texts_end = b"", AFTER, AFTER
    spans = []
    for operator, value in bounds:
        bound = encode_ordered([value]) + AFTER * (operator in (">", "<="))
        if operator[0] == ">":  # a conversion makes texts smaller, so it adds no match
            start = max(start, bound)
            if operator == ">=" and isinstance(value, str) and "Inf".startswith(value):  # from GLOB 'I*'
                spans.append((encode_ordered([math.inf]), encode_ordered([math.inf]) + AFTER))
            continue
        end = min(end, bound)
        # A text from a numeric column, such as a date, also makes the comparison numeric. Numbers are below all texts.
        may_convert = not is_numeric and (isinstance(value, int | float) or not is_alone)
        texts_end = min(texts_end, max(bound, _number_texts_end(value)) if may_convert else bound)
    return [*spans, (start, end), (max(start, _TEXTS), texts_end)]


def _number_texts_end(value: Any) -> bytes:
    return _INFINITY_TEXT_END if value == math.inf else _NUMBER_TEXTS_END


def _sorted(rows: list[Row], order: tuple[tuple[int, bool], ...]) -> list[Row]:
    for column, is_descending in reversed(order):
        rows.sort(key=lambda row: encode_ordered([row[column]]), reverse=is_descending)
    return rows
