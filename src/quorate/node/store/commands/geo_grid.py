"""Positions as scores, and the search for the members in an area.

The map is a grid of 2^26 columns and rows. A score interleaves the bits of column and row (a geohash), so every
aligned square of the grid is one range of scores. The eastern and northern edges have a column and a row of their own.
"""

from collections.abc import Callable, Iterator
from math import floor, isfinite, pi
from typing import Final, NamedTuple

from quorate.base.common.limits import ORDERED
from quorate.base.datatypes.values import SortedSet
from quorate.node.store.commands.geo_sphere import (
    EARTH_RADIUS_M,
    RADIANS_PER_DEGREE,
    asin,
    cos,
    distance_m,
    meridian_m,
    sin,
)

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""Where the square map of the Web Mercator projection ends."""
_BIT_COUNT: Final = 26
_SIDE: Final = 1 << _BIT_COUNT
_HALF_EQUATOR_M: Final = 20037726.37
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
# Steps to the east and north from the square of the centre, in the order in which Redis returns unsorted members.
_NEIGHBOURS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
# A square with more members is divided, at most this many times, to leave out the parts that are outside of the area.
_UNDIVIDED_COUNT_MAX: Final = 32
_DIVISION_COUNT_MAX: Final = 5
_SQUARE_COST: Final = 4 * ORDERED
_MEMBER_COST: Final = ORDERED


def _interleave(column: int, row: int) -> int:
    return 2 * int(f"{column:b}", 4) + int(f"{row:b}", 4)


def _index(degrees: float, limit: float) -> int:
    return floor((degrees + limit) / (2 * limit) * _SIDE)


def _middle(index: int, limit: float) -> float:
    low, high = index / _SIDE * (2 * limit) - limit, (index + 1) / _SIDE * (2 * limit) - limit
    return min((low + high) / 2, limit)


def score_of(longitude: float, latitude: float) -> int:
    """Return the score of a position on the map."""
    return _interleave(_index(longitude, LONGITUDE_MAX), _index(latitude, LATITUDE_MAX))


def position_of(score: float) -> tuple[float, float]:
    """Return longitude and latitude of the middle of a cell. ZADD may have stored any score."""
    bits = f"{int(score) % (1 << 64) if isfinite(score) else 0:064b}"
    return _middle(int(bits[::2], 2), LONGITUDE_MAX), _middle(int(bits[1::2], 2), LATITUDE_MAX)


def geohash_of(score: float) -> bytes:
    """Return the standard geohash, whose latitudes reach the poles. As in Redis, the eleventh character is 0."""
    longitude, latitude = position_of(score)
    bits = _interleave(_index(longitude, LONGITUDE_MAX), _index(latitude, 90.0))
    return bytes(_ALPHABET[bits >> shift & 31] for shift in range(47, 0, -5)) + b"0"


class Area(NamedTuple):
    """A circle or a box. It reaches `across_m` to the east and west, and `along_m` to the north and south."""

    longitude: float
    latitude: float
    across_m: float
    along_m: float
    is_box: bool

    def distance_inside_m(self, longitude: float, latitude: float) -> float | None:
        """Return the distance of a point from the centre; None if it is outside."""
        if self.is_box and (
            meridian_m(latitude, self.latitude) > self.along_m
            or distance_m(longitude, latitude, self.longitude, latitude) > self.across_m
        ):
            return None
        distance = distance_m(self.longitude, self.latitude, longitude, latitude)
        return distance if self.is_box or distance <= self.across_m else None


class Match(NamedTuple):
    """A member in an area."""

    member: bytes
    score: float
    distance_m: float


class _Bounds(NamedTuple):
    """Columns and rows that enclose an area, inclusive. The columns may continue beyond the edges of the map."""

    west: int
    east: int
    south: int
    north: int

    def touches(self, column: int, row: int, shift: int) -> bool:
        """Return whether a square with a side of 2^shift cells overlaps them."""
        is_beside = (column - (self.west >> shift)) % (_SIDE >> shift) > (self.east >> shift) - (self.west >> shift)
        return not is_beside and self.south >> shift <= row <= self.north >> shift


def _bounds(area: Area) -> _Bounds:
    along = area.along_m / EARTH_RADIUS_M / RADIANS_PER_DEGREE
    south, north = max(area.latitude - along, -LATITUDE_MAX), min(area.latitude + along, LATITUDE_MAX)
    # The area spans the most degrees where it is nearest to a pole.
    sine = sin(min(area.across_m / EARTH_RADIUS_M, pi) / 2) / cos(max(-south, north) * RADIANS_PER_DEGREE)
    across = 2 * asin(min(sine, 1.0)) / RADIANS_PER_DEGREE
    west, east = _index(area.longitude - across, LONGITUDE_MAX), _index(area.longitude + across, LONGITUDE_MAX)
    return _Bounds(west, east, _index(south, LATITUDE_MAX), _index(north, LATITUDE_MAX))


def _squares(area: Area, bounds: _Bounds) -> list[tuple[int, int, int]]:
    """Return column, row and shift of the square of the centre and its neighbours, which together cover the bounds."""
    column, row = _index(area.longitude, LONGITUDE_MAX), _index(area.latitude, LATITUDE_MAX)
    # Any size that covers the bounds finds the same members. Starting with this one gives them the order of Redis.
    squared_m = area.across_m * area.across_m + area.is_box * area.along_m * area.along_m
    halving_count = sum(squared_m * (1 << 2 * count) < _HALF_EQUATOR_M * _HALF_EQUATOR_M for count in range(30))
    bit_count = halving_count - 1 - (abs(area.latitude) > 66) - (abs(area.latitude) > 80)
    shift = _BIT_COUNT - max(1, min(bit_count, _BIT_COUNT))
    if shift < _BIT_COUNT - 1 and {column >> shift, row >> shift} & {0, (_SIDE >> shift) - 1}:
        shift += 1
    edges = ((column, bounds.west), (column, bounds.east), (row, bounds.south), (row, bounds.north))
    while any(abs((middle >> shift) - (edge >> shift)) > 1 for middle, edge in edges):
        shift += 1
    count = _SIDE >> shift
    squares = [(((column >> shift) + east) % count, (row >> shift) + north, shift) for east, north in _NEIGHBOURS]
    squares += [(count, row, shift) for column, row, _ in squares if column == 0]  # 180° east is 180° west
    return list(dict.fromkeys(squares))


def members_in(value: SortedSet, area: Area, spend: Callable[[int], None]) -> Iterator[Match]:
    """Yield the members in an area. The cost follows the number of members in and near it."""
    bounds = _bounds(area)
    waiting = [(*square, 0) for square in reversed(_squares(area, bounds))]
    while waiting:
        column, row, shift, division_count = waiting.pop()
        if not bounds.touches(column, row, shift):
            continue
        spend(_SQUARE_COST)
        low = _interleave(column, row) << 2 * shift
        first, stop = (value.order.bisect_left((float(score), b"")) for score in (low, low + (1 << 2 * shift)))
        if stop - first > _UNDIVIDED_COUNT_MAX and shift and division_count < _DIVISION_COUNT_MAX:
            waiting += [
                (2 * column + part // 2, 2 * row + part % 2, shift - 1, division_count + 1) for part in (3, 2, 1, 0)
            ]
            continue
        for score, member in value.order.islice(first, stop):
            spend(_MEMBER_COST)
            if (distance := area.distance_inside_m(*position_of(score))) is not None:
                yield Match(member, score, distance)
