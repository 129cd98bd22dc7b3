"""Marks, unions, subclasses, refused annotations, and the fields of other versions."""

import dataclasses
import itertools
import math
import socket
from collections import deque
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NoReturn, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from quorate.base.payloads import SENT, UnknownFields, check_type, decode, decode_for_display, encode
from quorate.kernel.errors import BadPayload, UsageError

LATE = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))
T = TypeVar("T")


@dataclasses.dataclass
class Paid:
    cents: int


@dataclasses.dataclass
class Tipped(Paid):
    tip: int


@dataclasses.dataclass
class Refunded:
    cents: int


@dataclasses.dataclass
class Declined:
    reason: str = ""


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Puppy(Dog):
    born: pydantic.AwareDatetime
    limit: Any = None


class Kennel(pydantic.BaseModel):
    dogs: list[Dog]


@dataclasses.dataclass
class Page(Generic[T]):
    items: list[T]


@dataclasses.dataclass
class Times(Page[datetime]):
    pass


STORED = [
    (-math.inf, float, b'[1e999,"float","-inf"]'),
    (LATE, datetime, b'[1e999,"datetime","2026-10-25T02:30:00+01:00","Europe/Paris",1]'),
    ({(1, 2): None}, dict[tuple[int, int], None], b'[1e999,"map",[[[1,2],null]]]'),
    (Refunded(1), Paid | Refunded, b'[1e999,"type",["%b.Refunded"],{"cents":1}]' % __name__.encode()),
    (Paid(1), Paid | None, b'{"cents":1}'),
    (Dog(kind="dog"), Dog, b'{"kind":"dog"}'),
]


@pytest.mark.parametrize(("value", "kind", "data"), STORED)
def test_the_stored_form_does_not_change(value, kind, data):
    assert encode(value, "it", kind) == data
    assert repr(decode(data, kind, "it")) == repr(value)


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (Kennel(dogs=[Puppy(born=LATE, limit=math.inf)]), Kennel),
        (pydantic.RootModel[list[float | None]]([math.inf]), pydantic.RootModel[list[float | None]]),
        (Times([LATE]), Times),
        ([Refunded(1)], list[Paid] | list[Refunded]),
        ({1: "a", "1": "b"}, dict[int | str, str]),
        (Decimal(1), Decimal | str | int),
    ],
)
def test_a_value_keeps_its_classes(value, kind):
    assert repr(decode(encode(value, "it", kind), kind, "it")) == repr(value)


def test_a_model_is_not_refused_because_an_integer_default_arrives_as_a_float():
    class Price(pydantic.BaseModel):
        amount: float = 0
        notes: Any

    assert decode(encode(Price(notes=(1,)), "it"), Price, "it") == Price(notes=(1,))


def test_what_a_validator_changes_stays_changed():
    class Meeting(pydantic.BaseModel):
        start: datetime
        end: Annotated[datetime, pydantic.AfterValidator(lambda at: at.astimezone(UTC))]

    meeting = decode(encode({"start": LATE, "end": LATE}, "it"), Meeting, "it")
    assert (meeting.start.tzinfo, meeting.end.tzinfo) == (LATE.tzinfo, UTC)


def test_integers_of_any_length_arrive():
    for value in (10**4299, 10**4300 - 1, 10**4300, -(10**4299), 1 - 10**4299, -(10**5000)):
        assert decode(encode([value], "it"), list[int], "it") == [value]


def test_in_stored_state_without_an_annotation_a_time_is_text_and_infinity_is_a_float():
    assert decode(encode([LATE, math.inf], "it"), Any, "it") == ["2026-10-25T02:30:00+01:00", math.inf]


def test_a_field_of_any_type_keeps_its_value_and_a_typed_one_needs_no_mark():
    @dataclasses.dataclass
    class Order:
        price: Decimal
        extra: dict[str, Any]

    order = Order(Decimal("4.50"), {"tax": Decimal("0.90")})
    for sender in (SENT, Order):
        assert b'{"price":"4.50",' in encode(order, "it", sender)
        assert repr(decode(encode(order, "it", sender), Order, "it")) == repr(order)


