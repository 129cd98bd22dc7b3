"""Turns the keywords of `psycopg.connect`, and our own, into the arguments of a connection."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from quorate.api import connection_options, parse_url
from quorate.api.url_parts import CLIENT_OPTIONS
from quorate.kernel.errors import UsageError

_OF_CONNECTION: Final = (
    *("isolation", "timeout", "connect_timeout", "statement_timeout", "idle_timeout"),
    *("collation", "cache_bytes", "cached_statements"),
)
# They tune psycopg's connections. Here all connections of a process share one client, which finds the leader itself.
_WITHOUT_EFFECT: Final = re.compile(
    r"keepalives\w*|load_balance_hosts|prepare_threshold|target_session_attrs|tcp_user_timeout"
)
_NOT_DEMANDED: Final = ("disable", "allow", "prefer")
_WORD: Final = re.compile(r"(?:\\.|[^\s\\])++")


class SessionOptions(NamedTuple):
    """The keywords of `quorate.sql.open`, and the settings with which the session begins."""

    keywords: dict[str, Any]
    settings: dict[str, str]


def _settings_in(text: str) -> dict[str, str]:
    """Read `options`, such as "-c statement_timeout=5000". A backslash protects the next character."""
    found = {}
    for word in _WORD.findall(text):
        if word != "-c":
            name, mark, value = re.sub(r"\\(.)", r"\1", word).removeprefix("-c").removeprefix("--").partition("=")
            if not mark:
                raise UsageError(f"options must be like '-c name=value', got {text!r}")
            found[name.replace("-", "_")] = value
    return found


def _connect_timeout_s(given: Any) -> int:
    """As in psycopg, a limit is at least 2 s, and a number below 1 sets none."""
    try:
        seconds = int(float(given))
    except TypeError, ValueError, OverflowError:
        raise UsageError(f"connect_timeout must be a number of seconds, got {given!r}") from None
    return max(seconds, 2) if seconds > 0 else 0


def session_options(source: object, options: Mapping[str, Any]) -> SessionOptions:
    """Read the options that `with_client_options` leaves. Raise UsageError for one that cannot be honoured."""
    rest = {name: value for name, value in options.items() if value is not None and not _WITHOUT_EFFECT.fullmatch(name)}
    has_tls = isinstance(source, str) and "authority" in parse_url(source).options
    if rest.pop("sslmode", "prefer") not in _NOT_DEMANDED and not has_tls:
        raise UsageError("sslmode demands TLS; name the file of the cluster's authority in sslrootcert")
    for name in ("gssencmode", "channel_binding"):
        if (value := rest.pop(name, "prefer")) not in _NOT_DEMANDED:
            raise UsageError(f"{name}={value} is not supported; use TLS with sslrootcert")
    settings = _settings_in(rest.pop("options", ""))
    for name in ("fallback_application_name", "application_name", "client_encoding"):
        if name in rest:
            settings[name.removeprefix("fallback_")] = str(rest.pop(name))
    if unknown := sorted(rest.keys() - {*CLIENT_OPTIONS, *_OF_CONNECTION}):
        known = ", ".join(sorted([*CLIENT_OPTIONS, *_OF_CONNECTION, "application_name", "options", "sslmode"]))
        raise UsageError(f"the option {unknown[0]!r} is unknown; known are: {known}")
    if (collation := rest.get("collation", "C")) != "C":
        raise UsageError(f"collation must be 'C' for the order of bytes, or be left out, got {collation!r}")
    keywords: dict[str, Any] = {name: rest[name] for name in _OF_CONNECTION if name in rest}
    if "connect_timeout" in keywords:
        keywords["connect_timeout"] = _connect_timeout_s(keywords["connect_timeout"])
    texts = {name: value for name, value in keywords.items() if isinstance(value, str)}
    return SessionOptions(keywords | connection_options(f"?{urlencode(texts)}"), settings)
