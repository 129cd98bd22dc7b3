"""The pragmas that need more than SQLite does for them. SQLite shows each one to the file while it compiles it."""

import logging
import re
from typing import Final

import apsw

from quorate.base.common.sql_errors import NotSupportedError, OperationalError
from quorate.sql.databases.sessions import Session

log = logging.getLogger("quorate.sql")

_INTEGER: Final = re.compile(r"\+?(?:0x([0-9a-f]+)|([0-9]+))")
_JOURNAL_MODES: Final = ("delete", "persist", "truncate", "memory")
# Those whose value stays with the connection.
_SETTINGS: Final = re.compile(
    r"\w+_(?:limit|triggers|column_names|schema)|cache_\w+|automatic_index|case_sensitive_like|cell_size_check"
    r"|ignore_check_constraints|legacy_alter_table|max_page_count|query_only|reverse_unordered_selects|secure_delete"
    r"|synchronous|temp_store|threads"
)


class Pragmas:
    """The part of one connection."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._journal_mode = _JOURNAL_MODES[0]
        self.settings: dict[str, str | int] = {}
        # Whether the open transaction was begun for the application, at a point where `sqlite3` would begin none.
        self.is_transaction_implied = False

    def apply(self, engine: apsw.Connection, name: str, value: str) -> str | None:
        """Handle a pragma that has a value. Return its result, or None if SQLite is to run it."""
        if _SETTINGS.fullmatch(name):
            self.settings[name] = value
        elif name == "busy_timeout":
            self._session.timeout_s = _integer(value) / 1000
        elif name == "locking_mode" and value == "exclusive":
            raise NotSupportedError(
                "locking_mode = EXCLUSIVE is not supported, because other clients share the database"
            )
        elif name == "journal_mode" and value in _JOURNAL_MODES:
            self._journal_mode = value
        elif name == "journal_mode" and value and "off".startswith(value):
            # Without a journal, half of a failed statement would be committed, and damage the database for all.
            return self._journal_mode
        elif name == "foreign_keys" and engine.in_transaction:
            self._set_foreign_keys(engine, is_on=value in ("on", "yes", "true") or _integer(value) > 0)
        return None

    def _set_foreign_keys(self, engine: apsw.Connection, *, is_on: bool) -> None:
        """Do what SQLite skips inside a transaction."""
        if engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1) == is_on:
            return
        if not self.is_transaction_implied and not self._session.is_joined:
            log.warning("SQLite ignores PRAGMA foreign_keys inside a transaction; run it before the transaction begins")
        elif engine.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]:
            raise OperationalError("foreign_keys cannot be changed while a deferred foreign key is violated")
        else:
            engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, int(is_on))


def _integer(value: str) -> int:
    """Return the number at the start of a value, as SQLite reads it; 0 if it is negative."""
    found = _INTEGER.match(value)
    return 0 if found is None else int(found[1], 16) if found[1] else int(found[2])
