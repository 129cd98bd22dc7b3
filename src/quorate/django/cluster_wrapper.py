"""What a connection of Django does differently because its database is in a cluster."""

from types import ModuleType
from typing import Any

from quorate.api import connection_options
from quorate.django import internals
from quorate.django.locations import Location, locate_database
from quorate.kernel.errors import UsageError
from quorate.services import attempts


def options_in(url: str) -> dict[str, Any]:
    """Return the options of a connection that NAME sets. Raise UsageError."""
    options = connection_options(url)
    if fixed := sorted(options.keys() & {"autocommit", "check_same_thread", "detect_types", "isolation_level"}):
        raise UsageError(f"Django sets {fixed[0]} of a connection itself; remove it from NAME")
    return options


class ClusterWrapper(internals.TransactionHooks):
    """Has a location, and commits jobs and tasks with its transactions."""

    Database: ModuleType
    # The handler on whose transaction its connection is.
    _attempt: attempts.WorkAttempt | None = None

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

    @property
    def _is_joined(self) -> bool:
        return self._attempt is not None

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
