"""The settings of a session. As in PostgreSQL, a rollback undoes one, and a local one ends with its transaction."""

import math
import re
from collections.abc import Callable
from typing import Any, Final

from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.limits import STATEMENT_S
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.typed.known_settings import IDLE_TIMEOUT, KNOWN_SETTINGS, SEARCH, amount_of, span_text
from quorate.sql.typed.search_paths import USUAL_PATH, SearchPath, read_path
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import DEFAULT_CONFIGURATION, sql_error, uncertain, zone_of_setting

_OWN_NAME: Final = re.compile(r"[^\W\d][\w$]*+(?:\.[^\W\d][\w$]*+)++")
_OWN_COUNT_MAX: Final = 1_000
_DEFAULT_LEVEL: Final = "default_transaction_isolation"
_DEFAULT_READ_ONLY: Final = "default_transaction_read_only"
_OF_TRANSACTION: Final = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")


def _level_of(text: str) -> str:
    return text.replace("read uncommitted", READ_COMMITTED)


def _attributes(driver: Driver) -> dict[str, tuple[object, str]]:
    """Return where the driver keeps the settings that are also options of a connection."""
    return {
        "lock_timeout": (driver.space.session, "timeout_s"),
        "statement_timeout": (driver.clock, "timeout_s"),
        IDLE_TIMEOUT: (driver, "idle_timeout_s"),
        _DEFAULT_LEVEL: (driver, "level"),
    }


