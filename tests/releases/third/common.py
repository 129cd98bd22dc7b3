"""Values and helpers for all kinds of data."""

import contextlib
import dataclasses
import math
import uuid
from collections.abc import Callable, Iterator
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import quorate.sql
import quorate.sync
from tests.releases.stored import PASSWORD, PHASES

WAIT_S = 40

TEXT = "Zoë's 茶 ß İ 🙂"
IN_RANGES = {"placement": {"by": "range"}}
KEYSPACES: dict[str, Any] = {
    "shop": {
        "prefix": "shop:",
        "placement": {"by": "range", "split_at": ["log:"]},
        "indexes": {"by_age": {"field": "age"}},
    },
    "spare": {"prefix": "spare:", **IN_RANGES},  # empty, for the import of an export
    "files": {"prefix": "quorate:objects:{spread}:", **IN_RANGES},
    "tables": {"prefix": "quorate:sql:{moved}:", "move_in": True, **IN_RANGES},
    **{name: {"prefix": f"moved-{name}:", "move_in": True, **IN_RANGES} for name in (*PHASES, "later")},
    "carts": {"replication": {"by": "leaderless"}},
}


def error_of(function: Callable[..., object], *args: object) -> str | None:
    """Return the name of the exception that a call raises."""
    try:
        function(*args)
    except TimeoutError:
        raise
    except Exception as cause:
        return type(cause).__name__
    return None


def pattern(label: str, size: int) -> bytes:
    """Return bytes that compress well, but differ in every block of 64 KiB."""
    blocks = (f"{label} {number};".encode().ljust(32, b".") * 2048 for number in range(size // 65_536 + 1))
    return b"".join(blocks)[:size]


def batches(items: list[Any], size: int = 1000) -> Iterator[list[Any]]:
    return (items[start : start + size] for start in range(0, len(items), size))


@dataclasses.dataclass
class Paid:
    amount: Decimal


@dataclasses.dataclass
class Tipped(Paid):
    tip: float


@dataclasses.dataclass
class Parcel:
    """A value with every mark of format 2."""

    payment: Paid
    due: datetime
    seats: dict[tuple[int, int], str]
    path: Path
    label: bytes
    id: uuid.UUID


PARCEL = Parcel(
    Tipped(Decimal("12345678901234567890.10"), math.inf),
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris")),
    {(1, 2): TEXT},
    Path("a/b"),
    b"\0\xff",
    uuid.UUID(int=7),
)


def open_sql(source: Any, name: str) -> Any:
    return contextlib.closing(quorate.sql.open(source, name, timeout=WAIT_S))


def login(port: int) -> tuple[str, ...]:
    return "--at", f"127.0.0.1:{port + 1}", "--admin-password", PASSWORD
