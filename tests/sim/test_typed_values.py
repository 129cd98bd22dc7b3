"""Typed values in every place that holds keys."""

import enum
import math
from dataclasses import dataclass, field
from datetime import date, datetime
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import quorate.sync
from quorate import BadPayload, UsageError, WrongType
from quorate.client.values import encode_value, value_reader
from quorate.node.server import Index
from quorate.protocols.transactions import STRING, encode_ordered, term_of
from tests.sim.test_ranges import simulated

PARIS = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))


class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


@dataclass
class Card:
    number: int


@dataclass
class Voucher:
    number: int


@dataclass
class User:
    age: int
    plan: Plan = Plan.FREE
    seen: datetime | None = None
    pays: Card | Voucher | None = None
    notes: dict[int, float] = field(default_factory=dict)


@dataclass
class Admin(User):
    rights: tuple[str, ...] = ()


class Model(pydantic.BaseModel):
    age: int
    id: UUID


class Point(msgspec.Struct):
    age: int


ADA = User(36, Plan.PAID, PARIS, Voucher(7), {1: math.inf})
VALUES = [
    (ADA, User),
    (Admin(1, rights=("all",)), User),
    (Model(age=2, id=UUID(int=5)), Model),
    (Point(3), Point | Model),
    ({"a": [1, None]}, Any),
    ([Card(1)], list[Card]),
    ({(1, 2): date(2026, 1, 2)}, dict[tuple[int, int], date]),
    ([], list[int]),
    ('say "é"', str),
    ("on", Literal["on", "off"] | None),
    (-7, int),
    (b"\xff", bytes),
]


@pytest.mark.parametrize(("value", "kind"), VALUES)
def test_a_value_comes_back_unchanged(value, kind):
    assert repr(value_reader(kind)(b"k", encode_value(value))) == repr(value)


def test_text_and_integers_are_not_json_and_objects_may_be_as_long_as_they_are():
    assert [encode_value(one) for one in ('a"', 12, b"{", {"a": 1})] == [b'a"', b"12", b"{", b'{"a":1}']
    assert len(encode_value(["x" * 2_000_000])) > 2_000_000


@pytest.mark.parametrize("value", [None, True, 1.5, bytearray(b"a"), object(), User, User("old"), [object()]])
def test_a_value_that_would_not_come_back_is_refused(value):
    with pytest.raises(UsageError):
        encode_value(value)


@pytest.mark.parametrize("kind", [0, b"default", "User", {}, User | str, bytes | int, list[str | date], complex])
def test_a_kind_that_cannot_be_read_is_refused(kind):
    with pytest.raises(UsageError):
        value_reader(kind)


@pytest.mark.parametrize(("data", "kind"), [(b"hello", User), (b"{}", User), (b"\xff", str), (b"", int)])
def test_a_value_that_does_not_fit_names_its_key(data, kind):
    with pytest.raises(BadPayload, match="user:7"):
        value_reader(kind)(b"user:7", data)


def test_marks_do_not_hide_fields_from_indexes():
    """A time zone or a union anywhere in an object would otherwise make all its fields null."""
    stored = STRING + encode_value(ADA)
    for name, term in {"age": 36, "pays.number": 7, "seen": PARIS.isoformat(), "notes": None}.items():
        assert term_of(stored, name) == encode_ordered([term])
    assert term_of(STRING + b'{"age": 36, "x": 1e999}', "age") == encode_ordered([None])


@pytest.mark.slow
@simulated(indexes={"age": Index("age", "global"), "plan": Index("plan", "local")})
async def test_every_reader_returns_objects(bed):
    db, shop, bob = bed.db, bed.shop, User(20)
    for place, prefix in ((db, "u:"), (shop, "u:")):
        await place.put(prefix + "ada", ADA)
        async with place.transaction() as tx:
            tx.put(prefix + "bob", bob)
            assert await tx.get_many(["u:bob", "u:no", "u:ada"], User) == [bob, None, ADA]
            assert [user async for _, user in tx.scan(prefix, User)] == [ADA, bob]
            assert await tx.get("u:bob", User) is not bob
        assert await place.get("u:ada", User) == ADA
        assert await place.get_many(["u:no", "u:bob"], User) == [None, bob]
        assert [row[1] async for row in place.scan(prefix, User, limit=1)] == [ADA]
    assert (await db.get_versioned("s:u:ada", User)).value == ADA
    assert await db.get_many(["s:u:bob", "u:ada", "s:no"], User) == [bob, ADA, None]
    assert await db.get_many(["s:u:bob", "s:no"], User) == [bob, None]
    await db.put("s:u:eve", eve := User(50, Plan.PAID, PARIS))
    assert await shop.find("age", kind=User, low=30) == [(b"u:ada", ADA), (b"u:eve", eve)]
    assert await shop.find("plan", Plan.PAID, User) == [(b"u:ada", ADA), (b"u:eve", eve)]
    changes = db.follow("u:b", User)
    assert (await anext(changes)).value == bob
    await db.put("u:bob", ADA)
    assert (await anext(changes)).value == ADA
    await changes.aclose()
    await db.execute("RPUSH", "list", "x")
    with pytest.raises(WrongType):
        await db.get_many(["u:ada", "list"])


@pytest.mark.real
def test_keyspaces_hold_objects_too():
    keyspaces = {"raft": {"prefix": "r:"}, "carts": {"replication": {"by": "leaderless", "replicas": 1}}}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db:
        for keyspace in map(db.keyspace, keyspaces):
            keyspace.put("ada", ADA)
            assert [keyspace.get("ada", User), *keyspace.get_many(["ada", "no"], User)] == [ADA, ADA, None]
        assert db.keyspace("carts").siblings("ada", User).values == [ADA]
