"""Decimals as integers of 64 bits."""

from typing import Final

from quorate.sql.typed.fast.natives import Native, Units, merged
from quorate.sql.typed.fast.numbers import BOUNDS, ROUNDER, is_beyond
from quorate.sql.typed.fast.rules import Application, rule
from quorate.sqlbase.values import SqlType

SCALE_MAX: Final = 18
# A float keeps 15 digits. Reading a text may cost one more bit.
_FLOAT_BOUND: Final = 10**15 - 1
_TEXT_BOUND: Final = 10**14
# Far below the infinity of floats, which could turn into NULL.
_BOUND_MAX: Final = 10**200
_GUESSED_SCALE: Final = 6


def _nearest(sql: str, scale: int) -> str:
    return f"(CAST({sql} * 1e{scale} + {ROUNDER}.0 AS INTEGER) - {ROUNDER})"


def of_float(sql: str, precision: int, scale: int) -> Native:
    """Return the decimal in a column that stores floats. A check of its table guarantees the digits."""
    units = Units(_nearest(sql, scale), scale, str(scale), 10**precision - 1)
    return Native(f"iif({sql} NOTNULL, format('%.{scale}f', {sql}))", units=units)


def _shape(text: str) -> tuple[int, int]:
    """Return a bound for the units of a constant, and its scale. Few constants differ in these."""
    bound = next((10**count for count in (4, 14) if len(text) <= count), _BOUND_MAX)
    return bound, len(text.partition(".")[2])


def units_of(number: Native, kind: SqlType) -> Units:
    """Return the units of any decimal. If only its text is known, each row has to show that it fits."""
    if number.units:
        return number.units
    sql = number.guarded
    if number.peek and (shape := number.peek(_shape)) and shape[0] <= _TEXT_BOUND:
        bound, scale = shape
        return Units(_nearest(sql, scale), scale, str(scale), bound)
    places = f"max(length({sql}) - instr({sql} || '.', '.'), 0)"
    scale = _GUESSED_SCALE
    is_other = f"{places} > {scale}"
    if kind.modifiers and 0 < kind.modifiers[1] <= SCALE_MAX:
        scale = kind.modifiers[1]
        places = str(scale)
        is_other = f"substr({sql}, -{scale + 1}, 1) COLLATE binary <> '.'"
    units = _nearest(sql, scale)
    return Units(units, scale, places, _TEXT_BOUND, (is_other, is_beyond(units, _TEXT_BOUND)))


def rescaled(units: Units, scale: int) -> Units:
    """Return the same decimal at a scale that is not lower."""
    factor = 10 ** (scale - units.scale)
    if factor == 1:
        return units
    return units._replace(sql=f"({units.sql} * {factor})", scale=scale, bound=units.bound * factor)


def as_float(units: Units) -> Native:
    """Return the nearest float. Both numbers of the division are exact, so it rounds once."""
    doubts = units.all_doubts
    if units.bound > _FLOAT_BOUND:
        doubts = (*doubts, is_beyond(units.sql, _FLOAT_BOUND))
    return Native(f"({units.sql} / 1e{units.scale})", doubts)


def of_units(units: Units) -> Native | None:
    """Return a decimal with its text."""
    if units.scale > SCALE_MAX or units.bound > _BOUND_MAX:
        return None
    if units.scale == 0:
        return Native(f"({units.sql} || '')", units.all_doubts, units=units)
    real = as_float(units)
    return Native(f"iif({units.sql} NOTNULL, format('%.*f', {units.places}, {real.quick}))", real.doubts, units=units)


def _operands(call: Application) -> list[Units]:
    return [units_of(one, kind) for one, kind in zip(call.operands, call.types, strict=True) if kind.name == "numeric"]


@rule("cast", *(f"{name} numeric" for name in BOUNDS))
def _of_integer(call: Application) -> Native | None:
    (number,) = call.operands
    return _fitted(Units(number.quick, 0, "0", BOUNDS[call.types[0].name] + 1, number.doubts), call.result)


@rule("+ -", "numeric numeric")
def _addition(call: Application) -> Native | None:
    operands = _operands(call)
    scale = max(one.scale for one in operands)
    left, right = (rescaled(one, scale) for one in operands)
    places = f"max({left.places}, {right.places})"
    if str(scale) in (left.places, right.places):
        places = str(scale)
    doubts = merged([left.doubts, right.doubts])
    return of_units(Units(f"({left.sql} {call.name} {right.sql})", scale, places, left.bound + right.bound, doubts))


