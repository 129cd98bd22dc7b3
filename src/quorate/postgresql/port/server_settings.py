"""The settings of the server that the port follows, because the server does not see the clients. It does no I/O."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from quorate.postgresql.port.messages import Startup

StoredSettings: TypeAlias = dict[tuple[str, str], dict[str, str]]
"""Those of ALTER ROLE and ALTER DATABASE, by role and database. An empty name stands for all."""

# PostgreSQL takes each unambiguous beginning of these words for false.
_FALSE_WORDS: Final = ("", "0", "of", "off", "n", "no", "f", "fa", "fal", "fals", "false")
# In `options`, a backslash makes the next character a part of the word.
_WORD: Final = re.compile(r"(?:\\.|[^\s\\])+", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)

_DURATION: Final = re.compile(r"\+?(\d+(?:\.\d*)?|\.\d+) *(us|ms|s|min|h|d)?")
_UNITS_MS: Final = {"us": 0.001, "ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
# Those of Linux, which refuses larger values.
_KEEPALIVE_S_MAX: Final = 32_767
_KEEPALIVE_COUNT_MAX: Final = 127
_USER_TIMEOUT_MS_MAX: Final = (1 << 31) - 1


class TcpSettings(NamedTuple):
    """For the connections of clients. Where PostgreSQL has the defaults of the system, the port has these."""

    idle_s: int = 30
    interval_s: int = 10
    probe_count: int = 3
    # 0 for none. The kernel also applies it to a live client that does not read.
    user_timeout_ms: int = 0

    @property
    def keepalive_s(self) -> int:
        """The silence after which keepalives end an idle connection."""
        return self.idle_s + self.interval_s * self.probe_count


def tcp_settings(settings: Mapping[str, str]) -> TcpSettings:
    """Return the settings for TCP. A value of 0 means the default, and so does one that the server refuses."""

    def number(name: str, unit: str, most: int) -> int:
        if (found := _DURATION.fullmatch(settings.get(name, "").strip())) is None:
            return 0
        return round(min(float(found[1]) * _UNITS_MS[found[2] or unit] / _UNITS_MS[unit], most))

    default = TcpSettings()
    return TcpSettings(
        idle_s=number("tcp_keepalives_idle", "s", _KEEPALIVE_S_MAX) or default.idle_s,
        interval_s=number("tcp_keepalives_interval", "s", _KEEPALIVE_S_MAX) or default.interval_s,
        probe_count=number("tcp_keepalives_count", "s", _KEEPALIVE_COUNT_MAX) or default.probe_count,
        user_timeout_ms=number("tcp_user_timeout", "ms", _USER_TIMEOUT_MS_MAX),
    )


def session_overrides(stored: StoredSettings, startup: Startup) -> dict[str, str]:
    """Return the settings for TCP in which a session differs from the server, with the precedence of PostgreSQL."""
    role, database = startup.user.decode(errors="replace"), startup.database.decode(errors="replace")
    parameters = {name.decode(errors="replace"): value.decode(errors="replace") for name, value in startup.parameters}
    sources = [stored.get(key, {}) for key in (("", ""), ("", database), (role, ""), (role, database))]
    sources += [_settings_in(parameters.get("options", "")), parameters]
    return {
        name.lower(): value for source in sources for name, value in source.items() if name.lower().startswith("tcp_")
    }


def _settings_in(options: str) -> dict[str, str]:
    """Read `-c name=value`, `-cname=value` and `--name=value`. Source: `process_postgres_switches`."""
    settings = {}
    words = (_ESCAPE.sub(r"\1", word) for word in _WORD.findall(options))
    for word in words:
        if word.startswith(("-c", "--")):
            name, _, value = (word[2:] or next(words, "")).partition("=")
            settings[name.replace("-", "_")] = value
    return settings


def logs_connections(settings: Mapping[str, str]) -> bool:
    """Return whether each new session is logged. From version 18 on, the value may be a list of what to log."""
    return settings.get("log_connections", "").strip().lower() not in _FALSE_WORDS
