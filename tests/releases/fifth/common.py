"""Values and helpers for all kinds of data."""

import dataclasses
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.releases.stored import PASSWORD

LONG = "36500d"
WAIT_S = 120
TEXT = "Zoë's 茶 ß İ 🙂"


@dataclasses.dataclass
class Site:
    """An open store, and the phase whose data is written or checked. The phase is part of all names."""

    db: Any
    phase: str
    port: int  # 0 for an embedded store
    root: Path


def wait_until(condition: Callable[[], object], seconds: float = WAIT_S) -> bool:
    end = time.monotonic() + seconds
    while not (found := condition()) and time.monotonic() < end:
        time.sleep(0.5)
    return bool(found)


def require(condition: Callable[[], object]) -> None:
    if not wait_until(condition):
        raise TimeoutError(f"the condition in line {condition.__code__.co_firstlineno} stayed false")


def error_of(function: Callable[..., object], *args: object, **options: object) -> str | None:
    try:
        function(*args, **options)
    except Exception as cause:
        return type(cause).__name__
    return None


def admin(port: int, node: int = 1) -> redis.Redis:
    options = {"username": "admin", "password": PASSWORD, "socket_timeout": WAIT_S, "retry": Retry(NoBackoff(), 0)}
    return redis.Redis("127.0.0.1", port + node, **options)
