"""The database backend `quorate.django`, whose transactions behave as those of PostgreSQL.

Django loads a backend from the module with this name. Connections, tasks and test databases are as in `db`.
"""

import enum
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.api import CONNECTION_OPTIONS, parse_isolation
from quorate.django.db import base as serial
from quorate.django.features import DatabaseFeatures
from quorate.django.schema import DatabaseSchemaEditor
from quorate.kernel.errors import UsageError
from quorate.sql import _frameworks

_OPTIONS: Final = sorted({*CONNECTION_OPTIONS, "factory", "init_command", "transaction_mode"} - {"autocommit"})
# Its 4 is left out, because that is the weakest level there and the strongest in psycopg 3.
_PSYCOPG2_LEVELS: Final = {"1": "read committed", "2": "repeatable read", "3": "serializable"}


def _level_of(setting: object) -> str:
    text = setting.name if isinstance(setting, enum.Enum) else str(setting)
    return parse_isolation(_PSYCOPG2_LEVELS.get(text, text))


class _Cursor(serial.Cursor):
    """Without autocommit, begins a transaction before queries and savepoints too, where `sqlite3` begins none."""

    def execute(self, query: str, params: Any = None) -> Any:
        connection: Any = self.connection
        if (
            connection.isolation_level is not None
            and not connection.in_transaction
            and _frameworks.needs_transaction(query)
        ):
            connection._begin_for_caller("BEGIN")
        return super().execute(query, params)


class DatabaseWrapper(serial.DatabaseWrapper):
    """A connection that locks rows, and is read committed unless the settings name another level."""

    features_class = DatabaseFeatures
    SchemaEditorClass = DatabaseSchemaEditor
    _default_transaction_mode = None
    _savepoint_allowed = BaseDatabaseWrapper._savepoint_allowed

    def _keywords_of(self, in_url: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
        if unknown := sorted((in_url | given).keys() - _OPTIONS):
            raise UsageError(f"the option {unknown[0]!r} is unknown; known are: {', '.join(_OPTIONS)}")
        levels = {_level_of(level) for key in ("isolation", "isolation_level") if (level := given.pop(key, None))}
        if len(levels) > 1:
            raise UsageError("isolation and isolation_level name different levels; give only one")
        return in_url | given | {"isolation": levels.pop() if levels else in_url.get("isolation", "read committed")}

    def is_usable(self) -> bool:
        """Return whether the connection is open. It survives the loss of nodes, so this needs no request."""
        return self.connection is not None and self.connection._refusal is None

    def create_cursor(self, name: str | None = None) -> serial.Cursor:
        """Return a new cursor."""
        cursor: _Cursor = self.connection.cursor(factory=_Cursor)
        return cursor
