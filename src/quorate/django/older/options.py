"""Reads OPTIONS of `quorate.django`, which may still have those of a project on PostgreSQL."""

import enum
import re
from typing import Any, Final

from quorate.api import CONNECTION_OPTIONS, parse_isolation
from quorate.kernel.errors import UsageError

_OWN: Final = ("factory", "init_command", "transaction_mode", "vendor")
_OPTIONS: Final = sorted({*CONNECTION_OPTIONS, *_OWN} - {"autocommit", "dialect"})
# They tune psycopg's connections. Here all connections of a process share one client, which finds the leader itself.
_WITHOUT_EFFECT: Final = re.compile(
    r"(fallback_)?application_name|client_encoding|connect_timeout|keepalives\w*|load_balance_hosts|pool"
    r"|prepare_threshold|server_side_binding|target_session_attrs|tcp_user_timeout"
)
_TIMEOUTS: Final = {
    "lock_timeout": "timeout",
    "statement_timeout": "statement_timeout",
    "idle_in_transaction_session_timeout": "idle_timeout",
}
# Its 4 is left out, because that is the weakest level there and the strongest in psycopg 3.
_PSYCOPG2_LEVELS: Final = {"1": "read committed", "2": "repeatable read", "3": "serializable"}


def _level_of(setting: object) -> str:
    text = setting.name if isinstance(setting, enum.Enum) else str(setting)
    return parse_isolation(_PSYCOPG2_LEVELS.get(text, text))


def _server_settings(text: str) -> dict[str, Any]:
    """Translate `options`, such as "-c statement_timeout=5000"."""
    found = {}
    for setting in filter(None, re.split(r"(?:^| )(?:-c ?|--)", " ".join(text.split()))):
        name, _, value = setting.partition("=")
        if name in _TIMEOUTS:
            if value != "0":
                found[_TIMEOUTS[name]] = f"{value}ms" if value.isdigit() else value.replace("min", "m")
        elif setting not in {"search_path=public", "jit=off"}:
            raise UsageError(
                f"the setting {setting!r} in 'options' is not supported; known are: {', '.join(_TIMEOUTS)}"
            )
    return found


def keywords_of(in_url: dict[str, Any], options: dict[str, Any], *, has_tls: bool) -> dict[str, Any]:
    """Return the keywords of `quorate.sql.open`."""
    given = {key: value for key, value in options.items() if not _WITHOUT_EFFECT.fullmatch(key)}
    given = _server_settings(given.pop("options", "")) | given
    if given.pop("sslmode", "prefer") not in {"disable", "allow", "prefer"} and not has_tls:
        raise UsageError("sslmode demands TLS; add ?authority=FILE to NAME, or remove sslmode")
    if unknown := sorted((in_url | given).keys() - {*_OPTIONS, "dialect"}):
        raise UsageError(f"the option {unknown[0]!r} is unknown; known are: {', '.join(_OPTIONS)}")
    if (vendor := given.pop("vendor", "sqlite")) not in {"sqlite", "postgresql"}:
        raise UsageError(f"vendor must be 'sqlite' or 'postgresql', got {vendor!r}")
    if (collation := given.get("collation", "C")) != "C":
        raise UsageError(f"collation must be 'C' for the order of bytes, or be left out, got {collation!r}")
    levels = {_level_of(level) for key in ("isolation", "isolation_level") if (level := given.pop(key, None))}
    if len(levels) > 1:
        raise UsageError("isolation and isolation_level name different levels; give only one")
    isolation = levels.pop() if levels else in_url.get("isolation", "read committed")
    return in_url | given | {"isolation": isolation, "dialect": "postgresql", "detect_types": 0}
