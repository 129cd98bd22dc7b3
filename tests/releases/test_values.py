"""Values of formats 2 and 3, one for each mark, as they are stored in jobs and histories. The files must never change."""

import enum
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from math import inf
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

from quorate.base.payloads import SENT, decode, encode
from tests.releases.trees import PREVIOUS, run_python, source_tree

PARIS = ZoneInfo("Europe/Paris")


@dataclass
class Paid:
    amount: int


@dataclass
class Tipped(Paid):
    tip: int


VALUES = [
    (list[float], [inf, -inf]),
    (int, 16),
    (Any, Path("a/b")),
    (datetime, datetime(2026, 10, 25, 2, 30, tzinfo=PARIS, fold=1)),
    (time, time(2, 30, tzinfo=PARIS)),
    (dict[tuple[int, int], str], {(1, 2): "tuple"}),
    (Paid, Tipped(5, 1)),
]


def test_every_mark_of_format_2_is_read():
    lines = Path(__file__).with_name("values-2.jsonl").read_bytes().splitlines()
    for line, (kind, value) in zip(lines, VALUES, strict=True):
        assert repr(decode(line, kind, "the value")) == repr(value)


class Change(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None


FORMAT_3 = Path(__file__).with_name("values-3.jsonl")
READ_AS_BEFORE = """
import datetime, decimal, sys, typing, pydantic, quorate
from quorate.base.payloads import decode
Change = pydantic.create_model("Change", name=(str | None, None), email=(str | None, None))
price, pair, changes = open(sys.argv[1], "rb")
assert decode(price, typing.Any, "it") == {"price": "4.50"}
assert decode(price, dict[str, decimal.Decimal], "it") == {"price": decimal.Decimal("4.50")}
assert decode(pair, typing.Any, "it") == ["AA==", "2027-01-05"]
assert decode(pair, tuple[bytes, datetime.date], "it") == (bytes(1), datetime.date(2027, 1, 5))
assert decode(changes, list[Change], "it") == [Change(name="Anna", email=None)]
print(quorate.__version__)
"""


def test_every_mark_of_format_3_is_written_and_read():
    values = [{"price": Decimal("4.50")}, (bytes(1), date(2027, 1, 5)), [Change(name="Anna")]]
    lines = FORMAT_3.read_bytes().splitlines()
    assert [encode(value, "it", kind) for value, kind in zip(values, (SENT, SENT, list[Change]), strict=True)] == lines

    found = [decode(line, kind, "it") for line, kind in zip(lines, (Any, Any, list[Change]), strict=True)]

    assert repr(found) == repr(values)
    assert found[2][0].model_fields_set == {"name"}


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_reads_format_3_as_it_has_read_such_values_before():
    assert run_python(source_tree(PREVIOUS), "-c", READ_AS_BEFORE, FORMAT_3) == b"0.6.0\n"


class Status(enum.Enum):
    OPEN = "open"


CLASSES = Path(__file__).with_name("values-3-classes.jsonl")
READ_WITHOUT_CLASSES = """
import dataclasses, enum, sys, typing, quorate
from quorate.base.payloads import decode
Paid, Status = dataclasses.make_dataclass("Paid", [("amount", int)]), enum.Enum("Status", {"OPEN": "open"})
tipped, statuses = open(sys.argv[1], "rb")
assert [decode(tipped, kind, "it") for kind in (typing.Any, Paid)] == [{"amount": 5, "tip": 1}, Paid(5)]
assert [decode(statuses, kind, "it") for kind in (typing.Any, list[Status])] == [["open"], [Status.OPEN]]
print(quorate.__version__)
"""


def test_the_names_of_classes_in_format_3_are_written_and_read():
    values, lines = [Tipped(5, 1), [Status.OPEN]], CLASSES.read_bytes().splitlines()
    assert [encode(value, "it", SENT) for value in values] == lines
    assert [decode(line, Any, "it") for line in lines] == values


def test_an_object_of_format_2_without_an_annotation_stays_a_dict():
    """A run must be replayed with the values that it has first got."""
    line = Path(__file__).with_name("values-2.jsonl").read_bytes().splitlines()[-1]
    assert decode(line, Any, "it") == {"amount": 5, "tip": 1}


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_passes_over_the_names_of_classes():
    assert run_python(source_tree(PREVIOUS), "-c", READ_WITHOUT_CLASSES, CLASSES) == b"0.6.0\n"
