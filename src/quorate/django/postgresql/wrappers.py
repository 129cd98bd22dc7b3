"""What a connection of Django does differently because its database is in a cluster. The older engines share it."""

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.api import connection_options
from quorate.django import column_types, internals
from quorate.django.handlers import joining
from quorate.django.locations import Location, locate_database
from quorate.django.migration_lock import lock_migrations_of
from quorate.django.postgresql.client import DatabaseClient
from quorate.django.postgresql.creation import DatabaseCreation
from quorate.django.postgresql.validation import DatabaseValidation
from quorate.kernel.errors import UsageError


def options_in(url: str) -> dict[str, Any]:
    """Return the options of a connection that NAME sets. Raise UsageError."""
    options = connection_options(url)
    if fixed := sorted(options.keys() & {"autocommit", "check_same_thread", "detect_types", "isolation_level"}):
        raise UsageError(f"Django sets {fixed[0]} of a connection itself; remove it from NAME")
    return options


class ClusterWrapper(internals.TransactionHooks):
    """Has a location, and commits jobs and tasks with its transactions."""

    client_class = DatabaseClient
    creation_class = DatabaseCreation
    _is_joined = False  # whether its connection is on the transaction of a handler

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # What the open transaction has enqueued, so that it can read it; and how much of that precedes each savepoint.
        self.uncommitted_tasks: list[tuple[str, Any]] = []
        self._task_counts: dict[str, int] = {}

    @property
    def location(self) -> Location:
        """Where the database is."""
        return locate_database(self.settings_dict)

    @property
    def _database(self) -> Any:
        """The `quorate.sql.Database` behind the open connection."""
        raise NotImplementedError

    def _prepare(self, database: Any) -> None:
        self.after_transaction()
        internals.add_functions_of_sqlite(database)  # old tables may call them

    def _join(self, step: Any) -> None:
        """Add the commands of a service to the open transaction, as in `start_in(connection, …)`."""
        self.ensure_connection()
        self.validate_no_broken_transaction()
        with self.wrap_database_errors:
            self.connection._join(step)

    def after_transaction(self) -> None:
        """Forget the tasks that it has enqueued."""
        self.uncommitted_tasks.clear()
        self._task_counts.clear()

    def after_savepoint(self, sid: str) -> None:
        """Note the tasks that precede it."""
        if self.uncommitted_tasks:
            self._task_counts[sid] = len(self.uncommitted_tasks)

    def after_rollback_to(self, sid: str) -> None:
        """Forget the tasks after a savepoint."""
        del self.uncommitted_tasks[self._task_counts.get(sid, 0) :]


class TypedWrapper(ClusterWrapper):
    """Has a typed connection, which locks rows and runs the SQL that Django writes for PostgreSQL."""

    display_name = "Quorate"
    pg_version = 150_000
    validation_class = DatabaseValidation
    _joining = staticmethod(joining)  # for `with_atomic_rows`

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
        return not (self._database._is_strict and self._database._is_aborted)

    def check_constraints(self, table_names: object = None) -> None:
        """Check the deferred constraints now."""
        with self.cursor() as cursor:
            for timing in ("IMMEDIATE", "DEFERRED"):
                cursor.execute(f"SET CONSTRAINTS ALL {timing}")


lock_migrations_of(TypedWrapper)
