"""Random geospatial commands get the same replies from the store and from Redis 7.0."""

import random
import re

import pytest

from quorate.kernel import LogIndex
from quorate.node.store import Command, KeyValueStore, MemoryBase
from tests.contract.test_store_against_redis import Peer, redis, shaped  # noqa: F401 - a fixture
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

WRONG = ["x", "-1", "0", "181", "86", "nan", "any", "count", "store", "km", "nx", "xx", "byradius", "text", "none"]


class Calls:
    """Makes commands about the places around one centre."""

    def __init__(self, rng):
        self.rng, self.spread = rng, 10 ** rng.uniform(-3, 1)
        self.centre = rng.choice([rng.uniform(-180, 180), 180, 0]), rng.choice([rng.uniform(-70, 70), 0, 74])

    def place(self):
        longitude, latitude = (middle + self.rng.uniform(-1, 1) * self.spread for middle in self.centre)
        return f"{(longitude + 180) % 360 - 180} {latitude}"

    def member(self):
        return f"m{self.rng.randrange(400)}"

    def add(self, count):
        return " ".join(f"{self.place()} {self.member()}" for _ in range(count))

    def size(self, count):
        unit, metres = self.rng.choice([("m", 1), ("KM", 1000), ("ft", 0.3), ("mi", 1600)])
        return " ".join([*(str(self.rng.random() * self.spread * 60_000 / metres) for _ in range(count)), unit])

    def next(self):
        one, member = self.rng.choice, self.member
        key = one(["g"] * 12 + ["none", "text"])
        order = one(["", "", "asc", "DESC", "COUNT 3", "count 5 any", "COUNT 4 ANY DESC"])
        details = " ".join(self.rng.sample(["WITHDIST", "withhash", "WITHCOORD"], self.rng.randrange(4)))
        origin = one([f"FROMMEMBER {member()}", f"fromlonlat {self.place()}"])
        shape, store = one([f"BYRADIUS {self.size(1)}", f"bybox {self.size(2)}"]), one(["STORE d", "STOREDIST d"])
        words = one(
            [
                f"GEOADD {key} {one(['', 'NX', 'xx ch', 'CH'])} {self.add(2)}",
                f"{one(['GEOPOS', 'GEOHASH'])} {key} {member()} {member()}",
                f"GEODIST {key} {member()} {member()} {one(['', 'km', 'FT', 'mi'])}",
                f"GEOSEARCH {key} {origin} {shape} {order} {details}",
                f"GEOSEARCH {key} {order} {shape} {one([origin, shape, 'ASC ASC'])} {one([origin, ''])}",
                f"GEOSEARCHSTORE d {key} {origin} {shape} {order} {one(['', 'STOREDIST', details])}",
                f"GEORADIUS{one(['', '_RO'])} {key} {self.place()} {self.size(1)} {order} {one([details, store])}",
                f"GEORADIUSBYMEMBER{one(['', '_RO'])} {key} {member()} {self.size(1)} {one([details, ''])} {one([order, store])}",
                "ZRANGE d 0 -1 WITHSCORES",
            ]
        ).split()
        if self.rng.random() < 0.2 and words[0] != "ZRANGE":
            at = self.rng.randrange(2, len(words))
            words[at : at + 1] = one([[], [one(WRONG)]])
        return " ".join(words)


def rounded(shape):
    """Leave out the last digits of stored distances, which depend on the C library of Redis."""
    kind, content = shape
    if kind == "array":
        return [rounded(item) for item in content]
    is_distance = re.fullmatch(rb"\d+\.\d+(e-\d+)?", content)
    return pytest.approx(float(content), rel=1e-14) if is_distance else content


@pytest.mark.parametrize("seed", search(range(200), quick_count=6))
def test_the_same_commands_get_the_same_replies(redis, seed):  # noqa: F811
    calls, store, protocol = Calls(random.Random(seed)), KeyValueStore(MemoryBase()), 2 + seed % 2
    lines = ["SET text x", f"GEOADD g {calls.add(500)}", *(calls.next() for _ in range(200))]
    with Peer(redis, protocol) as peer:
        for index, line in enumerate(lines, 1):
            args = line.encode().split()
            (reply,) = store.apply(LogIndex(index), 1, [Command(0, args)])
            ours, theirs = shaped(reply, protocol), peer.call(args)
            assert ours == theirs or (args[0] == b"ZRANGE" and rounded(ours) == rounded(theirs)), line
