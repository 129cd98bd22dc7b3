"""Quotients of decimals. They have too many digits for `Units`, unless they are rounded at once."""

from typing import Final

from quorate.sql.typed.fast.decimals import SCALE_MAX, of_units, rescaled
from quorate.sql.typed.fast.natives import Native, Units, merged, unless
from quorate.sql.typed.fast.numbers import is_beyond

_DIVIDEND_MAX: Final = 10**14
# The places of the quotients from about 0.0001 to 100,000,000.
_USUAL_PLACES: Final = (12, 16, 20)
# The long division computes each operand a dozen times. For a longer one, a call of Python costs less.
_OPERAND_LENGTH_MAX: Final = 300


def cut_quotient(dividend: Units, divisor: Units, scale: int, rounding: str) -> Native | None:
    """Return a quotient that is cut after some places, for a rounding to fewer.

    PostgreSQL first rounds it to at least 16 digits. That changes none of these places if the integer that is divided
    has at most 14.
    """
    common = max(dividend.scale, divisor.scale + scale)
    if common > SCALE_MAX:
        return None
    left = rescaled(dividend, common)
    right = rescaled(divisor, common - scale)
    doubts = merged([left.all_doubts, right.all_doubts, (is_beyond(left.sql, _DIVIDEND_MAX), f"{right.sql} = 0")])
    if rounding in ("floor", "ceil", "ceiling"):  # one more digit tells whether something was cut
        sql = f"({left.sql} / {right.sql} * 10 + sign({left.sql} % {right.sql}) * sign({right.sql}))"
        return of_units(Units(sql, scale + 1, str(scale + 1), 10 * _DIVIDEND_MAX + 1, doubts))
    return of_units(Units(f"({left.sql} / {right.sql})", scale, str(scale), _DIVIDEND_MAX, doubts))


def _leading_group(digits: str) -> tuple[str, str]:
    """Return the place and the value of the first digit in base 10,000."""
    return f"(length({digits}) - 1) / 4", f"(substr({digits}, 1, (length({digits}) - 1) % 4 + 1) + 0)"


def whole_quotient(dividend: Units, divisor: Units, exact: str) -> str | None:
    """Return the text of a quotient with the places of `numeric_divide`, by a long division in two steps."""
    scale = max(dividend.scale, divisor.scale)
    if scale > min(_USUAL_PLACES) or max(len(dividend.sql), len(divisor.sql)) > _OPERAND_LENGTH_MAX:
        return None
    left = rescaled(dividend, scale)
    right = rescaled(divisor, scale)
    top = f"abs({left.sql})"
    bottom = right.sql
    padding = 10 ** (-scale % 4)
    place, first = _leading_group(f"{top} * {padding}")
    other_place, other_first = _leading_group(f"{bottom} * {padding}")
    place = f"iif({left.sql} = 0, {(scale + 3) // 4}, {place})"
    cases = []
    for count in _USUAL_PLACES:
        step = 10 ** (count // 2)
        rest = f"{top} % {bottom} * {step}"
        parts = f"iif({left.sql} < 0, '-', ''), {top} / {bottom}, {rest} / {bottom}"
        last = f"({rest} % {bottom} * {step} + {bottom} / 2) / {bottom}"
        text = f"format('%s%d.%0{count // 2}d%0{count // 2}d', {parts}, {last})"
        # With a larger divisor, a step could overflow, or the rounding could carry.
        cases.append(f"WHEN {count} THEN iif({bottom} < {min(step, 2**62 // step)}, {text})")
    quick = f"CASE 16 - 4 * ({place} - {other_place} - ({first} <= {other_first})) {' '.join(cases)} END"
    doubts = merged([left.all_doubts, right.all_doubts, (is_beyond(left.sql, _DIVIDEND_MAX), f"{bottom} < 1")])
    return unless(doubts, f"iif({left.sql} + {bottom} NOTNULL, coalesce({quick}, {exact}))", exact)
