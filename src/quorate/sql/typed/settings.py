"""SET, RESET and SHOW. As in PostgreSQL, a rollback undoes a setting, and a local one ends with its transaction."""

import math
import re
from collections.abc import Callable
from typing import Final

from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.limits import STATEMENT_S
from quorate.sql.dbapi.results import Outcome
from quorate.sql.typed.syntax import Reader, unsupported
from quorate.sqlvalues import DEFAULT_CONFIGURATION, TEXT, configuration_named, sql_error

SEARCH: Final = "default_text_search_config"
_TIMEOUTS: Final = ("lock_timeout", "statement_timeout")
_NAMES: Final = (*_TIMEOUTS, SEARCH)
_UNIT_MS: Final = {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1_000, "ms": 1, "us": 0.001}
# PostgreSQL would take a number with a leading zero for an octal one.
_SPAN: Final = re.compile(rf"\+?(?!0\d)(\d++\.?\d*+|\.\d++) *+({'|'.join(_UNIT_MS)})?", re.ASCII)
_MS_MAX: Final = 2**31 - 1


def _known(name: str) -> str:
    if name.lower() not in _NAMES:
        raise unsupported(f'the setting "{name}"', f"there are {', '.join(_NAMES)}, and the options of the connection")
    return name.lower()


def _seconds(name: str, text: str) -> float:
    found = _SPAN.fullmatch(text.strip())
    if found is None or (span_ms := float(found[1]) * _UNIT_MS[found[2] or "ms"]) > _MS_MAX:
        raise sql_error("22023", f"{name} must be from 0 to {_MS_MAX} ms, or a span such as '5s', got {text!r}")
    return round(span_ms) / 1000 or math.inf


def _span_text(span_s: float) -> str:
    if span_s == math.inf:
        return "0"
    span_ms = max(round(span_s * 1000), 1)
    return next(f"{span_ms // size}{unit}" for unit, size in _UNIT_MS.items() if span_ms % size == 0)


class SessionSettings:
    """Those of one driver. The driver and its transaction keep what was set, and this puts it into effect."""

    def __init__(self, driver: Callable[[], Driver]) -> None:
        self._driver, self._is_used = driver, False
        # What SET LOCAL has said outside of a transaction. It holds for the rest of the same script.
        self.of_script: dict[str, str | None] = {}
        self._applied: dict[str, str] = {}
        # The timeouts that the connection had before anything was set.
        self._lock_s = 0.0
        self._statement_s: float | None = None

    @property
    def search_configuration(self) -> str:
        """The configuration for the calls that name none."""
        return self._applied.get(SEARCH, DEFAULT_CONFIGURATION)

    def apply(self) -> None:
        """Follow the settings, which a commit or a rollback may have changed."""
        if not self._is_used:
            return
        driver = self._driver()
        changes = driver.tx.settings if driver.tx else ()
        given = driver.settings | self.of_script | {name: value for name, value, _ in changes}
        if (wanted := {name: value for name, value in given.items() if value is not None}) == self._applied:
            return
        session, clock = driver.space.session, driver.clock
        if not self._applied:
            self._lock_s, self._statement_s = session.timeout_s, clock.timeout_s
        lock_s, statement_s = (_seconds(name, wanted[name]) if name in wanted else None for name in _TIMEOUTS)
        session.timeout_s, clock.timeout_s = lock_s or self._lock_s, statement_s or self._statement_s
        self._applied = wanted

    def show(self, name: str) -> str:
        """Return a setting as PostgreSQL prints it."""
        if (name := _known(name)) == SEARCH:
            return f"pg_catalog.{self.search_configuration}"
        driver = self._driver()
        is_lock = name == "lock_timeout"
        return _span_text(driver.space.session.timeout_s if is_lock else driver.clock.timeout_s or STATEMENT_S)

    def change(self, name: str, value: str | None, *, is_local: bool) -> str:
        """Set a value, or with None the connection's own. Return it as `show` does."""
        name, driver, self._is_used = _known(name), self._driver(), True
        if value is not None:
            value = configuration_named(value) if name == SEARCH else _span_text(_seconds(name, value))
        if driver.tx is not None:
            driver.tx.settings.append((name, value, is_local))
        else:
            self.of_script.pop(name, None)
            (self.of_script if is_local else driver.settings)[name] = value
        self.apply()
        return self.show(name)

    def run(self, text: str) -> Outcome:
        """Run one of the three statements."""
        reader, value = Reader(text), None
        verb = reader.expect("set", "reset", "show")
        is_local = verb == "set" and reader.take("local", "session") == "local"
        is_all = verb == "reset" and reader.take("all")
        names = _NAMES if is_all else [_known(reader.take("time zone") or reader.name())]
        if verb == "set" and reader.expect("=", "to") and not reader.take("default"):
            sign = reader.take("-", "+")
            value = sign + (reader.string() if reader.is_string else reader.name() if reader.is_name else reader.next())
        reader.expect_end()
        self.apply()
        if verb == "show":
            return Outcome([(self.show(names[0]),)], ((names[0], TEXT.name),))
        self._driver().space.finish_queries()
        for name in names:
            self.change(name, value, is_local=is_local)
        return Outcome((), ())
