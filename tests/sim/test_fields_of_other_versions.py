"""Old code that changes a typed value keeps the fields of new code."""

import dataclasses
import json
import weakref
from typing import TypedDict

import attrs
import msgspec
import pydantic
import pytest

import quorate.sync
from quorate.base.payloads.attachments import Attachments
from quorate.client import origins
from quorate.node.server import Index
from tests.sim.test_ranges import simulated


@dataclasses.dataclass(slots=True)
class Item:
    name: str
    count: int


FIELDS = {"count": int, "items": list[Item]}
Cart = dataclasses.make_dataclass("Cart", FIELDS.items())
COPIERS = {
    Cart: dataclasses.replace,
    msgspec.defstruct("Cart", list(FIELDS.items()), frozen=True): msgspec.structs.replace,
    attrs.frozen(type("Cart", (), {"__annotations__": FIELDS})): attrs.evolve,
    pydantic.create_model("Cart", **FIELDS): lambda one, **changes: one.model_copy(update=changes),
    TypedDict("Cart", FIELDS): dict,
}
TEA = {"name": "tea", "count": 1, "gift": True}
STORED = {"count": 0, "items": [TEA], "coupon": "X"}


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        opened.put("k", STORED)
        yield opened


@pytest.mark.slow
@simulated()
async def test_every_way_to_read_and_write_keeps_them(bed):
    async def scan(place, kind):
        return [row[1] async for row in place.scan("k", kind)].pop()

    for store in (bed.db, bed.shop):
        for kind, copy in COPIERS.items():
            for read in (scan, lambda place, kind: place.get("k", kind)):
                await store.delete("k")
                await store.put("k", json.dumps(STORED))
                async with store.transaction() as tx:
                    tx.put("k", copy(await read(tx, kind), count=1))
                await store.put("k", copy(await read(store, kind), count=2, items=[Item("new", 9), Item("tea", 2)]))
                items = [{"name": "new", "count": 9}, TEA | {"count": 2}]
                assert await store.get("k", dict) == STORED | {"count": 2, "items": items}


def test_they_follow_an_object_to_another_key_also_if_the_client_has_forgotten_its_key(db, monkeypatch):
    monkeypatch.setattr(origins, "_CLIENT_BYTES_MAX", 0)
    cart = db.get("k", Cart)
    db.put("copy", cart)
    db.put("items", db.get("copy", Cart).items)
    cart.count += 1
    db.put("k", cart)
    assert (db.get("k", dict), db.get("items", list)) == (STORED | {"count": 1}, [TEA])


def test_a_new_object_gets_only_fields_that_its_key_still_has(db):
    db.get("k", Cart)
    db.put("other", Cart(1, []))
    db.execute("SET", "k", json.dumps(STORED | {"coupon": "Y"}))
    db.put("k", Cart(1, []))
    assert db.get("k", dict)["coupon"] == "Y"
    with db.transaction() as tx:
        tx.delete("k")
        tx.put("k", Cart(1, []))
    assert db.get("k") == db.get("other") == b'{"count":1,"items":[]}'


def test_an_element_does_not_get_those_of_a_similar_one_that_is_removed(db):
    db.put("k", [TEA, {"name": "jam", "count": 1}])
    db.put("k", db.get("k", list[Item])[1:])
    assert db.get("k") == b'[{"name":"jam","count":1}]'


def test_an_equal_number_does_not_make_another_object_the_heir(db):
    db.put("k", stored := [TEA, {"name": "jam", "count": 2, "gift": False}])
    _tea, jam = db.get("k", list[Item])
    with pytest.raises(quorate.UsageError, match=r"\['gift'\] of another version"):
        db.put("k", [Item("car", 1), jam])
    assert db.get("k", list) == stored
    db.put("k", [Item("jam", 1)])
    assert db.get("k", list) == [{"name": "jam", "count": 1, "gift": False}]


def stored_rows(db, names, rows):
    """Store rows with their index as an unknown field, and return their class and the rows as they are read."""
    kind = dataclasses.make_dataclass("Row", [(name, int | str) for name in names.split()])
    db.put("k", [dict(zip(names.split(), row, strict=True), note=index) for index, row in enumerate(rows)])
    return kind, db.get("k", list[kind])


