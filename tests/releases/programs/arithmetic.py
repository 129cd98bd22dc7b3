"""Generated rows and expressions, and their exact values. An expression is a column, a constant, or a tuple."""

import math
import operator
from decimal import Decimal
from fractions import Fraction

# The digits and places of the decimal columns. There are also the integers `count` and `shelf`.
COLUMNS = {"price": (9, 2), "cost": (9, 2), "rate": (8, 4), "wide": (30, 18)}
CONSTANTS = [3, 4, 7, 100, Decimal("0.1"), Decimal("1.19"), Decimal("-2.5"), Decimal(5)]
OPERATORS = {"+": operator.add, "-": operator.sub, "*": operator.mul, "/": operator.truediv, "%": operator.mod}


def rows_of(random):
    """Return rows with whole amounts, close amounts, NULL, and more places than are declared."""

    def amount(*places):
        return Decimal(random.choice([1, 1, -1]) * random.randrange(1, 10 ** random.randint(1, 5))).scaleb(
            -random.choice(places)
        )

    rows = []
    for number in range(1, 9):
        price = amount(0, 2, 2, 3)
        cost = random.choice([amount(0, 2), amount(2), price - Decimal("0.1"), None])
        row = {"price": price, "cost": cost, "rate": amount(2, 4), "wide": amount(1, 6)}
        rows.append(row | {"id": number, "count": random.randint(0, 9), "shelf": number % 2})
    return rows


def expression_of(random, depth):
    if depth == 0:
        return random.choice(list(COLUMNS))
    left = expression_of(random, depth - 1)
    right = random.choice(["count", random.choice(CONSTANTS), expression_of(random, random.randrange(depth))])
    match kind := random.choice([*"++--**//%", "round", "abs", "coalesce", "undo"]):
        case "round":
            return kind, left, random.randrange(4)
        case "abs":
            return kind, left
        case "coalesce":
            return kind, left, "rate"
        case "undo":
            return "*", ("/", left, right), right
    return kind, left, right


def build(expression, *, column, constant, functions):
    """Return an expression in the terms of a library."""
    if isinstance(expression, str):
        return column(expression)
    if not isinstance(expression, tuple):
        return constant(expression)
    kind, *operands = expression
    parts = [build(one, column=column, constant=constant, functions=functions) for one in operands]
    return (OPERATORS | functions)[kind](*parts)


def half_up(value, places):
    units = math.floor(abs(value) * 10**places + Fraction(1, 2))
    return Fraction(units if value > 0 else -units) / 10**places


def exact(expression, row):
    def strict(function):
        def call(*values):
            try:
                return None if None in values else function(*values)
            except ZeroDivisionError:
                return None

        return call

    functions = OPERATORS | {"%": lambda a, b: a - b * int(a / b), "round": half_up, "abs": abs}
    functions = {name: strict(function) for name, function in functions.items()}
    return build(
        expression,
        column=lambda name: None if row[name] is None else Fraction(row[name]),
        constant=Fraction,
        functions=functions | {"coalesce": lambda a, b: b if a is None else a},
    )


def aggregated(name, values):
    values = [one for one in values if one is not None]
    if not values:
        return None
    return sum(values) / len(values) if name == "avg" else sum(values)


def as_decimal(value):
    """Return a fraction as a decimal of at most 15 digits, which is what SQLite can store; otherwise None."""
    if value is None:
        return None
    short = Decimal(f"{float(value):.15g}")
    return short if short == value else None