@rule("% mod", "numeric numeric")
def _remainder(call: Application) -> Native | None:
    left, right = _operands(call)
    scale = max(left.scale, right.scale)
    if str(scale) not in (left.places, right.places):
        return None
    left = rescaled(left, scale)
    right = rescaled(right, scale)
    doubts = merged([left.all_doubts, right.all_doubts, (f"{right.sql} = 0",)])
    return of_units(Units(f"({left.sql} % {right.sql})", scale, str(scale), right.bound, doubts))


@rule("*", "numeric numeric")
def _product(call: Application) -> Native | None:
    left, right = _operands(call)
    scale = left.scale + right.scale
    places = f"({left.places} + {right.places})"
    if left.places.isdigit() and right.places.isdigit():
        places = str(int(left.places) + int(right.places))
    doubts = merged([left.doubts, right.doubts])
    return of_units(Units(f"({left.sql} * {right.sql})", scale, places, left.bound * right.bound, doubts))


@rule("-", "numeric")
def _negation(call: Application) -> Native | None:
    (units,) = _operands(call)
    return of_units(units._replace(sql=f"(0 - {units.sql})"))


@rule("@ abs", "numeric")
def _absolute(call: Application) -> Native | None:
    (units,) = _operands(call)
    return of_units(units._replace(sql=f"({units.sql} * sign({units.sql}))"))


def _rounded(units: Units, scale: int, how: str = "round") -> Units:
    """SQLite divides towards zero, so each way of rounding first moves the number away from there."""
    if scale >= units.scale:
        return rescaled(units, scale)._replace(places=str(scale))
    step = 10 ** (units.scale - scale)
    moves = {"round": (step // 2, step // 2), "trunc": (0, 0), "floor": (step - 1, 0)}
    down, up = moves.get(how, (0, step - 1))
    sql = f"(({units.sql} + iif({units.sql} < 0, -{down}, {up})) / {step})"
    return Units(sql, scale, str(scale), units.bound + step, units.doubts)  # the bound still shows an earlier overflow


@rule("round trunc floor ceil ceiling", "numeric", "numeric int4")
def _rounding(call: Application) -> Native | None:
    scale = call.known(1) if len(call.operands) == 2 else 0
    if scale not in range(SCALE_MAX + 1):
        return None
    return of_units(_rounded(_operands(call)[0], scale, call.name))


def _fitted(units: Units, kind: SqlType) -> Native | None:
    if not kind.modifiers:
        return of_units(units)
    precision, scale = kind.modifiers
    if scale not in range(SCALE_MAX + 1):
        return None
    units = _rounded(units, scale)
    bound = min(10**precision - 1, BOUNDS["int8"])
    return of_units(units._replace(bound=bound, doubts=(*units.all_doubts, is_beyond(units.sql, bound))))


@rule("cast", "numeric numeric")
def _with_modifiers(call: Application) -> Native | None:
    return _fitted(_operands(call)[0], call.result)


@rule("cast", *(f"numeric {name}" for name in BOUNDS))
def _to_integer(call: Application) -> Native:
    units = _rounded(_operands(call)[0], 0)
    return Native(units.sql, (*units.all_doubts, is_beyond(units.sql, BOUNDS[call.result.name])))


@rule("cast", "numeric float8")
def _to_float(call: Application) -> Native:
    return as_float(_operands(call)[0])


def _case(conditions: list[str], results: list[str]) -> str:
    branches = "".join(f" WHEN {test} THEN {result}" for test, result in zip(conditions, results, strict=False))
    return f"CASE{branches} ELSE {results[-1]} END"


def one_of(conditions: list[str], choices: list[Units | None]) -> Units | None:
    """Return the choice after the first true condition, or else the last. None stands for NULL."""
    known = [one for one in choices if one]
    if not known:
        return None
    scale = max(one.scale for one in known)
    null = Units("NULL", scale, known[0].places, 0)
    branches = [rescaled(one or null, scale) for one in choices]
    places = null.places
    if not places.isdigit() or any(one.places != places for one in branches):
        places = _case(conditions, [one.places for one in branches])
    units = Units(_case(conditions, [one.sql for one in branches]), scale, places, max(one.bound for one in branches))
    if any(one.doubts for one in branches):  # the conditions may protect a branch from an error
        return units._replace(doubts=(_case(conditions, [" OR ".join(one.doubts) or "0" for one in branches]),))
    return units
