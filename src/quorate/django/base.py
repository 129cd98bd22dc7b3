"""The database backend `quorate.django`, which gives the answers of PostgreSQL.

Django loads a backend from the module with this name. It writes the SQL that it writes for PostgreSQL, and a typed
connection runs that. Locations, tasks and test databases are as in `db`.
"""

import sys
from typing import Any, Final
from zoneinfo import ZoneInfo

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import column_types
from quorate.django.cursor import OrmCursor
from quorate.django.db import base as serial
from quorate.django.features import DatabaseFeatures
from quorate.django.handlers import joining
from quorate.django.introspection import DatabaseIntrospection
from quorate.django.migration_lock import lock_migrations_of
from quorate.django.operations import DatabaseOperations
from quorate.django.options import keywords_of
from quorate.django.schema import DatabaseSchemaEditor
from quorate.django.validation import DatabaseValidation
from quorate.sql import parse_url

_ORM: Final = ("django.db.models.", "django.contrib.postgres.operations")
_PATTERNS: Final = {"contains": "'%%' || {} || '%%'", "startswith": "{} || '%%'", "endswith": "'%%' || {}"}


class DatabaseWrapper(serial.DatabaseWrapper):
    """A connection that locks rows, and is read committed unless the settings name another level."""

    display_name = "Quorate"
    pg_version = 150_000
    data_types = column_types.TYPES
    data_types_suffix = column_types.SUFFIXES
    data_type_check_constraints = column_types.CHECKS
    operators = serial.DatabaseWrapper.operators | {
        **dict.fromkeys(_PATTERNS, "LIKE %s"),
        **{f"i{name}": "LIKE UPPER(%s)" for name in _PATTERNS},
        "iexact": "= UPPER(%s)",
        "regex": "~ %s",
        "iregex": "~* %s",
    }
    pattern_ops = {name: f"LIKE {text}" for name, text in _PATTERNS.items()} | {
        f"i{name}": f"LIKE {text.format('UPPER({})')}" for name, text in _PATTERNS.items()
    }

    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations
    validation_class = DatabaseValidation
    _joining = staticmethod(joining)  # for `with_atomic_rows`
    SchemaEditorClass = DatabaseSchemaEditor
    _default_transaction_mode = None
    _savepoint_allowed = BaseDatabaseWrapper._savepoint_allowed
    disable_constraint_checking = BaseDatabaseWrapper.disable_constraint_checking
    enable_constraint_checking = BaseDatabaseWrapper.enable_constraint_checking

    @property
    def vendor(self) -> str:
        """The database for which the caller should write SQL.

        Django has one attribute for two questions. Its ORM asks which expressions to generate, and must choose those
        of PostgreSQL. Libraries ask which raw statements they may run, and for PostgreSQL they would use its own
        syntax, catalog and stored procedures. So the answer depends on the module that asks.
        """
        if sys._getframe(1).f_globals.get("__name__", "").startswith(_ORM):
            return "postgresql"
        return str(self.settings_dict["OPTIONS"].get("vendor", "sqlite"))

    def _keywords_of(self, in_url: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
        has_tls = "sslmode" in given and bool(parse_url(self.settings_dict["NAME"]).options.get("authority"))
        return keywords_of(in_url, given, has_tls=has_tls)

    def init_connection_state(self) -> None:
        """Prepare a new connection."""
        super().init_connection_state()
        self.ensure_timezone()

    def ensure_timezone(self) -> bool:
        """Give the connection the time zone of the settings. Return whether that needs a commit."""
        if self.connection is not None:
            has_utc = self.timezone_name in {None, "UTC", "Etc/UTC"}
            self.connection._time_zone = "" if has_utc else self.timezone_name
            self.connection._type_hints = column_types.hints_of(has_utc=has_utc)
        return False

    def is_usable(self) -> bool:
        """Return whether the connection is open. It survives the loss of nodes, so this needs no request."""
        return self.connection is not None and self.connection._refusal is None

    def create_cursor(self, name: str | None = None) -> Any:
        """Return a new cursor."""
        self.ensure_timezone()
        cursor: OrmCursor = self.connection.cursor(factory=OrmCursor)
        if self.connection._time_zone or self.timezone is None:
            cursor.show_times_in(ZoneInfo(self.timezone_name or "UTC"), are_aware=self.timezone is not None)
        return cursor

    def check_constraints(self, table_names: object = None) -> None:
        """Check the deferred constraints now."""
        with self.cursor() as cursor:
            for timing in ("IMMEDIATE", "DEFERRED"):
                cursor.execute(f"SET CONSTRAINTS ALL {timing}")


lock_migrations_of(DatabaseWrapper)