@pytest.mark.parametrize(
    ("names", "old", "new", "notes"),
    [
        ("id a b", [(1, 5, 5), (2, 6, 6)], [(2, 5, 5), (1, 6, 6)], [1, 0]),
        ("id a", [(1, 5)], [(2, 5)], [None]),
        ("a user_id", [(5, 1), (6, 2)], [(5, 2)], [1]),
        ("name a b", [("x", 1, 2), ("y", 3, 4)], [("y", 1, 2), ("x", 7, 8)], [1, 0]),
        ("kind at", [("x", 1), ("x", 2)], [1, ("x", 3)], [1, None]),
        ("x y", [(1, 2), (3, 4)], [(1, 2), 1, (1, 4)], [0, 1, None]),
        ("x y", [(1, 2), (3, 4)], [(1, 4)], None),
        ("x", [(1,), (2,)], [(2,), (3,)], None),
        ("x y z", [(1, 2, 3)], [(1, 8, 9)], None),
        ("x y z", [(0, 0, 0), (0, 1, 0), (1, 0, 0)], [1, 2, (0, 0, 9)], None),
        ("name unit a", [("x", "kg", 1)], [("y", "kg", 1)], None),
    ],
)
def test_an_element_is_known_by_its_name_and_a_doubt_is_an_error(db, names, old, new, notes):
    kind, rows = stored_rows(db, names, old)
    changed = [rows[one] if isinstance(one, int) else kind(*one) for one in new]
    if notes is None:
        with pytest.raises(quorate.UsageError, match="not clear whether"):
            db.put("k", changed)
        with db.transaction() as tx:  # as the error advises
            tx.put("k", [])
            tx.put("k", changed)
        notes = [one if isinstance(one, int) else None for one in new]
    else:
        db.put("k", changed)
    assert [row.get("note") for row in db.get("k", list)] == notes


def test_objects_that_are_changed_in_place_need_no_name(db):
    kind, rows = stored_rows(db, "x y", [(1, 2), (3, 4)])
    for _ in range(3):
        rows.insert(0, kind(rows[-1].x, rows[-1].y))
        rows[-1].x, rows[-1].y = rows[-1].x + 10, rows[-1].y + 10
        db.put("k", rows)
    assert [row.get("note") for row in db.get("k", list)] == [None, None, None, 0, 1]


def test_a_part_of_an_element_follows_that_element(db):
    size = dataclasses.make_dataclass("Size", [("cm", int)])
    box = dataclasses.make_dataclass("Box", [("id", int), ("size", size)])
    db.put("k", [{"id": one, "size": {"cm": one, "note": one}} for one in (1, 2)])
    db.get("k", list[box])
    db.put("k", [box(2, size(1)), box(1, size(2))])
    assert [row["size"]["note"] for row in db.get("k", list)] == [2, 1]


def test_an_unknown_number_keeps_its_digits(db):
    stored = b'{"name":"tea","count":1,"more":[0.12345678901234567890123,1.10,1E-400,123456789012345678901234567890]}'
    db.put("k", stored)
    db.put("k", db.get("k", Item))
    assert db.get("k") == stored


def test_a_struct_that_is_an_array_keeps_its_end(db):
    kind = msgspec.defstruct("Cart", list(FIELDS.items()), array_like=True, tag=True)
    db.put("k", ["Cart", 0, [TEA], "X"])
    db.put("k", msgspec.structs.replace(db.get("k", kind), count=1))
    assert db.get("k", list) == ["Cart", 1, [TEA], "X"]


def test_the_former_name_of_a_field_does_not_undo_a_change(db):
    class Renamed(pydantic.BaseModel):
        total: int = pydantic.Field(validation_alias=pydantic.AliasChoices("count", "total"))

    db.put("k", db.get("k", Renamed).model_copy(update={"total": 5}))
    assert db.get("k", Renamed).total == 5


@simulated(indexes={"count": Index("count", "global")})
async def test_results_of_an_index_wide_rows_and_settings_keep_them(bed):
    await bed.shop.put("k", TEA)
    await bed.shop.find("count", 1, Item)
    await bed.shop.put("k", Item("tea", 2))
    rows = bed.db.wide_rows("t", keyspace="shop", families={"f": 1})
    await rows.put("r", {"f:c": TEA})
    await rows.get("r", kind=Item)
    await rows.put("r", {"f:c": Item("tea", 2)})
    assert (await rows.get("r", kind=dict))["f:c"] == await bed.shop.get("k", dict) == TEA | {"count": 2}
    settings = await bed.db.config("c", dataclasses.make_dataclass("Settings", [("item", Item | None, None)]))
    await settings.edit(lambda stored: stored.update(item=TEA))
    await settings.change(item=Item("tea", 2))
    await settings.edit((seen := {}).update)
    assert seen == {"item": TEA | {"count": 2}}


def test_attachments_end_with_their_objects():
    attachments, kept, cart = Attachments(), Item("tea", 1), Cart(0, [])
    attachments.set(kept, "kept")
    attachments.set(cart, "weak")
    cart = weakref.ref(cart)
    for number in range(1000):
        attachments.set(Item("tea", number), "dropped")
    assert (attachments.get(kept), cart(), len(attachments._entries)) == ("kept", None, 2)
