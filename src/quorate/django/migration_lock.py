"""Makes the `migrate` commands of one database wait for each other.

The lock must cover the whole command, from the moment at which it reads what is applied. Django tells a backend
neither that the command has ended nor that it has failed. A command of the same name would need an entry in
INSTALLED_APPS, and would compete with those of other libraries. So Django's own method is wrapped.
"""

import contextlib
import functools
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from django.core.management.commands import migrate
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

_KEY: Final = int.from_bytes(b"migrate")
_POLL_S: Final = 0.25


@contextlib.contextmanager
def migrating(connection: BaseDatabaseWrapper, report: Callable[[str], object]) -> Iterator[None]:
    """Hold the lock during a block. The wait has no limit, because a migration may take hours."""

    def call(function: str) -> bool:
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT {function}({_KEY})")
            return bool(cursor.fetchone()[0])

    if not call("pg_try_advisory_lock"):
        report("Waiting for another command that migrates this database...")
        while not call("pg_try_advisory_lock"):
            time.sleep(_POLL_S)
    try:
        yield
    finally:
        with contextlib.suppress(Error):  # the lock then ends with the connection
            call("pg_advisory_unlock")


def lock_migrations_of(backend: type) -> None:
    """Make `migrate` take the lock on the connections of a backend."""
    handle = migrate.Command.handle

    @functools.wraps(handle)
    def handle_alone(command: migrate.Command, *args: Any, **options: Any) -> Any:
        connection = connections[options["database"]]
        if not isinstance(connection, backend) or options.get("plan") or options.get("check_unapplied"):
            return handle(command, *args, **options)
        with migrating(connection, command.stdout.write if options.get("verbosity") else str):
            return handle(command, *args, **options)

    migrate.Command.handle = handle_alone  # type: ignore[method-assign, assignment]