def test_a_receiver_with_an_annotation_and_a_display_get_no_marked_type():
    class Payment(pydantic.BaseModel):
        price: Decimal
        receipt: str

    data = encode({"price": Decimal("4.50"), "receipt": UUID(int=0)}, "it", SENT)
    plain = {"price": "4.50", "receipt": str(UUID(int=0))}

    assert decode(data, dict[str, str], "it") == decode_for_display(data, "it") == plain
    assert decode(data, Payment, "it") == Payment(**plain)


@pytest.mark.parametrize("is_known", [False, True])
def test_unset_fields_arrive_unset_at_any_depth_and_keep_their_values(is_known):
    class Address(pydantic.BaseModel):
        id: int = pydantic.Field(default_factory=itertools.count().__next__)
        zip: str | None = None

    class Change(pydantic.BaseModel):
        name: str | None = pydantic.Field(None, alias="fullName")
        email: str | None = None
        addresses: dict[int, list[Address]] = {}

    @dataclasses.dataclass
    class Request:
        change: Change

    sent = Request(Change(email=None, addresses={7: [Address(zip="1"), Address()]}))
    arrived = decode(encode(sent, "it", Request if is_known else SENT), Request, "it").change

    assert arrived.model_dump(exclude_unset=True) == {"email": None, "addresses": {7: [{"zip": "1"}, {}]}}
    assert arrived.model_dump() == sent.change.model_dump()


def test_a_sender_without_the_annotation_is_understood_by_the_fields():
    kind = Paid | Declined | Cat | Dog | int | None
    check_type(kind, "it", is_known_to_sender=False)
    for value in (Paid(1), Tipped(1, 2), Declined("no"), Cat(), Dog(), Puppy(born=LATE), 3, None):
        assert decode(encode(value, "it"), kind, "it", find_subclasses=True) == value
    assert decode(b'{"cents":1,"added":2}', kind, "it") == Paid(1)


def test_a_subclass_in_an_old_history_is_still_read_as_the_annotated_class():
    assert decode(b'{"cents":1,"tip":2}', Paid, "it") == Paid(1)


def test_a_class_may_move_and_a_subclass_may_be_missing():
    assert decode(b'[1e999,"type",["old.Refunded"],{"cents":1}]', Paid | Refunded, "it") == Refunded(1)
    assert decode(b'[1e999,"type",["a.Gift","a.Paid"],{"cents":1,"to":2}]', Paid | Refunded, "it") == Paid(1)


@pytest.mark.parametrize(
    ("data", "kind", "words"),
    [
        (b'{"cents":1}', Paid | Refunded, "fits both Paid and Refunded"),
        (b'{"cents":"1"}', Paid | Refunded, "as Paid: Expected `int`"),
        (b'{"cents":[1e999,"float","inf"]}', Paid, "got float inf - in `cents`"),
        (b'[1e999,"float","nan"]', Annotated[float, msgspec.Meta(le=100)], "got float nan"),
        (b'[1e999,"datetime","2026-01-01T00:00:00","Mars/Olympus",0]', datetime, "time zone"),
        (b'[1e999,"later",1]', Any, "later version"),
        (b'[1e999,"type",1]', Any, "cannot be read"),
        (b'[1e999,"int",1]', Any, "cannot be read"),
        (b"[1e999]", Any, "out of range"),
    ],
)
def test_what_does_not_fit_is_refused(data, kind, words):
    with pytest.raises(BadPayload, match=words):
        decode(data, kind, "it")


@pytest.mark.parametrize("kind", [socket.socket, list[Callable[[], int]], Page[deque[int]], Paid | Exception])
def test_an_annotation_that_cannot_work_is_refused(kind):
    with pytest.raises(UsageError, match="is not supported"):
        check_type(kind, "it")


