"""`quorate security login`."""

import json
import re
import secrets
from typing import Annotated, Final

import typer

from quorate.cli.access import Access, by_name, for_admin
from quorate.cli.output import echo
from quorate.cli.users import require_no_override
from quorate.kernel.errors import UsageError

_NAME: Final = re.compile(r"[\w.-]+")
# These two exist only in the files of the nodes.
_BUILT_IN_USERS: Final = ("admin", "default")


def rules_of_project(project: str) -> list[str]:
    """Return the rules for the tasks, results, schedules, cache, uploads, keys and locks of a project."""
    return [
        *("+@read", "+@write", "+@connection", "+@transaction", "+@pubsub", "+eval"),
        *(f"~quorate:{kind}:{{{prefix}{project}:*" for prefix in ("", "schedule.") for kind in ("queues", "queue")),
        # All projects share these: the reports for the alert on waiting tickets, and the search for cycles of locks.
        *("~quorate:tickets:*", "~quorate:lock-wait:*"),
        # Those that a project has unless it is the owner of the plain names; see `services/scopes.py`.
        *(f"~quorate:{kind}:{{workflow.{project}::*" for kind in ("queues", "queue", "workflow")),
        *(f"~quorate:{start}{project}::*" for start in ("stream:{", "once:", "request:", "leader:{", "barrier:{")),
        f"~django:{{{project}:*",
        f"bucket={project}",
        f"~{project}:*",
        # A subscription to a pattern needs a rule with exactly that pattern.
        *(f"&{project}:celery:{pattern}" for pattern in ("*", "celeryev/*", "celeryev/worker.*")),
    ]


@for_admin
def login(
    project: Annotated[str, typer.Argument(help="The name at the end of the application's URL, such as shop.")],
    access: Access,
    workflow: Annotated[list[str] | None, typer.Option(help="Allow a workflow of the owner; may be repeated.")] = None,
    new_password: Annotated[
        bool, typer.Option("--new-password", help="Add a password to a login that exists. The old one stays valid.")
    ] = False,
) -> None:
    """Make a login that reaches only one project, and print the settings of its application."""
    # The last two begin the keys of all projects.
    if not _NAME.fullmatch(project) or project in (*_BUILT_IN_USERS, "quorate", "django"):
        raise UsageError(
            f"the name of a project has letters, digits, '.', '-' and '_', and is not admin, default, quorate or "
            f"django; got {project!r}"
        )
    rules = [*rules_of_project(project), *(f"workflow={name}" for name in workflow or ())]
    addresses = by_name(access.at.split(","), json.loads(access.ask(b"STATUS")).get("dns_name", ""))
    is_new = access.ask(b"ACL", b"GETUSER", project.encode()) is None
    password = secrets.token_hex(24) if is_new or new_password else None
    if is_new:
        rules.append("on")
    if password is not None:
        rules.append(f">{password}")
    access.ask(b"ACL", b"SETUSER", project.encode(), *(rule.encode() for rule in rules))
    _print_settings(access._replace(at=",".join(addresses)), project, password)
    require_no_override(access, b"SETUSER", project)


def _print_settings(access: Access, project: str, password: str | None) -> None:
    url = f"quorate://{access.at}/{project}"
    echo("# The environment of the site and its workers")
    echo(f"QUORATE_USER={project}")
    if password is None:
        echo("# QUORATE_PASSWORD has not changed; --new-password adds another")
    else:
        echo(f"QUORATE_PASSWORD={password}")
    if authority := access.login.get("authority"):
        echo(f"# Copy {authority} to the machines of the application, and name that copy")
        echo(f"QUORATE_AUTHORITY={authority}")
    echo(
        f"""
# settings.py
INSTALLED_APPS += ["quorate.django", "quorate.django.work_admin"]
# With Celery
CELERY_BROKER_TRANSPORT = "quorate.celery:Transport"
CELERY_BROKER_URL = "{url}"
CELERY_RESULT_BACKEND = "quorate://"
# With Django's tasks
TASKS = {{"default": {{"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {{"LOCATION": "{url}"}}}}}}
# With the cache
CACHES = {{"default": {{"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": "{url}"}}}}"""
    )
