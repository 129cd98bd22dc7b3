"""Geospatial commands: sorted sets whose scores are positions."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

from quorate.base.common.limits import LOOKED_UP, ORDERED
from quorate.base.common.numbers import integer, real, syntax_error
from quorate.base.common.reply import NIL_ARRAY, CommandError, Coordinate, Reply
from quorate.base.datatypes.values import SortedSet
from quorate.node.store.command import COMMANDS, Where, family
from quorate.node.store.commands.arguments import ONE, TWO, store_collection
from quorate.node.store.commands.geo_grid import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Area,
    Match,
    geohash_of,
    members_in,
    position_of,
    score_of,
)
from quorate.node.store.commands.geo_sphere import distance_m
from quorate.node.store.state.space import Space

command = family("geo", Where.ORDERED)

_METRES: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_DETAILS: Final = (b"WITHDIST", b"WITHHASH", b"WITHCOORD")
_SWITCHES: Final = (*_DETAILS, b"ANY", b"ASC", b"DESC")
# The cost of converting between a position and its score.
_CONVERTED: Final = 2 * ORDERED


def _position(longitude_text: bytes, latitude_text: bytes) -> tuple[float, float]:
    longitude, latitude = real(longitude_text), real(latitude_text)
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise CommandError("ERR", f"invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return longitude, latitude


def _unit_m(name: bytes) -> float:
    if name.upper() not in _METRES:
        raise CommandError("ERR", "unsupported unit provided. please use M, KM, FT, MI")
    return _METRES[name.upper()]


def _coordinates(score: float) -> Reply:
    return [Coordinate(degrees) for degrees in position_of(score)]


@command("GEOADD key [NX | XX] [CH] longitude latitude member …", -5, "write denyoom", ONE, since=3)
def _geoadd(space: Space, args: list[bytes]) -> Reply:
    first = next((at for at in range(2, len(args)) if args[at].upper() not in (b"NX", b"XX", b"CH")), len(args))
    flags = dict.fromkeys(flag.upper() for flag in args[2:first])
    if (len(args) - first) % 3 or (b"NX" in flags and b"XX" in flags):
        raise syntax_error()
    space.store.spend(ORDERED * (len(args) - first) // 3)
    zadd = [b"ZADD", args[1], *flags]
    for at in range(first, len(args), 3):
        zadd += b"%d" % score_of(*_position(args[at], args[at + 1])), args[at + 2]
    return COMMANDS[b"ZADD"].handler(space, zadd)


def _scores(space: Space, key: bytes, members: list[bytes]) -> list[float | None]:
    scores = space.value(key, SortedSet).scores
    space.store.spend(_CONVERTED * len(members))
    return [scores.get(member) for member in members]


@command("GEOPOS key [member …]", -2, "readonly", ONE, since=3)
def _geopos(space: Space, args: list[bytes]) -> Reply:
    return [NIL_ARRAY if score is None else _coordinates(score) for score in _scores(space, args[1], args[2:])]


@command("GEOHASH key [member …]", -2, "readonly", ONE, since=3)
def _geohash(space: Space, args: list[bytes]) -> Reply:
    return [None if score is None else geohash_of(score) for score in _scores(space, args[1], args[2:])]


@command("GEODIST key member member [M | KM | FT | MI]", -4, "readonly", ONE, since=3)
def _geodist(space: Space, args: list[bytes]) -> Reply:
    if len(args) > 5:
        raise syntax_error()
    unit_m = _unit_m(args[4]) if len(args) == 5 else 1.0
    first, second = _scores(space, args[1], args[2:4])
    if first is None or second is None:
        return None
    return b"%.4f" % (distance_m(*position_of(first), *position_of(second)) / unit_m)


@dataclass(slots=True)
class _Search:
    """The parsed arguments of a search in a sorted set."""

    value: SortedSet
    target: bytes | None = None
    # The options that were given.
    words: list[bytes] = field(default_factory=list)
    centre: tuple[float, float] = (0.0, 0.0)
    across: float = 0.0
    along: float = 0.0
    unit_m: float = 1.0
    count: int | None = None

    def last_of(self, *words: bytes) -> bytes | None:
        """Return the one of some options that was given last."""
        return next((word for word in reversed(self.words) if word in words), None)

    def take(self, word: bytes, values: Sequence[bytes]) -> None:
        """Parse one option."""
        self.words.append(word)
        match word, values:
            case b"COUNT", [count]:
                self.count = integer(count)
                if self.count <= 0:
                    raise CommandError("ERR", "COUNT must be > 0")
            case b"STORE" | b"STOREDIST", [target]:
                self.target = target
            case b"FROMLONLAT", [longitude, latitude]:
                self.centre = _position(longitude, latitude)
            case b"FROMMEMBER", [member] if len(self.value):
                if (score := self.value.scores.get(member)) is None:
                    raise CommandError("ERR", "could not decode requested zset member")
                self.centre = position_of(score)
            case b"BYRADIUS", [radius, unit]:
                self.across = self.along = real(radius, "need numeric radius")
                if self.across < 0:
                    raise CommandError("ERR", "radius cannot be negative")
                self.unit_m = _unit_m(unit)
            case b"BYBOX", [width, height, unit]:
                self.across, self.along = real(width, "need numeric width") / 2, real(height, "need numeric height") / 2
                if self.across < 0 or self.along < 0:
                    raise CommandError("ERR", "height or width cannot be negative")
                self.unit_m = _unit_m(unit)

    def take_all(self, args: Sequence[bytes], value_counts: dict[bytes, int]) -> None:
        """Parse the options of all searches, and those for which `value_counts` has the number of values."""
        value_counts = {**dict.fromkeys(_SWITCHES, 0), b"COUNT": 1, **value_counts}
        at = 0
        while at < len(args):
            word = args[at].upper()
            if word not in value_counts or at + value_counts[word] >= len(args):
                raise syntax_error()
            self.take(word, args[at + 1 : at + 1 + value_counts[word]])
            at += 1 + value_counts[word]
            value_counts.pop(_EXCLUDED.get(word, b""), None)

    def check_details(self, storing: str) -> None:
        """Refuse details that a stored result cannot hold."""
        if self.target is not None and self.last_of(*_DETAILS):
            raise CommandError("ERR", f"{storing} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")


_EXCLUDED: Final = {
    b"FROMMEMBER": b"FROMLONLAT",
    b"FROMLONLAT": b"FROMMEMBER",
    b"BYRADIUS": b"BYBOX",
    b"BYBOX": b"BYRADIUS",
}


def _matches(space: Space, search: _Search) -> list[Match]:
    is_any, order = b"ANY" in search.words, search.last_of(b"ASC", b"DESC")
    if is_any and search.count is None:
        raise CommandError("ERR", "the ANY argument requires COUNT argument")
    area = Area(*search.centre, search.across * search.unit_m, search.along * search.unit_m, b"BYBOX" in search.words)
    matches = list(islice(members_in(search.value, area, space.store.spend), search.count if is_any else None))
    if order or (search.count and not is_any):
        space.store.spend(LOOKED_UP * len(matches))
        matches.sort(key=lambda match: match.distance_m, reverse=order == b"DESC")
    return matches[: search.count]


def _answer(space: Space, search: _Search) -> Reply:
    matches, unit_m = _matches(space, search), search.unit_m
    if search.target is not None:
        stores_distance = search.last_of(b"STORE", b"STOREDIST") == b"STOREDIST"
        pairs = [(distance / unit_m if stores_distance else score, member) for member, score, distance in matches]
        return store_collection(space, search.target, SortedSet, sorted(pairs), ORDERED * len(pairs))
    has_distance, has_hash, has_position = (word in search.words for word in _DETAILS)
    if not (has_distance or has_hash or has_position):
        return [match.member for match in matches]
    space.store.spend(ORDERED * len(matches))
    rows: list[Reply] = []
    for member, score, distance in matches:
        row: list[Reply] = [member]
        if has_distance:
            row.append(b"%.4f" % (distance / unit_m))
        if has_hash:
            row.append(int(score))
        if has_position:
            row.append(_coordinates(score))
        rows.append(row)
    return rows


_SEARCH: Final = (
    "FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit "
    "[ASC | DESC] [COUNT count [ANY]]"
)
_WITH: Final = "[WITHCOORD] [WITHDIST] [WITHHASH]"
_RADIUS: Final = f"radius unit {_WITH} [COUNT count [ANY]] [ASC | DESC]"


@command(f"GEOSEARCH key {_SEARCH} {_WITH}", -7, "readonly", ONE, since=3, is_store=False)
@command(f"GEOSEARCHSTORE destination source {_SEARCH} [STOREDIST]", -8, "write denyoom", TWO, since=3, is_store=True)
def _geosearch(space: Space, args: list[bytes], *, is_store: bool) -> Reply:
    search = _Search(space.value(args[1 + is_store], SortedSet), args[1] if is_store else None)
    space.store.spend(LOOKED_UP * len(args))
    options = {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
    search.take_all(args[2 + is_store :], options | {b"STOREDIST": 0} if is_store else options)
    search.check_details("GEOSEARCHSTORE")
    if not search.last_of(b"FROMMEMBER", b"FROMLONLAT"):
        raise CommandError("ERR", f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {args[0].decode()}")
    if not search.last_of(b"BYRADIUS", b"BYBOX"):
        raise CommandError("ERR", f"exactly one of BYRADIUS and BYBOX can be specified for {args[0].decode()}")
    return _answer(space, search)


def _target(first_option: int, args: Sequence[bytes]) -> list[bytes]:
    """Return the key after the last STORE or STOREDIST."""
    words = iter(args[first_option:])
    targets = [next(words, None) for word in words if word.upper() in (b"STORE", b"STOREDIST")]
    return [target for target in targets[-1:] if target is not None]


@command(
    f"GEORADIUS key longitude latitude {_RADIUS} [STORE key | STOREDIST key]",
    -6,
    "write denyoom movablekeys",
    ONE,
    more_keys=partial(_target, 6),
    since=3,
)
@command(
    f"GEORADIUSBYMEMBER key member {_RADIUS} [STORE key | STOREDIST key]",
    -5,
    "write denyoom movablekeys",
    ONE,
    more_keys=partial(_target, 5),
    since=3,
)
@command(f"GEORADIUS_RO key longitude latitude {_RADIUS}", -6, "readonly", ONE, since=3)
@command(f"GEORADIUSBYMEMBER_RO key member {_RADIUS}", -5, "readonly", ONE, since=3)
def _georadius(space: Space, args: list[bytes]) -> Reply:
    search = _Search(space.value(args[1], SortedSet))
    space.store.spend(LOOKED_UP * len(args))
    origin, radius_at = (b"FROMMEMBER", 3) if b"MEMBER" in args[0] else (b"FROMLONLAT", 4)
    search.take(origin, args[2:radius_at])
    if origin == b"FROMLONLAT" or len(search.value):  # Redis ignores the radius around a member of a missing key
        search.take(b"BYRADIUS", args[radius_at : radius_at + 2])
    search.take_all(args[radius_at + 2 :], {} if args[0].endswith(b"_RO") else {b"STORE": 1, b"STOREDIST": 1})
    search.check_details("STORE option in GEORADIUS")
    return _answer(space, search)
