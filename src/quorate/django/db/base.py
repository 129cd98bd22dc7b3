"""The connection. Django loads a backend from the module with this name."""

from decimal import Decimal
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3 import base as sqlite
from django.db.backends.sqlite3.features import DatabaseFeatures as SQLiteFeatures
from django.db.backends.sqlite3.introspection import DatabaseIntrospection
from django.db.backends.sqlite3.operations import DatabaseOperations
from django.db.models import Expression
from django.db.models.expressions import Col
from django.utils.asyncio import async_unsafe

import quorate.sql
from quorate.base.sqlcore import Tokens, quoted
from quorate.django.cluster_wrapper import ClusterWrapper, options_in
from quorate.django.db import deferred_keys
from quorate.django.db.schema import DatabaseSchemaEditor
from quorate.django.locations import database_url
from quorate.django.postgresql.client import DatabaseClient
from quorate.django.postgresql.creation import DatabaseCreation
from quorate.kernel.errors import UsageError
from quorate.sql import dbapi
from quorate.sql.older import old_durations

_TIMEOUT_S: Final = 30
"""How long a writer waits for its turn. That includes an election, and the lease of a writer that has died."""
_REMEDY: Final = 'set "ENGINE": "quorate.django.postgresql"'


class Cursor(sqlite.SQLiteCursorWrapper, dbapi.Cursor):  # type: ignore[misc]  # they name their parameters differently
    """Converts Django's placeholders, and passes the statement to the cursor of Quorate."""

    def execute(self, query: str, params: Any = None) -> Any:
        """Run one statement."""
        super().execute(query, params)
        if self._confirm is not None:  # Django would not wrap an error of `rowcount`
            self._confirm()
        return self


class _OldCursor(Cursor):
    """Acts on what the compiler and the schema editor have noted in the connection."""

    owner: "DatabaseWrapper"

    def execute(self, query: str, params: Any = None) -> Any:
        """Run one statement."""
        durations = self.owner._durations
        if not durations and not self.owner._survivors:
            return super().execute(query, params)
        self.owner._durations = set()
        verb = query.lstrip()[:6].upper()
        if verb == "CREATE":
            self._drop_survivor(Tokens(query))
        if verb in ("INSERT", "UPDATE", "DELETE"):
            old_durations.refuse_upgraded(self.connection, durations, remedy=_REMEDY, must_ask=True)
        super().execute(query, params)
        if verb == "SELECT":
            old_durations.refuse_upgraded(self.connection, durations, remedy=_REMEDY)
        return self

    def _drop_survivor(self, definition: Tokens) -> None:
        """Make room if a migration creates an index or trigger again, because it expects that a rebuild has lost it."""
        place = 2 if definition[1] == "unique" else 1
        kind = definition[place]
        if definition.has(place + 1, "if not exists"):
            place += 3
        name = definition.name(place + 1)
        if (kind, name) in self.owner._survivors:
            self.owner._survivors.remove((kind, name))
            super().execute(f"DROP {kind} IF EXISTS {quoted(name)}")


class DatabaseFeatures(SQLiteFeatures):
    """Django asks the standard library for the version of SQLite, but the one in apsw runs the statements."""

    can_alter_table_drop_column = True
    can_return_columns_from_insert = True
    can_return_rows_from_update = True
    supports_aggregate_order_by_clause = True
    # Django would try it in a transaction, for which each new thread would wait.
    supports_json_field = True
    supports_deferrable_unique_constraints = True
    supports_nulls_distinct_unique_constraints = True


class _Operations(DatabaseOperations):
    compiler_module = "quorate.django.db.compiler"

    def get_decimalfield_converter(self, expression: Expression) -> Any:
        usual = super().get_decimalfield_converter(expression)
        is_column = isinstance(expression, Col)

        def convert(value: Any, *others: Any) -> Any:
            # Django would keep only 15 digits of an integer. Text comes from a wide column after `quorate_upgrade`.
            if isinstance(value, str) or (isinstance(value, int) and not is_column):
                return Decimal(value)
            return usual(value, *others)

        return convert


class _Introspection(DatabaseIntrospection):
    def get_table_list(self, cursor: Any) -> list[Any]:
        return [one for one in super().get_table_list(cursor) if one.name != deferred_keys.TABLE]


class DatabaseWrapper(ClusterWrapper, sqlite.DatabaseWrapper):
    """A connection to a database in a cluster. Its `vendor` stays "sqlite", which selects the dialect."""

    Database = dbapi
    client_class = DatabaseClient  # type: ignore[assignment]  # the stubs demand a subclass of that for SQLite
    creation_class = DatabaseCreation  # type: ignore[assignment]  # as above
    features_class = DatabaseFeatures
    introspection_class = _Introspection
    ops_class = _Operations
    SchemaEditorClass = DatabaseSchemaEditor
    transaction_mode: str | None
    init_commands: list[str]
    # A block that begins by reading could not write once another one has committed. So blocks take turns.
    _default_transaction_mode: str | None = "IMMEDIATE"

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # The tables and columns of the durations that the next statement reads.
        self._durations: set[tuple[str, str]] = set()
        # The kinds and names of the indexes and triggers that a rebuild has kept, and Django's own backend would lose.
        self._survivors: set[tuple[str, str]] = set()

    @property
    def _database(self) -> Any:
        return self.connection

    def get_connection_params(self) -> dict[str, Any]:
        """Return the keywords of `quorate.sql.open`."""
        params: dict[str, Any] = super().get_connection_params()
        del params["database"], params["uri"]
        self.transaction_mode = self.transaction_mode or self._default_transaction_mode
        try:
            return self._keywords_of(options_in(database_url(self.settings_dict)), params)
        except UsageError as cause:
            raise ImproperlyConfigured(f"DATABASES[{self.alias!r}] is invalid: {cause}") from None

    def _keywords_of(self, in_url: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
        if "isolation" in in_url | given:
            raise UsageError('an isolation level needs "ENGINE": "quorate.django.postgresql"')
        return {"timeout": _TIMEOUT_S, **in_url, **given}

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> dbapi.Connection:
        """Open the database. All connections of a process share one client and one cache of pages."""
        connection = quorate.sql.open(self.location.url, **conn_params)
        self._prepare(connection)
        for command in ("PRAGMA foreign_keys = ON", *filter(str.strip, self.init_commands)):
            connection.execute(command).close()
        return connection

    def create_cursor(self, name: str | None = None) -> Cursor:
        """Return a new cursor."""
        cursor: _OldCursor = self.connection.cursor(factory=_OldCursor)
        cursor.owner = self
        return cursor

    def disable_constraint_checking(self) -> bool:
        """Return whether foreign keys are now off. Django expects a transaction to prevent it, so log nothing."""
        if self.connection is not None and self.connection.in_transaction:
            with self.cursor() as cursor:
                return not cursor.execute("PRAGMA foreign_keys").fetchone()[0]
        return bool(super().disable_constraint_checking())
