"""Values of format 2, one for each mark, as they are stored in jobs and histories. The file must never change."""

from dataclasses import dataclass
from datetime import datetime, time
from math import inf
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from quorate.base.payloads import decode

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
