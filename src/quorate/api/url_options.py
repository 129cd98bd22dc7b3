"""The options of an SQL connection in a URL, for `quorate.sql.open`, SQLAlchemy, Django and `quorate sql`."""

import math
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import parse_qsl

from quorate.kernel import parse_span
from quorate.kernel.errors import UsageError

ISOLATION_LEVELS: Final = ("read committed", "repeatable read", "serializable")
# In `sqlite3`, `isolation_level` says how transactions begin.
_MODES: Final = {"autocommit": None, "deferred": "DEFERRED", "immediate": "IMMEDIATE", "exclusive": "EXCLUSIVE"}
_TRUE: Final = ("true", "yes", "on", "y", "t", "1")
_FALSE: Final = ("false", "no", "off", "n", "f", "0")


def parse_isolation(text: object) -> str:
    """Return the level for a spelling such as "REPEATABLE_READ". Raise UsageError."""
    level = str(text).lower().replace("_", " ").replace("-", " ")
    if level == "read uncommitted":  # as in PostgreSQL
        return ISOLATION_LEVELS[0]
    if level not in ISOLATION_LEVELS:
        raise UsageError(f"isolation must be one of {', '.join(map(repr, ISOLATION_LEVELS))}, got {text!r}")
    return level


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        return parse_span(text, "a timeout")
    if math.isnan(seconds):
        raise ValueError(text)
    return seconds


def _switch(text: str) -> bool:
    return (_TRUE + _FALSE).index(text.strip().lower()) < len(_TRUE)


_PARSERS: Final[dict[str, tuple[Callable[[str], object], str]]] = {
    **dict.fromkeys(["isolation", "isolation_level"], (parse_isolation, f"one of {', '.join(ISOLATION_LEVELS)}")),
    **dict.fromkeys(
        ["timeout", "connect_timeout", "statement_timeout", "idle_timeout"], (_seconds, "seconds, or a span such as 5m")
    ),
    **dict.fromkeys(["cache_bytes", "cached_statements", "detect_types"], (int, "an integer")),
    **dict.fromkeys(["autocommit", "check_same_thread"], (_switch, "true or false")),
    "collation": (str, "the name of a collation"),
}
CONNECTION_OPTIONS: Final = tuple(_PARSERS)


def connection_options(url: str) -> dict[str, Any]:
    """Return the keywords of `quorate.sql.open` that a URL sets. Raise UsageError."""
    options: dict[str, Any] = {}
    for key, text in parse_qsl(url.partition("?")[2], keep_blank_values=True):
        if key == "isolation_level" and text.lower() in _MODES:
            options[key] = _MODES[text.lower()]
        elif key in _PARSERS:
            parse, expected = _PARSERS[key]
            try:
                options["isolation" if key == "isolation_level" else key] = parse(text)
            except ValueError, UsageError:
                raise UsageError(f"{key} in the URL has the invalid value {text!r}; expected {expected}") from None
    return options
