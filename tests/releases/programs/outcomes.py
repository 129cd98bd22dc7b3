"""What a program has seen, beside what is right. Each outcome is one line of JSON on the standard output."""

import json
from decimal import Decimal
from fractions import Fraction

from arithmetic import as_decimal


def attempt(call):
    try:
        return call()
    except Exception as error:
        return error


def _is_right(got, right):
    if not isinstance(right, Fraction) or not isinstance(got, int | float | Decimal):
        return got == right
    if as_decimal(right) is not None:
        return Fraction(str(got)) == right
    # No float has this value, and the last digits of an approximation are a matter of luck.
    return abs(Fraction(got) - right) <= abs(right) / 10**12


def report(kind, case, got, right):
    print(json.dumps({"kind": kind, "case": str(case), "got": f"{got!r:.200}", "is_right": _is_right(got, right)}))


def check(kind, case, call, right):
    report(kind, case, attempt(call), right)


def check_each(kind, case, call, rights):
    """Judge each row alone, because a release may have only some of them right."""
    got = attempt(lambda: list(call()))
    if isinstance(got, Exception) or len(got) != len(rights):
        got = [got] * len(rights)
    for place, right in enumerate(rights):
        report(kind, f"{case}, row {place}, expected {as_decimal(right) or right}", got[place], right)
