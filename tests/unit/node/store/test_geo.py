"""Searches find exactly the members in their area, at a cost that follows them, and alike on all machines."""

import asyncio
import math
import random

import pytest

from quorate.base.datatypes.values import SortedSet
from quorate.node.doors.resp.notifications import _events
from quorate.node.doors.resp.wire import encode
from quorate.node.store import Limits
from quorate.node.store.commands import geo_sphere
from quorate.node.store.commands.geo_grid import LATITUDE_MAX, Area, members_in, position_of, score_of
from quorate.node.store.state.checkpoint_format import pack_reply, unpack_reply


@pytest.mark.parametrize(("name", "limit"), [("sin", math.pi), ("cos", 1.49), ("asin", 1.0), ("sin", 0.01)])
def test_the_functions_are_nearly_always_those_of_the_c_library(name, limit):
    arguments = [limit * step / 2000 for step in range(2001)]
    pairs = [(getattr(geo_sphere, name)(argument), getattr(math, name)(argument)) for argument in arguments]
    assert all(ours == pytest.approx(theirs, rel=1e-15, abs=1e-18) for ours, theirs in pairs)
    assert sum(ours != theirs for ours, theirs in pairs) < 40


def test_a_stored_distance_has_the_same_bits_on_every_machine(driven):
    driven.do("GEOADD g 13.405 52.52 berlin 2.3522 48.8566 paris 151.21 -33.87 sydney")
    assert driven.do("GEOSEARCHSTORE d g FROMMEMBER berlin BYRADIUS inf km STOREDIST") == 3
    assert driven.do("ZMSCORE d paris sydney") == [877.7111349080427, 16099.181050367231]


def test_a_search_finds_what_a_look_at_every_member_finds():
    """Also across the date line, near the poles and on the edges of the map."""
    rng = random.Random(1)

    def place():
        longitude = rng.choice([rng.uniform(-180, 180), rng.uniform(179, 180), -rng.uniform(179, 180), 180, -180])
        return longitude, rng.choice([rng.uniform(0, 85), rng.uniform(84, 85), LATITUDE_MAX]) * rng.choice([1, -1])

    pairs = [(float(score_of(*place())), b"%d" % number) for number in range(300)]
    value, positions = SortedSet(pairs), {member: position_of(score) for score, member in pairs}
    for _ in range(200):
        across, along, is_box = 10 ** rng.uniform(-1, 7.5), 10 ** rng.uniform(-1, 7.5), rng.random() < 0.5
        area = Area(*place(), across, along if is_box else across, is_box)
        expected = [member for member, at in positions.items() if area.distance_inside_m(*at) is not None]
        assert sorted(match.member for match in members_in(value, area, lambda _: None)) == sorted(expected), area


def test_the_cost_follows_the_members_near_the_area(drive):
    driven = drive(Limits(command_element_count_max=5_000))
    for row in range(40):
        driven.do("GEOADD g " + " ".join(f"{column / 100} {row / 100} {column}:{row}" for column in range(40)))
    assert len(driven.do("GEOSEARCH g FROMMEMBER 20:20 BYRADIUS 1.2 km")) == 5
    assert len(driven.do("GEOSEARCH g FROMMEMBER 20:20 BYRADIUS 99 km COUNT 7 ANY")) == 7
    assert driven.do("GEOSEARCHSTORE g g FROMMEMBER 20:20 BYRADIUS 99 km").code == "TOOLARGE"
    assert driven.do("ZCARD g") == 1_600


def test_any_score_has_a_position(driven):
    driven.do("ZADD g inf a -inf b -5 c 1e300 d")
    assert all(abs(east) <= 180 and abs(north) <= LATITUDE_MAX for east, north in driven.do("GEOPOS g a b c d"))


def test_a_position_keeps_its_digits_in_a_checkpoint_and_on_the_wire(driven):
    driven.do("GEOADD g 13.361389 38.115556 a")
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    ((longitude, _),) = unpack_reply(pack_reply(driven.do("GEOPOS g a")))
    assert encode(longitude, 2) == b"$20\r\n13.36138933897018433\r\n"
    assert encode(longitude, 3) == b",13.36138933897018433\r\n"


def test_format_2_has_no_geospatial_commands(driven):
    driven.store.format = 2
    assert "needs cluster format 3" in driven.do("GEOADD g 1 2 a").text


def test_a_change_has_the_notification_of_redis(driven):
    changes = []
    driven.store.on_change = changes.append
    for line in ("GEOADD g 1 2 a", "GEORADIUS g 1 2 1 km STORE d", "GEOSEARCHSTORE d g FROMLONLAT 1 2 BYBOX 1 1 km"):
        driven.do(line)
    driven.do("GEORADIUS g 9 9 1 km STORE d")
    assert [event for change in changes for event in _events(change)] == [
        ("z", b"zadd"),
        ("z", b"georadiusstore"),
        ("z", b"geosearchstore"),
        ("g", b"del"),
    ]
