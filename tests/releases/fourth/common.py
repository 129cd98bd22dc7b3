"""Values and helpers for all kinds of data."""

import dataclasses
import hashlib
import json
import subprocess
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import quorate.sql
import quorate.sync
from tests.releases.stored import PASSWORD, PHASES, QUORATE, Checks

WAIT_S = 90
NOON = datetime(2026, 3, 29, 12, 0, tzinfo=UTC)
KEYSPACES: dict[str, Any] = {"shop": {"prefix": "shop:", "placement": {"by": "range"}}}
QUOTAS = {kind: {f"small-{p}": "1mb" for p in PHASES} for kind in ("databases", "buckets", "users")}
Answers = Iterator[tuple[str, object]]


@dataclasses.dataclass
class Site:
    """An open store, and the phase whose data is written or checked. The phase is part of all names."""

    db: Any
    phase: str
    port: int
    root: Path
    notes: dict[str, Any]  # what the store chose


def error_of(function: Callable[..., object], *args: object, **options: object) -> str | None:
    """Return the SQLSTATE of the violation that a call raises, or else the name of the exception."""
    try:
        function(*args, **options)
    except TimeoutError:
        raise
    except Exception as cause:
        states = [str(getattr(one, "sqlstate", "")) for one in (cause, cause.__cause__)]
        return next((state for state in states if state.startswith(("22", "23"))), type(cause).__name__)
    return None


def number(*label: object) -> int:
    return int.from_bytes(hashlib.sha256(ascii(label).encode()).digest()[:16])


def shown(value: Any) -> str:
    """Return a text with the type and every digit of a value, which is the same in all versions of Python."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(shown, value))}]"
    if isinstance(value, dict):
        return shown(["dict", *value.items()])
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC).isoformat()
    return ascii(bytes(value) if isinstance(value, memoryview) else value)


def as_postgresql(root: Path, kind: str, answers: Answers) -> Checks:
    for (what, found), expected in zip(answers, json.loads((root / "answers.json").read_text())[kind], strict=True):
        yield what, shown(found), expected


def run(*words: object) -> str:
    done = subprocess.run([*QUORATE, *map(str, words)], capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"quorate {words[0]} {words[1]}: {(done.stdout + done.stderr)[-300:]}")
    return done.stdout


def connect(port: int, user: str = "admin") -> Any:
    return quorate.sync.connect(f"quorate://127.0.0.1:{port + 1}", user=user, password=PASSWORD, timeout=WAIT_S)
