"""What a connection of Django does differently because it is typed."""

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import column_types
from quorate.django.handlers import JoiningWrapper
from quorate.django.migration_lock import lock_migrations_of
from quorate.django.postgresql.client import DatabaseClient
from quorate.django.postgresql.creation import DatabaseCreation
from quorate.django.postgresql.introspection import DirectIntrospection
from quorate.django.postgresql.validation import DatabaseValidation


class TypedWrapper(JoiningWrapper):
    """Has a typed connection, which locks rows and runs the SQL that Django writes for PostgreSQL."""

    display_name = "Quorate"
    pg_version = 150_000
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    validation_class = DatabaseValidation
    introspection: DirectIntrospection

    def init_connection_state(self) -> None:
        """Prepare a new connection."""
        BaseDatabaseWrapper.init_connection_state(self)
        self.ensure_timezone()

    def ensure_timezone(self) -> bool:
        """Give the connection the time zone of the settings. Return whether that needs a commit."""
        if self.connection is not None:
            has_utc = self.timezone_name in {None, "UTC", "Etc/UTC"}
            self._database._time_zone = "" if has_utc else self.timezone_name
            self._database._type_hints = column_types.hints_of(has_utc=has_utc)
        return False

    def is_usable(self) -> bool:
        """Return whether the connection can run a query. It survives the loss of nodes, so this needs no request."""
        if self.connection is None or self._database._refusal is not None:
            return False
        return not self._database._is_aborted

    def check_constraints(self, table_names: object = None) -> None:
        """Check the deferred constraints now."""
        with self.cursor() as cursor:
            for timing in ("IMMEDIATE", "DEFERRED"):
                cursor.execute(f"SET CONSTRAINTS ALL {timing}")


lock_migrations_of(TypedWrapper)
