"""Values arrive unchanged, and those that plain JSON can hold keep their bytes."""

import dataclasses
import enum
import math
from collections import Counter, OrderedDict
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.base.payloads import SENT, check_type, decode, encode
from tests.searches import sized

pytestmark = pytest.mark.slow
T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Paid:
    cents: int


@dataclasses.dataclass(frozen=True)
class Refunded:
    cents: int


@dataclasses.dataclass(frozen=True)
class Tipped(Paid):
    tip: float


@dataclasses.dataclass
class Box(Generic[T]):
    content: T


class Crate(msgspec.Struct, Generic[T], rename="camel", tag=True):
    the_content: T


class Row(NamedTuple):
    at: datetime
    size: float


class Entry(TypedDict):
    size: float


class Colour(enum.Enum):
    RED = "red"


class Offer(pydantic.BaseModel):
    price: float | None
    at: datetime = pydantic.Field(alias="At")
    payments: list[Paid | Refunded]


class Refusal(pydantic.BaseModel):
    reason: str


ZONES = st.sampled_from([None, UTC, *map(ZoneInfo, ["Europe/Paris", "Europe/London", "Australia/Lord_Howe", "UTC"])])
FOLDED = st.builds(datetime(2026, 10, 25, 2, 30, tzinfo=UTC).replace, tzinfo=ZONES, fold=st.integers(0, 1))
TIMES = st.datetimes(*map(datetime.fromisoformat, ["1800-01-01", "2200-01-01"]), timezones=ZONES) | FOLDED
FLOATS = st.floats() | st.sampled_from([math.inf, -math.inf, math.nan])
PAYMENTS = st.builds(Paid) | st.builds(Refunded) | st.builds(Tipped, tip=FLOATS)
# Pairs of an annotation and its values.
KEYS = [
    (int, st.integers() | st.just(2**200)),
    (str, st.text(max_size=4) | st.sampled_from(["null", '[1e999,"float","inf"]', "1", "10:00:00"])),
    (bool, st.booleans()),
    (bytes, st.binary(max_size=4)),
    (Decimal, st.decimals(allow_nan=False)),
    (UUID, st.uuids()),
    (date, st.dates()),
    (datetime, TIMES),
    (time, st.times(timezones=ZONES)),
    (timedelta, st.timedeltas()),
    (Colour, st.just(Colour.RED)),
    (Path, st.just(Path("a/b"))),
    (Paid, st.builds(Paid)),
    (Refunded, st.builds(Refunded)),
    (tuple[int, str], st.tuples(st.integers(), st.text(max_size=2))),
    (None, st.none()),
]
LEAVES = [
    *KEYS,
    (float, FLOATS),
    (Literal["a", 1], st.sampled_from(["a", 1])),
    (Paid, st.builds(Tipped, tip=FLOATS)),
    (Row, st.builds(Row, TIMES, FLOATS)),
    (Entry, st.fixed_dictionaries({"size": FLOATS})),
    (Counter[str], st.just(Counter("aab"))),
    (Offer, st.builds(Offer, price=st.none() | FLOATS, At=FOLDED, payments=st.lists(PAYMENTS, max_size=2))),
    (Refusal, st.builds(Refusal)),
]


def either(one, other):
    return Any if one[0] is other[0] is None else one[0] | other[0], one[1] | other[1]


def containers(inner):
    keys = st.sampled_from(KEYS) | st.builds(either, st.sampled_from(KEYS), st.sampled_from(KEYS))
    return st.one_of(
        inner.map(lambda one: (list[one[0]], st.lists(one[1], max_size=2))),
        inner.map(lambda one: (tuple[one[0], ...], st.tuples(one[1]))),
        inner.map(lambda one: (Box[one[0]], one[1].map(Box))),
        inner.map(lambda one: (Crate[one[0]], one[1].map(Crate))),
        inner.map(lambda one: (OrderedDict[str, one[0]], one[1].map(lambda value: OrderedDict(a=value)))),
        keys.map(lambda one: (frozenset[one[0]], st.frozensets(one[1], max_size=1))),
        st.builds(lambda key, one: (dict[key[0], one[0]], st.dictionaries(key[1], one[1], max_size=2)), keys, inner),
        st.builds(either, inner, st.sampled_from(LEAVES)),
    )


TYPED = st.recursive(st.sampled_from(LEAVES), containers, max_leaves=3).flatmap(
    lambda one: st.tuples(st.just(one[0]), one[1])
)


def text_of(value):
    """Unlike ==, this compares classes, zones and NaN. A fold means nothing in UTC."""
    return (
        repr(value)
        .replace("fold=1, tzinfo=datetime.timezone.utc", "tzinfo=datetime.timezone.utc")
        .replace("datetime.timezone.utc, fold=1", "datetime.timezone.utc")
        .replace("TzInfo(0)", "datetime.timezone.utc")
    )


@settings(max_examples=sized(quick=60, soak=200), deadline=None)
@given(TYPED)
def test_a_value_arrives_unchanged_at_its_annotation(typed):
    kind, value = typed
    check_type(kind, "it")
    assert text_of(decode(encode(value, "it", kind), kind, "it")) == text_of(value)


PLAIN = st.recursive(
    st.one_of(
        *(values for kind, values in KEYS if kind not in (datetime, time, Path)),
        st.floats(allow_nan=False, allow_infinity=False),
        st.datetimes(timezones=st.just(UTC)),
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.tuples(inner),
        inner.map(Box),
        inner.map(Crate),
        st.dictionaries(st.text(max_size=2) | st.integers() | st.dates(), inner, max_size=3),
    ),
    max_leaves=6,
)


@settings(max_examples=sized(quick=30, soak=100), deadline=None)
@given(PLAIN)
def test_other_values_keep_their_bytes_and_their_untyped_form(value):
    data = msgspec.json.encode(value)
    assert encode(value, "it") == data
    # Also next to a value that needs a mark.
    assert decode(encode([value, math.inf], "it"), Any, "it") == [msgspec.json.decode(data), math.inf]


SCALARS = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(max_size=2), st.binary(max_size=2)),
    *(st.decimals(allow_nan=False), st.uuids(), st.dates(), st.datetimes(), st.times(), st.timedeltas()),
)
UNANNOTATED = st.recursive(
    SCALARS | st.sets(SCALARS, max_size=1) | st.frozensets(st.tuples(SCALARS), max_size=1),
    lambda inner: st.lists(inner, max_size=3) | st.tuples(inner) | st.dictionaries(SCALARS, inner, max_size=3),
    max_leaves=6,
)


@settings(max_examples=sized(quick=100, soak=1_000), deadline=None)
@given(UNANNOTATED, st.sampled_from([SENT, Any]))
def test_a_value_arrives_unchanged_without_an_annotation(value, sender):
    assert repr(decode(encode(value, "it", sender), Any, "it")) == repr(value)


@settings(max_examples=sized(quick=30, soak=100), deadline=None)
@given(TYPED)
def test_a_reader_without_marks_refuses_them_but_passes_them_on(typed):
    kind, value = typed
    data = encode(value, "it", kind)
    assert bytes(msgspec.json.decode(b"[%b]" % data, type=list[msgspec.Raw])[0]) == data
    if b'[1e999,"' in data:
        for expected in (Any, kind):
            with pytest.raises((msgspec.ValidationError, TypeError)):
                msgspec.json.decode(data, type=expected)
