"""Annotations that name a later class, or one that only type checkers import. They need no quotes."""

import functools
import sys
import types
from datetime import date
from decimal import Decimal

import pytest

import quorate.sync
from quorate.base.payloads import shape_of
from quorate.kernel.annotations import annotations_in, hint_of, public_hints_of
from quorate.races import race
from quorate.services.actors.records import ActorClass

PROGRAM = """
import dataclasses, msgspec
from datetime import date
from decimal import Decimal
from typing import ClassVar, Generic, TypeVar
from quorate.services import Actor, Job, step, workflow
from quorate.sim import simulate

bank: Hidden
T = TypeVar("T")

@step
async def double(order: Hidden) -> Order | None:
    return Order(2 * order.price)

@workflow
async def checkout(orders: list[Order], note: Hidden | None = None) -> Order:
    return await double(orders[0])

def handle(job: Job[Order], log: Hidden = None) -> Decimal:
    return job.payload.price

class Handler:
    def __call__(self, order: Order): ...

def price_of(item: str, request: Hidden) -> Order:
    return Order(Decimal(3))

def count(db: Hidden) -> Hidden:
    db.put("visits", str(int(db.get("visits") or 0) + 1))

@simulate(seeds=1)
async def simulated(world: Hidden) -> None: ...

class Cart(Actor):
    _client: Hidden
    limit: ClassVar[int] = 3
    last: Order | None = None
    async def add(self, order: Order) -> None: ...

@dataclasses.dataclass
class Box(Generic[T]):
    content: T

@dataclasses.dataclass
class DateBox(Box[str]):
    content: date

class Crate(msgspec.Struct, Generic[T]):
    content: T

class DateCrate(Crate[str]):
    content: date

@dataclasses.dataclass
class Order:
    price: Decimal
"""
HEADS = {"texts": "from __future__ import annotations"}
HEADS["deferred"] = ""


@pytest.fixture(params=HEADS)
def shop(request, monkeypatch):
    module = types.ModuleType("annotated_shop")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(HEADS[request.param] + PROGRAM, vars(module))
    return module


@pytest.mark.slow
@pytest.mark.real
def test_workflows_jobs_and_caches_need_only_the_types_that_they_store(shop):
    order = shop.Order(Decimal("1.50"))
    with quorate.sync.open(":memory:") as db:
        queue = db.queue("orders", keep_results="1h")
        db.workflow_worker(shop.checkout)
        queue.worker()(shop.handle)
        assert db.start(shop.checkout, [order]).result(timeout=60) == shop.Order(Decimal(3))
        assert Decimal(queue.result(queue.put(order), timeout=60)) == order.price
        assert db.cached("price:{item}")(shop.price_of)("tea", object()) == shop.Order(Decimal(3))
        with pytest.raises(NameError, match="'Hidden' is not defined, but 'note' in checkout is stored with this type"):
            db.start(shop.checkout, [order], "urgent")


def test_a_type_is_found_behind_any_callable(shop):
    assert hint_of(shop.Handler(), "order") is shop.Order
    assert hint_of(functools.partial(shop.price_of, "tea"), "return") is shop.Order
    assert hint_of(shop.Order, "price") is Decimal


def test_a_private_attribute_of_an_actor_may_have_any_annotation(shop):
    assert list(ActorClass(shop.Cart).defaults) == ["last"]
    assert public_hints_of(shop.Cart)["last"] == shop.Order | None


def test_a_field_replaces_that_of_a_generic_base(shop):
    for kind in (shop.DateBox, shop.DateCrate):
        assert [field.kind for field in shape_of(kind).fields] == [date]


@pytest.mark.slow
@pytest.mark.real
def test_races_and_simulations_ignore_annotations(shop):
    shop.simulated()

    assert list(annotations_in(vars(shop))) == ["bank"]
    assert race(shop.count, shop.count).verdict == "refuted"
