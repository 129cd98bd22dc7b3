"""Distances on the Earth, with the same bits on every machine.

The sine of the C library may differ in its last bit between versions and processors. That bit can decide whether a
member is inside a circle, which of two members is nearer, and what STOREDIST stores. So this file uses only the
operations that IEEE 754 defines exactly: + - * / and the square root. Its results are nearly always the nearest floats.
"""

from bisect import bisect_left
from functools import cache
from math import factorial, pi, sqrt
from typing import Final

EARTH_RADIUS_M: Final = 6372797.560856
RADIANS_PER_DEGREE: Final = pi / 180
# Sine and cosine are known at this many angles per radian, and a short series covers the distance to the nearest one.
_ANCHOR_COUNT: Final = 256
_ONE: Final = 1 << 160
# Below this, the series at 0 is used.
_SMALL: Final = 0.125
_ARCSINE_SERIES: Final = [factorial(2 * n) / (4**n * factorial(n) ** 2 * (2 * n + 1)) for n in range(10, 0, -1)]


@cache
def _anchor(number: int) -> tuple[float, float, float, float]:
    """Return the sine and the cosine of an anchor, each as the nearest float and the rest."""
    sums, term = [0, 0, 0, 0], _ONE
    for power in range(50):
        sums[power % 4] += term
        term = term * number // (_ANCHOR_COUNT * (power + 1))
    sine, cosine = sums[1] - sums[3], sums[0] - sums[2]
    sine_head, cosine_head = sine / _ONE, cosine / _ONE
    return sine_head, (sine - int(sine_head * _ONE)) / _ONE, cosine_head, (cosine - int(cosine_head * _ONE)) / _ONE


def _shifted(head: float, tail: float, slope: float, offset: float) -> float:
    """Return how much a sine wave is above `head`, at an offset from where it has the value `head + tail`."""
    square = offset * offset
    bend = head * square * (1 / 2 - square * (1 / 24 - square / 720))
    return slope * offset + (tail - bend - slope * offset * square * (1 / 6 - square / 120))


def _sine_parts(angle: float) -> tuple[float, float]:
    number = int(angle * _ANCHOR_COUNT + 0.5)
    head, tail, cosine, _ = _anchor(number)
    return head, _shifted(head, tail, cosine, angle - number / _ANCHOR_COUNT)


def sin(angle: float) -> float:
    """Return the sine of an angle between 0 and π."""
    if angle < _SMALL:
        square = angle * angle
        series = 1 / 6 - square * (1 / 120 - square * (1 / 5040 - square * (1 / 362880 - square / 39916800)))
        return angle - angle * square * series
    head, rest = _sine_parts(angle)
    return head + rest


def cos(angle: float) -> float:
    """Return the cosine of an angle between -π and π."""
    angle = abs(angle)
    number = int(angle * _ANCHOR_COUNT + 0.5)
    sine, _, head, tail = _anchor(number)
    return head + _shifted(head, tail, -sine, angle - number / _ANCHOR_COUNT)


@cache
def _rising_sines() -> list[float]:
    return [_anchor(number)[0] for number in range(int(pi / 2 * _ANCHOR_COUNT))]


def asin(sine: float) -> float:
    """Return the angle for a sine between 0 and 1."""
    if sine < _SMALL:
        square, series = sine * sine, 0.0
        for coefficient in _ARCSINE_SERIES:
            series = series * square + coefficient
        return sine + sine * square * series
    number, cosine = bisect_left(_rising_sines(), sine), sqrt((1 - sine) * (1 + sine))
    anchor_sine, _, anchor_cosine, _ = _anchor(number)
    difference = sine * anchor_cosine - cosine * anchor_sine  # the sine of the angle from the anchor
    angle = number / _ANCHOR_COUNT + (asin(difference) if difference >= 0 else -asin(-difference))
    if cosine < 0.01:
        return angle
    head, rest = _sine_parts(angle)
    return angle + (sine - head - rest) / cosine  # one step of Newton's method corrects the last bit


def meridian_m(latitude: float, other_latitude: float) -> float:
    """Return the distance between two latitudes, given in degrees."""
    return EARTH_RADIUS_M * abs(other_latitude * RADIANS_PER_DEGREE - latitude * RADIANS_PER_DEGREE)


def distance_m(longitude: float, latitude: float, other_longitude: float, other_latitude: float) -> float:
    """Return the distance between two points, given in degrees, by the haversine formula."""
    across = sin(abs(other_longitude * RADIANS_PER_DEGREE - longitude * RADIANS_PER_DEGREE) / 2)
    if across == 0:
        return meridian_m(latitude, other_latitude)
    first, second = latitude * RADIANS_PER_DEGREE, other_latitude * RADIANS_PER_DEGREE
    along = sin(abs(second - first) / 2)
    haversine = along * along + cos(first) * cos(second) * across * across
    return 2 * EARTH_RADIUS_M * asin(sqrt(min(haversine, 1.0)))
