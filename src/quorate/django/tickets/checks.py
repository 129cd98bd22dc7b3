"""The system checks of tickets. As in Django's own, only `check --database` and `migrate` connect."""

import contextlib
import functools
from collections.abc import Iterator, Sequence
from typing import Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.recorder import MigrationRecorder

from quorate.django.locations import is_url, locate_service, project_url
from quorate.django.tickets import obstacles
from quorate.django.tickets.declarations import DECLARATION, are_required, task_backends
from quorate.django.tickets.obstacles import Obstacle
from quorate.django.tickets.outbox import run_on
from quorate.django.tickets.source import DjangoSource, is_routed_away
from quorate.services import tickets

_OTHER_VENDORS: Final = ("sqlite", "mysql", "oracle")


def _error(alias: str, obstacle: Obstacle, number: int) -> checks.Error:
    return checks.Error(obstacle.describe(alias), hint=obstacle.remedy, id=f"quorate.E{number}")


def primaries() -> Iterator[BaseDatabaseWrapper]:
    """Yield the databases in PostgreSQL that the settings do not declare as replicas."""
    for alias in connections:
        with contextlib.suppress(ImproperlyConfigured):  # the driver of an unused database may be missing
            wrapper = connections[alias]
            is_replica = wrapper.settings_dict.get("TEST", {}).get("MIRROR")
            if wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join") and not is_replica:
                yield wrapper


def _is_only_read(alias: str) -> bool:
    """Return whether the routers allow a database neither writes nor migrations, as they do for a replica."""
    try:
        return is_routed_away(alias) and not any(
            router.allow_migrate_model(alias, model) or router.db_for_write(model) == alias
            for model in apps.get_models()
        )
    except Exception:  # noqa: BLE001  (a router may need a request or an instance, and may then choose any database)
        return False


def _check_engine() -> Iterator[checks.Error]:
    """Only the default database is known to have the transactions of tasks."""
    wrapper = connections[DEFAULT_DB_ALIAS]
    obstacle = obstacles.obstacle_in_settings(wrapper) if wrapper.vendor in _OTHER_VENDORS else None
    if obstacle is not None and not obstacle.is_tolerated:
        yield _error(wrapper.alias, obstacle._replace(remedy=f"{obstacle.remedy}. {DECLARATION}"), 105)


def check_settings(**_options: object) -> list[checks.CheckMessage]:
    """Report the databases and the backends whose tasks get no tickets."""
    if not are_required():
        return []
    found: list[checks.CheckMessage] = list(_check_engine())
    for wrapper in primaries():
        if obstacle := obstacles.obstacle_in_settings(wrapper):
            remedy = f'{obstacle.remedy}. If it is a replica, name its primary in its setting TEST["MIRROR"]'
            if _is_only_read(wrapper.alias):
                found.append(checks.Info(obstacle.describe(wrapper.alias), hint=remedy, id="quorate.W101"))
            else:
                found.append(_error(wrapper.alias, obstacle._replace(remedy=remedy), 101))
            continue
        for options in task_backends().values():
            url = options.get("LOCATION", "")
            is_further = is_url(url) and url != project_url()
            is_required = options.get("REQUIRE_TICKETS") is not False
            if is_further and is_required and (obstacle := obstacles.obstacle_in_location(locate_service(url))):
                found.append(_error(wrapper.alias, obstacle, 102))
    return found


def check_grants(databases: Sequence[str] | None = None, **_options: object) -> list[checks.CheckMessage]:
    """Report missing tables and grants."""
    found: list[checks.CheckMessage] = []
    for alias in databases or ():
        source = tickets.source_named(alias)
        if not isinstance(source, DjangoSource) or not source.is_postgresql or not are_required():
            continue
        run = functools.partial(run_on, connections[alias])
        if not run(tickets.statements.READ_WRITABLE)[0][0]:
            continue
        schema = source.find_schema(run)
        if schema is None:
            if forbidden := run(tickets.statements.READ_FORBIDDEN_SCHEMA):
                role, skipped = forbidden[0]
                obstacle = obstacles.missing_grant(role, skipped)
                cause = f"{obstacle.cause} on the schema {skipped!r}"
                found.append(_error(alias, obstacle._replace(cause=cause), 104))
            elif _has_migrated(connections[alias]):
                command = f"manage.py migrate quorate zero --fake --skip-checks --database {alias}"
                remedy = f"run `{command}`, and {source.tables_remedy}"
                obstacle = obstacles.missing_tables(source)._replace(remedy=remedy)
                found.append(_error(alias, obstacle, 103))
        elif missing := run(tickets.statements.READ_MISSING_GRANTS, schema):
            obstacle = obstacles.missing_grant(missing[0][0], schema)
            cause = f"{obstacle.cause} on {', '.join(table for _, table in missing)}"
            found.append(_error(alias, obstacle._replace(cause=cause), 104))
    return found


def _has_migrated(wrapper: BaseDatabaseWrapper) -> bool:
    return any(app == "quorate" for app, _ in MigrationRecorder(wrapper).applied_migrations())
