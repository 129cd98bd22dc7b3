"""Exact decimal arithmetic that needs only SQLite's own functions, for the old backends of Django and SQLAlchemy.

Applications put the text of their queries into views and indexes, and every client and node must be able to read those.

SQLite stores a decimal as an integer or as the nearest float. One operation on such floats is wrong by less than half a
unit of its 15th digit, so rounding there restores the exact result. The rounding follows the size of the operands and
not the declared places of their columns, because SQLite also stores values with more places.

An index serves only queries with the same formula. So a change of a formula leaves the stored indexes unused.
"""

from collections.abc import Callable
from string import Formatter
from typing import Any, Final, NamedTuple

_TEXT_LENGTH_MAX: Final = 100_000
_PARAMETER_COUNT_MAX: Final = 1_000
# A float can count units of this many places, and still has room for the whole digits of most amounts.
_UNIT_PLACES_MAX: Final = 12
_UNIT_PLACES_DEFAULT: Final = 8


class Fragment(NamedTuple):
    """A piece of SQL, and the parameters of its placeholders."""

    text: str
    params: tuple[Any, ...] = ()


class Amount(NamedTuple):
    """A compiled expression.

    SQL has no variables, so a formula must repeat its operands to learn their size. It repeats the short `estimate`,
    which leaves out the rounding, so that the text does not double with each operation. An estimate that gives an
    integer is exact.
    """

    value: Fragment
    estimate: Fragment
    may_be_endless: bool = False  # as 1 / 3


def fill(template: str, *parts: Fragment) -> Fragment:
    """Put fragments into the numbered fields of a template."""
    params: list[Any] = []
    for _, field, _, _ in Formatter().parse(template):
        if field:
            params += parts[int(field)].params
    return Fragment(template.format(*(part.text for part in parts)), tuple(params))


def are_too_large(*operands: Amount) -> bool:
    """Return whether a formula that repeats some operands would approach the limits of a statement."""
    return any(
        len(one.value.text) > _TEXT_LENGTH_MAX or len(one.value.params) > _PARAMETER_COUNT_MAX for one in operands
    )


def call(operation: str, left: Amount, right: Amount) -> Amount:
    """Return an operation as a call of `decimals`, which names each operand once."""
    value = fill(f"quorate_decimal('{operation}', {{0}}, {{1}})", left.value, right.value)
    return Amount(value, value, may_be_endless=True)


def _printed(conversion: str, precision: Fragment, value: Fragment) -> Fragment:
    # `char(37)` is the percent sign, which Django takes for a placeholder. `printf` shows NULL as 0, so NULL passes
    # through it as infinity. Unlike `round`, this gives an integer for a whole number, as a column does.
    text = fill(f"printf(char(37) || '!.*{conversion}', {{0}}, ifnull({{1}}, 9e999))", precision, value)
    return fill("CAST(nullif({0}, 'Inf') AS NUMERIC)", text)


def _first_digits(value: Fragment) -> Fragment:
    return _printed("g", Fragment("15"), value)


def _sure_places(size: Fragment) -> Fragment:
    """Return how many places of a sum are right, given the sum of the absolute values of its terms.

    The error is at most size / 2 ** 52, which is less than half a unit while the size is below 10 ** 15.35 units.
    """
    return fill("CAST(15.32 - log10({0} + 1e-40) AS INTEGER)", size)


def _unless_integer(estimate: Fragment, value: Fragment) -> Fragment:
    return fill("iif(typeof({0}) = 'integer', {0}, {1})", estimate, value)


def _close_estimate(amount: Amount) -> Fragment:
    return amount.estimate if amount.may_be_endless else amount.value


# Rounding an endless number loses digits: 10 / 3 * 3 would be 9.99999999999999. So these two round a result only if its
# last two sure digits are zero, which shows that it has an end.


def _endless_product(value: Fragment, estimate: Fragment) -> Fragment:
    digits = fill("iif(printf(char(37) || '.13g', {0}) = printf(char(37) || '.15g', {0}), 15, 18)", estimate)
    return _printed("g", digits, value)


def _endless_sum(value: Fragment, estimate: Fragment, size: Fragment) -> Fragment:
    sure = _sure_places(fill("2 * ({0})", size))
    return _printed("f", fill("{0} + iif(mod(round({1} * pow(10, {0})), 100) = 0, 0, 18)", sure, estimate), value)


def _add(sign: str, left: Amount, right: Amount) -> Amount:
    template = f"({{0}} {sign} {{1}})"
    value = fill(template, left.value, right.value)
    size = fill("abs({0}) + abs({1})", left.estimate, right.estimate)
    if left.may_be_endless or right.may_be_endless:
        estimate = fill(template, _close_estimate(left), _close_estimate(right))
        return Amount(_unless_integer(estimate, _endless_sum(value, estimate, size)), estimate, may_be_endless=True)
    estimate = fill(template, left.estimate, right.estimate)
    return Amount(_unless_integer(estimate, _printed("f", _sure_places(size), value)), estimate)


def _multiply(left: Amount, right: Amount) -> Amount:
    value = fill("({0} * {1})", left.value, right.value)
    if left.may_be_endless or right.may_be_endless:
        estimate = fill("({0} * {1})", _close_estimate(left), _close_estimate(right))
        return Amount(_unless_integer(estimate, _endless_product(value, estimate)), estimate, may_be_endless=True)
    estimate = fill("({0} * {1})", left.estimate, right.estimate)
    return Amount(_unless_integer(estimate, _first_digits(value)), estimate)


