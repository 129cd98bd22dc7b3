"""Makes the tasks of a Django project commit with its rows, and keeps its cache and uploads in the cluster.

The rows stay in PostgreSQL, behind Django's own engine. As an entry of INSTALLED_APPS, this package adds the tables of
tickets, through which Django's tasks and Celery's commit with those rows. It also adds the commands, such as
`quorate_worker`, and the system checks. docs/django has the manual.

tasks       `QuorateBackend`, for TASKS
cache       `QuorateCache`, for CACHES
storage     `QuorateStorage`, for STORAGES; urls serves its files
work_admin  an app that shows jobs and workflow runs in the admin
tickets     writes the tickets and receipts; publishing offers them to Celery
reports     the ENGINE for reports on the standbys of the cluster's PostgreSQL
postgresql  the ENGINE for the embedded tables; base, older and db are its predecessors
"""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, overload

if TYPE_CHECKING:
    from quorate.api import SyncDatabase

__all__ = ["client", "exactly_once", "use_tickets"]

_F = TypeVar("_F", bound=Callable[..., Any])


def client() -> "SyncDatabase":
    """Return the client for the cluster of the database, or else of TASKS. It is shared, so do not close it."""
    from quorate.django.locations import locate_project

    return locate_project().client


def use_tickets(alias: str) -> None:
    """Make tasks commit with a PostgreSQL that was added to `django.db.connections` after the start.

    Call it in the site and in every worker, as soon as they add that database. It connects to nothing, and a second
    call has no effect.
    """
    from quorate.django.tickets.source import declare_source

    declare_source(alias)


@overload
def exactly_once(function: _F, /, *, using: str | None = None) -> _F: ...
@overload
def exactly_once(*, using: str | None = None) -> Callable[[_F], _F]: ...
def exactly_once(function: Callable[..., Any] | None = None, /, *, using: str | None = None) -> Any:
    """Declare that the rows of a function commit with the acknowledgement of the task, job, event or step that runs it.

    If a worker cannot keep that promise, the call raises UsageError before the function begins. Outside of a worker,
    this is `transaction.atomic`.

    Args:
        function: A plain `def`, or a method.
        using: The alias of the database.
    """
    from quorate.django.handlers import declared

    if function is None:
        return functools.partial(declared, using=using)
    return declared(function, using)