class SessionSettings:
    """Those of one driver. The driver and its transaction keep what was set, and this puts it into effect."""

    def __init__(self, driver: Callable[[], Driver], user: str) -> None:
        self._driver = driver
        self._is_used = False
        self.user = user
        # The time zone that holds unless one is set; the empty text for UTC.
        self.zone_of_connection = ""
        # What SET LOCAL has said outside of a transaction. It holds for the rest of the same script.
        self.of_script: dict[str, str | None] = {}
        # The values to which RESET returns, and all values that are in effect. Neither has the defaults.
        self._initial: dict[str, str] = {}
        self._applied: dict[str, str] = {}
        # What the `_attributes` were before they were set.
        self._replaced: dict[str, Any] = {}
        # The application's own settings. Once one was set, it is empty and not missing, even after a rollback.
        self._own_names: set[str] = set()
        # The `search_path` of the innermost running function that has one.
        self.path_of_function = ""
        self._may_have_path = False

    @property
    def search_configuration(self) -> str:
        """The configuration for the calls that name none."""
        return self._applied.get(SEARCH, DEFAULT_CONFIGURATION).removeprefix("pg_catalog.")

    @property
    def time_zone(self) -> str:
        """The zone as `zone_named` takes it; the empty text for UTC."""
        self.apply()
        if "timezone" in self._applied:
            return zone_of_setting(self._applied["timezone"])
        return self.zone_of_connection

    @property
    def is_read_only(self) -> bool:
        """Whether the open transaction, or else the next one, may not write."""
        if not self._is_used:
            return False
        self.apply()
        # A default that the open transaction has set concerns only later ones.
        default = self._driver().settings.get(_DEFAULT_READ_ONLY) or self._initial.get(_DEFAULT_READ_ONLY)
        return self._applied.get("transaction_read_only", default) == "on"

    def require_writable(self, what: str) -> None:
        """Raise PostgreSQL's error in a read-only transaction."""
        if self.is_read_only:
            raise sql_error("25006", f"cannot execute {what} in a read-only transaction")

    @property
    def search_path(self) -> SearchPath:
        """That of the running function, or else of the session."""
        if not (self.path_of_function or self._may_have_path):
            return USUAL_PATH
        return read_path(self.show("search_path"))

    def apply(self) -> None:
        """Follow the settings, which a commit or a rollback may have changed."""
        if not self._is_used:
            return
        driver = self._driver()
        changes = driver.tx.settings if driver.tx else ()
        given = driver.settings | self.of_script | {name: value for name, value, _ in changes}
        wanted = self._initial | {name: value for name, value in given.items() if value is not None}
        if wanted == self._applied:
            return
        for name, (owner, attribute) in _attributes(driver).items():
            if (text := wanted.get(name)) == self._applied.get(name):
                continue
            self._replaced.setdefault(name, getattr(owner, attribute))
            if text is None:
                setattr(owner, attribute, self._replaced.pop(name))
            elif name == _DEFAULT_LEVEL:
                setattr(owner, attribute, _level_of(text))
            else:
                setattr(owner, attribute, amount_of("ms", name, text) / 1000 or math.inf)
        if driver.tx is not None and driver.tx.holder is not None:
            driver.tx.holder.idle_timeout_s = driver.idle_timeout_s
        self._applied = wanted

    def find(self, name: str) -> str | None:
        """Return a setting as PostgreSQL prints it, if it exists."""
        self.apply()
        name = name.lower()
        if name in self._own_names:
            return self._applied.get(name, "")
        if name not in KNOWN_SETTINGS:
            return None
        if name == "search_path" and self.path_of_function:
            return self.path_of_function
        return self._of_driver(name) or self._applied.get(name, self._default(name))

    def show(self, name: str) -> str:
        """Like `find`, but raise an error."""
        if (value := self.find(name)) is None:
            error = sql_error("42704", f'unrecognized configuration parameter "{name}"')
            raise error if "." in name else uncertain(error)
        return value

    def _of_driver(self, name: str) -> str:
        if name == "lock_timeout":
            return span_text(self._driver().space.session.timeout_s)
        if name == "statement_timeout":
            return span_text(self._driver().clock.timeout_s or STATEMENT_S)
        if name == IDLE_TIMEOUT:
            return span_text(self._driver().idle_timeout_s or math.inf)
        if name == "transaction_read_only":
            return "on" if self.is_read_only else "off"
        if name == "transaction_isolation":
            return (self._driver().tx or self._driver()).level
        return self._driver().level if name == _DEFAULT_LEVEL else ""

    def _default(self, name: str) -> str:
        if name == "timezone":
            return self.zone_of_connection or "UTC"
        if name == "session_authorization":
            return self.user
        if name in _OF_TRANSACTION:
            return self.show(f"default_{name}")
        return KNOWN_SETTINGS[name].default

    def _checked(self, name: str, value: str | None) -> str | None:
        if name in ("role", "session_authorization") and value in (None, self.user):
            return value
        if name == "search_path":
            self._refuse_path_of_function()
            self._may_have_path = True
        if known := KNOWN_SETTINGS.get(name):
            if known.check is None:
                raise sql_error("55P02", f'parameter "{name}" cannot be changed')
            return None if value is None else known.check(known.name, value)
        if "." not in name or name.startswith(("pg_trgm.", "plpgsql.")):
            raise unsupported(
                f'the setting "{name}"', "SHOW ALL lists the known ones, and your own need a dot: app.name"
            )
        if not _OWN_NAME.fullmatch(name):
            raise sql_error("42602", f'invalid configuration parameter name "{name}"')
        if name not in self._own_names and len(self._own_names) >= _OWN_COUNT_MAX:
            raise sql_error("54000", f"a connection can have at most {_OWN_COUNT_MAX} settings of its own")
        self._own_names.add(name)
        return value

    def _refuse_path_of_function(self) -> None:
        if self.path_of_function:
            raise unsupported("changing search_path in a function that has its own", "change it in the caller")

    def start_with(self, name: str, value: str) -> None:
        """Set a value that was given when the session was opened. RESET returns to it."""
        self._initial[name.lower()] = self._checked(name.lower(), value) or ""
        self._is_used = True
        self.apply()

    def change(self, name: str, value: str | None, *, is_local: bool) -> str:
        """Set a value, or with None the connection's own. Return it as `show` does."""
        driver = self._driver()
        name = name.lower()
        value = self._checked(name, value)
        is_local = is_local or name in _OF_TRANSACTION
        self._is_used = True
        if driver.tx is None:
            self.of_script.pop(name, None)
            if is_local:
                self.of_script[name] = value
            else:  # in a new dict, so that the old one can be put back if the statement fails
                driver.settings = driver.settings | {name: value}
        elif name == "transaction_isolation":
            level = _level_of(value or READ_COMMITTED)
            if driver.tx.has_snapshot and level != driver.tx.level:
                raise sql_error("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            driver.tx.level = level
        elif name == "transaction_read_only" and value != "on" and self.is_read_only and driver.tx.has_snapshot:
            raise sql_error("25001", "transaction read-write mode must be set before any query")
        else:
            # Every statement reads the list, so it must not grow with each repetition since the last savepoint.
            changes = driver.tx.settings
            start = driver.tx.savepoints[-1].setting_count if driver.tx.savepoints else 0
            changes[start:] = [one for one in changes[start:] if (one[0], one[2]) != (name, is_local)]
            changes.append((name, value, is_local))
        return self.show(name)

    def reset_all(self) -> None:
        """Run RESET ALL."""
        self._refuse_path_of_function()
        driver = self._driver()
        changes = driver.tx.settings if driver.tx else ()
        for name in [*driver.settings, *self.of_script, *(name for name, _, _ in changes)]:
            if name not in _OF_TRANSACTION:
                self.change(name, None, is_local=False)