def divide(left: Amount, right: Amount, *, has_end: bool = False) -> Amount:
    """Return a quotient. `has_end` says that the divisor is a constant such as 4 or 100."""
    template = "({0} * 1.0 / {1})"
    value = fill(template, left.value, right.value)
    may_be_endless = left.may_be_endless or not has_end
    if may_be_endless:
        estimate = fill(template, _close_estimate(left), _close_estimate(right))
        value = _endless_product(value, estimate)
    else:
        estimate = fill(template, left.estimate, right.estimate)
        value = _first_digits(value)
    whole = "iif(typeof({0} / {1}) = 'integer' AND {0} / {1} * {1} = {0}, {0} / {1}, {2})"
    return Amount(fill(whole, left.estimate, right.estimate, value), estimate, may_be_endless)


def _remainder(left: Amount, right: Amount) -> Amount:
    scale = fill("pow(10, {0})", _sure_places(fill("abs({0}) + abs({1})", left.estimate, right.estimate)))
    of_units = fill("mod(round({0} * {2}), round({1} * {2})) / {2}", left.value, right.value, scale)
    of_integers = fill("({0} - {0} / {1} * {1})", left.estimate, right.estimate)
    value = _unless_integer(of_integers, _first_digits(of_units))
    return Amount(value, value)


def _round(amount: Amount, places: Amount) -> Amount:
    # SQLite rounds 2.675 down, because its float is a little less. The float of 267.5 is exact.
    units = _first_digits(fill("{0} * pow(10, {1})", amount.value, places.value))
    value = _first_digits(fill("round({0}) / pow(10, {1})", units, places.value))
    estimate = fill("round({0} * 1.000000000000001, {1})", amount.estimate, places.value)
    unless_whole = "iif(typeof({0}) = 'integer' AND {1} >= 0, {0}, {2})"
    return Amount(
        fill(unless_whole, amount.estimate, places.value, value),
        fill(unless_whole, amount.estimate, places.value, estimate),
    )


def calculate(operation: str, left: Amount, right: Amount) -> Amount:
    """Return the formula for one of "+", "-", "*", "/", "mod" and "round"."""
    match operation:
        case "*":
            return _multiply(left, right)
        case "/":
            return divide(left, right)
        case "mod":
            return _remainder(left, right)
        case "round":
            return _round(left, right)
    return _add(operation, left, right)


class Summands(NamedTuple):
    """The argument of a sum or an average."""

    amount: Amount
    aggregate: Callable[[str, Fragment], Fragment]
    """Calls the function with a name, with the DISTINCT, FILTER and OVER of the query."""
    places: int | None = None
    is_distinct: bool = False
    is_short: bool = False
    """Whether it is a column of at most 15 digits, which allows a faster formula."""


def total(summands: Summands) -> Amount:
    """Return a sum. SQLite compensates for the errors of its additions, so only those of the stored floats remain."""
    amount = summands.amount
    aggregate = summands.aggregate
    floats = aggregate("total", amount.value)
    # Estimates can differ where the values are equal, which DISTINCT would notice.
    term = amount.value if summands.is_distinct else amount.estimate
    size = aggregate("total", fill("abs({0})", term))
    if summands.is_short or summands.is_distinct:
        estimate = floats = aggregate("sum", term)
    else:  # `sum` fails if integers overflow, but the sums of their halves do not
        estimate = fill(
            "iif({0}, {1}, {2} * 4294967296 + {3})",
            aggregate("max", fill("typeof({0}) IN ('real', 'text')", term)),
            aggregate("total", term),
            aggregate("sum", fill("{0} >> 32", term)),
            aggregate("sum", fill("{0} & 4294967295", term)),
        )
    value = _endless_sum(floats, floats, size) if amount.may_be_endless else _exact_total(summands, floats, size)
    return Amount(fill("iif(typeof({0}) = 'real', {1}, {0})", estimate, value), estimate, amount.may_be_endless)


def _exact_total(summands: Summands, floats: Fragment, size: Fragment) -> Fragment:
    """Round a sum of floats. If its terms are too many or too large for that to keep their places, add whole units."""
    places = summands.places
    if places is None or places > _UNIT_PLACES_MAX:
        places = _UNIT_PLACES_DEFAULT
    needs_units = fill(f"{{0}} > 2e{15 - places}", size)
    if not summands.is_short:
        largest = summands.aggregate("max", fill("abs({0})", summands.amount.estimate))
        needs_units = fill(f"{{0}} AND {{1}} < 2e{15 - places}", needs_units, largest)
    units = summands.aggregate("total", fill(f"round({{0}} * 1e{places})", summands.amount.value))
    return fill(f"iif({{0}}, {{1}} / 1e{places}, {{2}})", needs_units, units, _printed("f", _sure_places(size), floats))


def average(summands: Summands) -> Amount:
    """Return an average."""
    count = summands.aggregate("count", summands.amount.value)
    return divide(total(summands), Amount(count, count))


def near(plain: Fragment, *, lowest: Fragment | None, highest: Fragment | None, addition_count: int) -> Fragment:
    """Return a condition on a sum of products in floats that holds wherever its exact value is within some bounds.

    Beside the exact comparison it changes no answer, but an index on the plain expression can serve it. The error of a
    product is relative to its result. That of an addition is relative to its operands, and below 1 for 15 digits.
    """
    margin = f"(min(abs({{1}} * 1e-12), 1e300) + {addition_count})"
    conditions = [
        fill(f"{{0}} {comparison} {{1}} {sign} {margin}", plain, bound)
        for comparison, sign, bound in ((">=", "-", lowest), ("<=", "+", highest))
        if bound is not None
    ]
    return conditions[0] if len(conditions) == 1 else fill("{0} AND {1}", *conditions)
