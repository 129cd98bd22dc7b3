"""Without an annotation, an object or an enum arrives unchanged, or is refused."""

import asyncio
import enum
import sys
from collections import Counter, OrderedDict
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, NamedTuple
from urllib.parse import SplitResult, urlsplit

import pydantic
import pytest

import quorate
from quorate.base.payloads import SENT, decode, decode_for_display, encode
from quorate.kernel.errors import BadPayload


class Colour(enum.Enum):
    RED = 1


class ShadeOfPaint(enum.Enum):
    GREY = (128, 128, 128)


class Status(enum.StrEnum):
    PAID = "paid"


class RightOfAccess(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    colour: Colour


@dataclass
class Order:
    price: Decimal
    status: Status
    extra: Any = None


class Change(pydantic.BaseModel):
    name: str = ""
    email: str = ""


ORDER = Order(Decimal("4.50"), Status.PAID)
VALUES = [
    Colour.RED,
    ShadeOfPaint.GREY,
    Status.PAID,
    RightOfAccess.READ | RightOfAccess.WRITE,
    {"status": Status.PAID},
    {Status.PAID: 1, Colour.RED: 2},
    Point(1, Colour.RED),
    ORDER,
    [Order(Decimal(1), Status.PAID, {"inner": ORDER})],
    Change(name="Anna"),
    OrderedDict(a=1),
    Counter("aab"),
]


@pytest.mark.parametrize("sender", [SENT, Any], ids=["job", "function"])
@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_it_arrives_unchanged(value, sender):
    assert repr(decode(encode(value, "it", sender), Any, "it")) == repr(value)


def test_an_annotation_still_decides():
    @dataclass
    class Priced:
        price: Decimal

    data = encode(ORDER, "it", SENT)
    plain = {"price": "4.50", "status": "paid", "extra": None}
    assert [decode(data, kind, "it") for kind in (Order, Priced)] == [ORDER, Priced(Decimal("4.50"))]
    assert decode(encode(Status.PAID, "it", SENT), str, "it") == "paid"
    assert decode(data, dict, "it").keys() == plain.keys()
    assert decode_for_display(data, "it") == plain
    assert decode(encode(Priced(Decimal(1)), "it", SENT), Any, "it") == Priced(Decimal(1))


@pytest.mark.parametrize("name", ["this.Order", "pstats.StatsProfile", "subprocess.Popen", "quorate.services.Limit"])
def test_a_class_that_is_not_imported_or_not_for_values_is_refused_with_the_remedy(name):
    import pstats  # noqa: F401  (it has a dataclass)

    data = b'[1e999,"type",["%b",true],{"price":1}]' % name.encode()
    with pytest.raises(BadPayload, match=f"{name}.*annotate it"):
        decode(data, Any, "it")
    assert "this" not in sys.modules
    assert decode(data, dict, "it") == decode(data, Any, "it", find_classes=False) == {"price": 1}


@pytest.mark.parametrize("sender", [Any, SENT])
def test_an_object_of_pythons_library_needs_an_annotation(sender):
    data = encode(url := urlsplit("https://example.com/a"), "it", sender)

    assert decode(data, SplitResult, "it") == url
    with pytest.raises(BadPayload, match="from Python's library; annotate it"):
        decode(data, Any, "it")


def test_the_class_of_another_process_s_script_is_found_in_its_module():
    assert decode(b'[1e999,"type",["__main__.RightOfAccess",true],1]', Any, "it") is RightOfAccess.READ


def test_a_handler_gets_the_object_and_a_listing_its_fields():
    async def main():
        async with quorate.open(":memory:") as db:
            orders, got = db.queue("orders"), asyncio.Queue()
            await orders.put(Point(1, Colour.RED))
            assert [job.payload for job in (await orders.jobs("ready")).jobs] == [[1, 1]]

            @orders.worker()
            async def handle(job):
                got.put_nowait(job.payload)

            assert repr(await asyncio.wait_for(got.get(), 60)) == repr(Point(1, Colour.RED))

    asyncio.run(main())
