"""Reads numbers, dates and truth values as spreadsheets write them. Nothing is guessed from one cell.

A *notation* is a function that returns the standard text for a cell, or None. A column is read in the notations that
fit all its cells. If two of those disagree about a cell, as for 1,234 or 01/02/2024, the user must choose.
"""

import re
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Final, TypeAlias

Notation: TypeAlias = Callable[[str], str | None]

_GAPS: Final = " \xa0\u202f\u2009'’"
_EXPONENT: Final = r"([eE][-+]?\d{1,3})?"
_NUMBERS: Final = {
    ".": re.compile(rf"\A([-+]?)([1-9]\d{{0,2}}(?:[,{_GAPS}]\d{{3}})+|\d*)(?:\.(\d+))?{_EXPONENT}", re.ASCII),
    ",": re.compile(rf"\A([-+]?)([1-9]\d{{0,2}}(?:[.{_GAPS}]\d{{3}})+|\d*)(?:,(\d+))?{_EXPONENT}", re.ASCII),
}
_CLOCK: Final = re.compile(r"(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,6}))?)?\s?([ap]m)?\s?(z|[-+]\d\d(?::?\d\d)?)?")
_DATE: Final = re.compile(r"(\d{1,4})([-./]) ?(\d\d?)\2 ?(\d{1,4})(?:(?:t|,? +)(.+))?")
INFINITY: Final = re.compile(r"[-+]?inf(?:inity)?", re.IGNORECASE | re.ASCII)
_NOT_DIGITS: Final = re.compile(r"\D")
# A leading zero, an exponent, or the spaces of a telephone number.
_MAY_BE_CODE: Final = re.compile(r"\A[-+−]?0\d|[eE]|\A[^., ]* [^.,]*\Z")
_PLAIN_DECIMAL: Final = re.compile(r"-?\d+[.,]\d+", re.ASCII)
# Versions such as 2024.1.5.
_SHORT_PARTS: Final = re.compile(r"\d{4}\.(?:\d\.\d\d?|\d\d\.\d)|\d{4}-(?:\d-\d\d?|\d\d-\d)")
_TRUTHS: Final = dict.fromkeys(("true", "t", "yes", "y", "1"), "1") | dict.fromkeys(("false", "f", "no", "n", "0"), "0")


def _number(point: str, cell: str) -> str | None:
    if not (found := _NUMBERS[point].fullmatch(cell.replace("−", "-"))) or not (found[2] or found[3]):
        return None
    sign, whole, fraction, exponent = found.groups("")
    return sign.strip("+") + (re.sub(r"\D", "", whole) or "0") + f".{fraction}" * bool(fraction) + exponent


def _float(point: str, cell: str) -> str | None:
    return cell if INFINITY.fullmatch(cell) else _number(point, cell)


def _integer(point: str, cell: str) -> str | None:
    """An exponent is refused, because a spreadsheet writes one when it has dropped digits of an id."""
    found = re.fullmatch(r"(-?\d{1,19})(?:\.0+)?", _number(point, cell) or "")
    return found[1] if found and -(2**63) <= int(found[1]) < 2**63 else None


def _time(cell: str) -> str | None:
    if not (found := _CLOCK.fullmatch(cell.lower())):
        return None
    hour, minute, second, fraction, half, zone = found.groups("")
    hours = int(hour) % 12 + 12 * (half == "pm") if half and int(hour) <= 12 else int(hour)
    try:
        return str(time.fromisoformat(f"{hours:02}:{minute}:{second or '00'}.{fraction or 0}{zone.upper()}"))
    except ValueError:
        return None


def _moment(order: str, cell: str) -> str | None:
    if not (found := _DATE.fullmatch(cell.lower())):
        return None
    order = "ymd" if len(found[1]) == 4 else order
    year, month, day = (found.group(1, 3, 4)[order.index(letter)] for letter in "ymd")
    clock = _time(found[5] or "0:00")
    try:
        return f"{date(int(year), int(month), int(day))} {clock}" if clock and len(year) == 4 else None
    except ValueError:
        return None


def _day(order: str, cell: str) -> str | None:
    day, _, clock = (_moment(order, cell) or "").partition(" ")
    return day if clock == "00:00:00" else None


def notations(kind: str, *, points: str, orders: tuple[str, ...]) -> list[Notation]:
    """Return the possible notations for a type; none if its cells are taken as they are."""
    if kind in {"float4", "float8"}:
        return [partial(_float, point) for point in points]
    if kind in {"int2", "int4", "int8", "numeric"}:
        return [partial(_integer if kind.startswith("int") else _number, point) for point in points]
    if kind in {"date", "timestamp", "timestamptz"}:
        return [partial(_day if kind == "date" else _moment, order) for order in orders]
    if kind == "bool":
        return [lambda cell: _TRUTHS.get(cell.lower())]
    return [_time] * (kind == "time")


def keeps_meaning(kind: str, cell: str, text: str) -> bool:
    """Return whether a cell is certainly a value of a type, and not a code that only looks like one.

    `text` is the standard text for the cell. The zeros at the end of 4.50 do not make it a code.
    """
    cell = cell.strip()
    if kind == "date":
        return len(_NOT_DIGITS.sub("", cell)) <= 8 and not _SHORT_PARTS.fullmatch(cell)
    if kind == "timestamptz":
        return not datetime.fromisoformat(text).utcoffset() and not _SHORT_PARTS.fullmatch(cell)
    if _MAY_BE_CODE.search(cell):
        return False
    # 12.00 is a decimal, although an integer has its value.
    return kind == "numeric" or _NOT_DIGITS.sub("", cell) == text.lstrip("-")


def is_exact_decimal(cell: str, *, has_decimals: bool) -> bool:
    """Return whether a cell is a plain decimal whose value a column keeps. Without `has_decimals` it stores a float."""
    if not _PLAIN_DECIMAL.fullmatch(cell):
        return False
    value = Decimal(cell.replace(",", "."))
    return has_decimals or Decimal(repr(float(value))) == value


class Reading:
    """What the cells of one column have in common, if it has a certain type."""

    def __init__(self, kind: str, possible: list[Notation]) -> None:
        self.kind, self._possible = kind, possible
        # The line and the text of the first cell that fits no remaining notation, and of one that fits two.
        self.misfit: tuple[int, str] | None = None
        self.doubt: tuple[int, str] | None = None

    def note(self, line: int, cell: str) -> None:
        """Consider a cell that is not empty."""
        if self._possible:
            results = [read(cell) for read in self._possible]
            if None in results:
                self._possible = [read for read, text in zip(self._possible, results, strict=True) if text]
                self.misfit, self.doubt = None if self._possible else (line, cell), None
            elif results[0] != results[-1]:
                self.doubt = self.doubt or (line, cell)

    def value(self, cell: str) -> str:
        """Return the standard text for a cell."""
        return (self._possible and self._possible[0](cell.strip())) or cell
