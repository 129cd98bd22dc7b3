"""The older ENGINE `quorate.django`. Django loads a backend from the module with this name.

It is `TypedWrapper` on a connection with the interface of `sqlite3`. So it needs no psycopg, and keeps its released
vendor, options and errors.
"""

import sys
from contextlib import suppress
from typing import Any, Final
from zoneinfo import ZoneInfo

from django.core import checks
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import column_types
from quorate.django.db import base as serial
from quorate.django.locations import database_url
from quorate.django.older.checks import check_engines
from quorate.django.older.cursor import OrmCursor
from quorate.django.older.features import DatabaseFeatures
from quorate.django.older.introspection import DatabaseIntrospection
from quorate.django.older.operations import DatabaseOperations
from quorate.django.older.options import keywords_of
from quorate.django.older.schema import DatabaseSchemaEditor
from quorate.django.postgresql.wrappers import TypedWrapper
from quorate.sql import parse_url

_ORM: Final = ("django.db.models.", "django.contrib.postgres.operations")
_PATTERNS: Final = {"contains": "'%%' || {} || '%%'", "startswith": "{} || '%%'", "endswith": "'%%' || {}"}


class DatabaseWrapper(TypedWrapper, serial.DatabaseWrapper):
    """A connection that locks rows, and is read committed unless the settings name another level."""

    introspection_class = DatabaseIntrospection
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
    ops_class = DatabaseOperations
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

    def _prepare(self, database: Any) -> None:
        super()._prepare(database)
        if self.vendor == "postgresql":
            # `django.contrib.postgres` then registers adapters for the extensions in pg_type. Nothing uses them.
            with suppress(ImportError):
                import psycopg

                database.adapters = psycopg.adapt.AdaptersMap(psycopg.adapters)

    def _keywords_of(self, in_url: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
        has_tls = "sslmode" in given and bool(parse_url(database_url(self.settings_dict)).options.get("authority"))
        return keywords_of(in_url, given, has_tls=has_tls)

    def create_cursor(self, name: str | None = None) -> Any:
        """Return a new cursor."""
        self.ensure_timezone()
        cursor: OrmCursor = self.connection.cursor(factory=OrmCursor)
        if self.connection._time_zone or self.timezone is None:
            cursor.show_times_in(ZoneInfo(self.timezone_name or "UTC"), are_aware=self.timezone is not None)
        return cursor


checks.register(check_engines)
