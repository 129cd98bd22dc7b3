"""Whether the settings of a project accept work without tickets and receipts."""

from typing import Any, Final

from django.conf import settings

from quorate.django.locations import has_celery_broker, is_url

DECLARATION: Final = (
    'To accept that risk, set "REQUIRE_TICKETS": False in the OPTIONS of TASKS, or for Celery "require_tickets": False '
    "in CELERY_BROKER_TRANSPORT_OPTIONS"
)
_TRANSPORT_OPTIONS: Final = ("CELERY_BROKER_TRANSPORT_OPTIONS", "BROKER_TRANSPORT_OPTIONS")


def task_backends() -> dict[str, dict[str, Any]]:
    """Return the OPTIONS of our backends by alias. The project may lack the package that would load them."""
    return {
        alias: entry.get("OPTIONS", {})
        for alias, entry in getattr(settings, "TASKS", {}).items()
        if entry.get("BACKEND", "").endswith(".QuorateBackend") or is_url(entry.get("OPTIONS", {}).get("LOCATION"))
    }


def are_required() -> bool:
    """Return False if the project has declared for all its kinds of tasks that they need no tickets."""
    declared = [options.get("REQUIRE_TICKETS") for options in task_backends().values()]
    if has_celery_broker():
        of_celery: list[dict[str, Any]] = [getattr(settings, name, {}) for name in _TRANSPORT_OPTIONS]
        declared += [options.get("require_tickets") for options in of_celery if options] or [None]
    return any(value is not False for value in declared)