@pytest.mark.parametrize("kind", [object, NoReturn, Iterable[int], Exception | None, Paid | Refunded])
def test_an_annotation_that_can_work_is_accepted(kind):
    assert check_type(kind, "it") is None


@pytest.mark.parametrize("kind", [Paid | Refunded, str | date, Paid | dict[str, int], list[Paid] | list[Declined]])
def test_a_union_that_needs_names_is_refused_where_the_sender_cannot_give_them(kind):
    with pytest.raises(UsageError, match=r"same fields|look alike"):
        check_type(kind, "it", is_known_to_sender=False)


@dataclasses.dataclass(frozen=True)
class Line:
    item: str
    count: int


class Totals(TypedDict):
    sum: int


def rewrite(stored, kind, change):
    data = msgspec.json.encode(stored)
    value = decode(data, kind, "it")
    unknown = UnknownFields(value, written=encode(value, "it", kind), stored=data)
    value = change(value)
    return msgspec.json.decode(unknown.add_to(value, encode(value, "it", kind)))


@pytest.mark.parametrize(
    ("change", "notes"),
    [
        (lambda lines: lines, ["a", "b"]),
        (lambda lines: lines[::-1], ["b", "a"]),
        (lambda lines: [lines[1], Line("c", 1)], ["b", None]),
        (lambda lines: [Line("c", 1), *lines], [None, "a", "b"]),
        (lambda lines: [dataclasses.replace(lines[0], count=5), lines[1]], ["a", "b"]),
        (lambda lines: [dataclasses.replace(line, count=5) for line in lines[::-1]], ["b", "a"]),
        (lambda lines: [Line(line.item, line.count) for line in lines[1:]], ["b"]),
        (lambda lines: [lines[0], Line("c", 7)], ["a", None]),
    ],
)
def test_unknown_fields_follow_their_object(change, notes):
    stored = [{"item": item, "count": 1, "note": item} for item in "ab"]
    assert [line.get("note") for line in rewrite(stored, list[Line], change)] == notes


def test_unknown_fields_stay_in_dicts_sets_and_models():
    lines = [{"item": item, "count": 1, "note": item} for item in "abcdef"]
    assert sorted(rewrite(lines, set[Line], lambda value: value), key=str) == lines
    totals = {"1": {"sum": 1, "tax": 2}, "2": {"sum": 3, "tax": 4}}
    assert rewrite(totals, dict[int, Totals], lambda _: {2: {"sum": 9}}) == {"2": {"sum": 9, "tax": 4}}
    kennel = {"dogs": [{"kind": "dog", "age": 3}], "size": 1}
    assert rewrite(kennel, Kennel, lambda value: value) == kennel


def test_an_unknown_subclass_keeps_its_name():
    data = b'[[1e999,"type",["a.Gift","a.Paid"],{"cents":1,"to":[1e999,"float","inf"]}]]'
    value = decode(data, list[Paid], "it")
    written = encode(value, "it", list[Paid])
    assert UnknownFields(value, written=written, stored=data).add_to(value, written) == data


@pytest.mark.parametrize("sender", [Any, object, dict, dict[str, Any], dict | None])
def test_an_open_annotation_of_the_sender_loses_nothing(sender):
    item = TypeVar("item")

    @dataclasses.dataclass
    class Envelope(Generic[item]):
        content: item

    class Pet(pydantic.BaseModel):
        born: datetime

    class Puppy(Pet):
        pass

    for value, kind in [(LATE, datetime), (Envelope(LATE), Envelope[datetime]), (Puppy(born=LATE), Pet)]:
        data = encode({"it": value}, "it", sender)
        assert repr(decode(data, dict[str, kind], "it")["it"]) == repr(value)
        assert decode_for_display(data, "it") == decode(encode({"it": value}, "it"), Any, "it")
    assert repr(decode(encode({"it": LATE}, "it", sender), sender, "it")) == repr({"it": LATE})
