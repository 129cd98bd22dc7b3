"""Why the transactions of a database get no tickets. `enqueue` and `check` say the same."""

from typing import NamedTuple

from django.apps import apps
from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django.locations import Location, _is_testing, locate_project
from quorate.django.tickets.source import DjangoSource, is_routed_away
from quorate.services import tickets


class Obstacle(NamedTuple):
    """A cause, and what to do about it."""

    cause: str
    remedy: str
    # Whether a task is only logged by default, and not refused.
    is_tolerated: bool = False

    def describe(self, alias: str) -> str:
        """Return the sentence without the remedy."""
        return f"tasks get no tickets in DATABASES[{alias!r}], so a crash after its commit can lose them: {self.cause}"


def obstacle_in_settings(wrapper: BaseDatabaseWrapper) -> Obstacle | None:
    """Return what keeps a connection from having tickets. This connects to nothing."""
    alias = wrapper.alias
    if hasattr(wrapper, "_join"):
        return Obstacle(
            "it has the embedded tables, which commit only with tasks of Django in their own cluster and Raft group",
            "give TASKS its URL as LOCATION; for Celery, use PostgreSQL",
            is_tolerated=True,
        )
    if wrapper.vendor != "postgresql":
        return Obstacle(f"it is {wrapper.display_name}", "use PostgreSQL", is_tolerated=settings.DEBUG or _is_testing())
    if not apps.is_installed("quorate.django"):
        return Obstacle("its tables are missing", 'add "quorate.django" to INSTALLED_APPS, and run migrate')
    source = tickets.source_named(alias)
    if isinstance(source, DjangoSource):
        name = wrapper.settings_dict["NAME"]
        if name == source.declared_name or (name == connections.settings[alias]["NAME"] and _is_testing()):
            return None
        return Obstacle(
            f"its NAME has changed from {source.declared_name!r} at run time",
            "give each database an alias of its own, and call quorate.django.use_tickets(alias)",
        )
    if is_routed_away(alias):
        command = f"--database {alias}"
        return Obstacle(
            "a router keeps the app 'quorate' out of it",
            f"allow that in allow_migrate, then run `manage.py migrate quorate zero --fake {command}` and "
            f"`manage.py migrate {command}`",
        )
    return Obstacle(
        "it was added at run time", f"call quorate.django.use_tickets({alias!r}) in the site and in every worker"
    )


def obstacle_in_location(location: Location) -> Obstacle | None:
    """Return what keeps the tasks of a backend from having tickets."""
    if location.cluster == locate_project().cluster:
        return None
    return Obstacle(
        f"tickets go only to the cluster of the first of TASKS, and the name {location.name!r} is in another",
        "give all backends the same addresses in LOCATION",
    )


def missing_tables(source: DjangoSource) -> Obstacle:
    """Return the obstacle of a database that has not migrated."""
    return Obstacle("it has no tables for tickets", source.tables_remedy)


def missing_grant(role: str, schema: str) -> Obstacle:
    """Return the obstacle of a role."""
    return Obstacle(f"the role {role!r} lacks a grant", f"run: {tickets.grant_for(role, schema)}")
