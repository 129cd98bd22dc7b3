"""The ENGINE `quorate.django.postgresql`. Django loads a backend from the module with this name."""

import enum
from datetime import tzinfo
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from quorate.django.postgresql.introspection import DirectIntrospection
from quorate.sql.pgapi import require_psycopg

require_psycopg('"ENGINE": "quorate.django.postgresql"', ImproperlyConfigured)

# ruff: noqa: E402
import psycopg
from django.apps import apps
from django.db.backends.postgresql import base as stock
from django.db.backends.postgresql import features, introspection, operations, schema
from django.utils.asyncio import async_unsafe
from psycopg.adapt import AdaptersMap
from psycopg.types.string import TextLoader

from quorate.api import parse_isolation
from quorate.django import internals
from quorate.django.cluster_wrapper import options_in
from quorate.django.locations import database_url
from quorate.django.postgresql.features import TypedFeatures
from quorate.django.postgresql.operations import TypedOperations
from quorate.django.postgresql.schema import TypedSchemaEditor
from quorate.django.postgresql.wrappers import TypedWrapper
from quorate.kernel.errors import UsageError
from quorate.sql.pgapi.connection import PgConnection, connect
from quorate.sql.pgapi.cursor import PgClientCursor
from quorate.sql.pgapi.options import SessionOptions, session_options
from quorate.sql.pgapi.values import TimeDisplay

internals.require_hooks(operations.DatabaseOperations, schema.DatabaseSchemaEditor)


class _Cursor(stock.CursorMixin, PgClientCursor):
    time_label: tzinfo | None = None

    def _time_display(self) -> TimeDisplay:
        return TimeDisplay(self.connection.settings.time_zone, is_relabelled=True, label=self.time_label)


class DatabaseFeatures(TypedFeatures, features.DatabaseFeatures):
    """See `TypedFeatures`."""

    uses_server_side_binding = False


class DatabaseOperations(TypedOperations, operations.DatabaseOperations):
    """See `TypedOperations`."""

    connection: "DatabaseWrapper"

    def compose_sql(self, sql: str, params: Any) -> str:
        """Return a statement with its values."""
        with self.connection.cursor() as cursor:
            return str(cursor.mogrify(sql, params))


class DatabaseSchemaEditor(TypedSchemaEditor, schema.DatabaseSchemaEditor):
    """See `TypedSchemaEditor`."""

    connection: "DatabaseWrapper"

    def quote_value(self, value: Any) -> str:
        """Return a literal that is compiled as the same parameter of a query is, so that indexes match queries."""
        return str(self.connection.ops.compose_sql("%s", [value]))


def _level_of(setting: Any) -> str:
    if isinstance(setting, enum.Enum):
        return parse_isolation(setting.name)
    if isinstance(setting, int):
        raise UsageError(f"isolation_level {setting} differs between psycopg 2 and 3; give a name or an IsolationLevel")
    return parse_isolation(setting)


class DatabaseIntrospection(DirectIntrospection, introspection.DatabaseIntrospection):
    """Django's own queries on pg_catalog."""

    connection: "DatabaseWrapper"


class DatabaseWrapper(TypedWrapper, stock.DatabaseWrapper):  # type: ignore[misc]  # its client and creation are ours
    """A connection to a database in a cluster."""

    introspection_class = DatabaseIntrospection
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations
    SchemaEditorClass = DatabaseSchemaEditor
    # All connections of a process share one client, so the option has no effect.
    pool = None

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if "dbbackup" in apps.app_configs:
            from quorate.django.postgresql.backup_connector import offer_connector

            offer_connector(self.settings_dict["ENGINE"])

    @property
    def _database(self) -> Any:
        return self.connection.database

    def get_connection_params(self) -> dict[str, Any]:
        """Return the keywords of `quorate.sql.open`, and under "settings" those of the session."""
        given = dict(self.settings_dict["OPTIONS"])
        for name in ("pool", "server_side_binding"):
            given.pop(name, None)
        role = given.pop("assume_role", None)
        try:
            if level := given.pop("isolation_level", None):
                given["isolation"] = _level_of(level)
            keywords, settings = session_options(
                self.location.url, options_in(database_url(self.settings_dict)) | given
            )
        except UsageError as cause:
            raise ImproperlyConfigured(f"DATABASES[{self.alias!r}] is invalid: {cause}") from None
        if role:
            settings["role"] = role
        if self.timezone_name:  # Django's setting has the last word
            settings = {name: value for name, value in settings.items() if name.lower() != "timezone"}
        return keywords | {"dialect": "postgresql", "settings": settings}

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> PgConnection:
        """Open the database. All connections of a process share one client and one cache of pages."""
        adapters = AdaptersMap(psycopg.adapters)
        for name in ("jsonb", "inet"):  # the fields read these themselves
            adapters.register_loader(name, TextLoader)
        keywords = dict(conn_params)
        settings = keywords.pop("settings")
        connection = connect(self.location.url, None, SessionOptions(keywords, settings), adapters)
        connection.cursor_factory = PgClientCursor
        self.isolation_level = psycopg.IsolationLevel[str(connection.database.isolation).upper().replace(" ", "_")]
        self._prepare(connection.database)
        return connection

    def create_cursor(self, name: str | None = None) -> _Cursor:
        """Return a new cursor."""
        self.ensure_timezone()
        self.connection.check_open()
        cursor = _Cursor(self.connection, name or "")
        cursor.time_label = self.timezone
        return cursor
