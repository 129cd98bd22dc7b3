"""What `check --deploy` says about settings that work, but surprise in production. Each message has the level Info.

Only `check_databases` connects, and only for `check --deploy --database`.
"""

import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final

from django.conf import settings
from django.core import checks
from django.core.cache import caches

from quorate.base.common.keys import SESSION_MARK
from quorate.django.locations import is_url, locate_service, project_url
from quorate.django.tickets.checks import primaries
from quorate.django.tickets.outbox import run_on
from quorate.services import handler_calls

_NAMED_COUNT_MAX: Final = 10
_READ_DATABASE: Final = "SELECT pg_is_in_recovery(), CAST('Zebra' AS text) < 'apple'"


def _info(number: int, text: str, hint: str) -> checks.Info:
    return checks.Info(text, hint=hint, id=f"quorate.I{number}")


def check_deployment(**_options: object) -> list[checks.CheckMessage]:
    """Report the traps that the settings show."""
    found: list[checks.CheckMessage] = list(_check_caches())
    if project_url() is not None:
        found += _check_login()
    if (app := _celery_app()) is not None:
        found += [*_check_celery_options(app), *_check_celery_tasks(app)]
    return found


def _check_login() -> Iterator[checks.Info]:
    url = project_url()
    if not url or "directory=" in url:  # locating an embedded store would start it
        return
    options = locate_service(url).options
    if options.get("password") and options.get("user", "default") == "default":
        yield _info(
            101,
            "the application logs in to the cluster as the user 'default', who may use and delete all its data",
            "make a login for the project with `quorate security login NAME`",
        )


def _celery_app() -> Any:
    """Return the current app of Celery if Quorate is its broker; otherwise None."""
    app = getattr(sys.modules.get("celery"), "current_app", None)
    return app if app is not None and is_url(app.conf.broker_write_url) else None


def _check_celery_options(app: Any) -> Iterator[checks.Info]:
    backend = str(app.conf.result_backend or "")
    remedy = "if you use chords, set CELERY_RESULT_BACKEND to 'quorate://'"
    if backend and not (is_url(backend) or backend.startswith("rpc:")):
        yield _info(
            106,
            "Celery's results are not in the quorate:// backend, so a restore or an outage can break a chord",
            remedy,
        )


def _check_celery_tasks(app: Any) -> Iterator[checks.Info]:
    try:
        app.loader.import_default_modules()
    except Exception as error:  # noqa: BLE001  (a module may need what only the machines of workers have)
        yield _info(104, f"the tasks of Celery were not checked: {error!r}", "run this check where the workers run")
        return
    names = sorted(
        name
        for name, task in app.tasks.items()
        if not (name.startswith("celery.") or task.acks_late or handler_calls.is_declared(task.run))
    )
    if names:
        more = f" and {len(names) - _NAMED_COUNT_MAX} more" if len(names) > _NAMED_COUNT_MAX else ""
        yield _info(
            104,
            "these tasks of Celery are not repeated if their worker dies, or if PostgreSQL fails over while they run: "
            f"{', '.join(names[:_NAMED_COUNT_MAX])}{more}",
            "decorate them with exactly_once, or set acks_late=True if they can be repeated",
        )


def _hides_sessions(alias: str) -> bool:
    engine = "django.contrib.sessions.backends.cache"
    if (engine, alias) != (settings.SESSION_ENGINE, settings.SESSION_CACHE_ALIAS):
        return False
    return SESSION_MARK.decode() not in caches[alias].make_key(SESSION_MARK.decode())


def _check_caches() -> Iterator[checks.CheckMessage]:
    for alias, cache in settings.CACHES.items():
        if not str(cache.get("BACKEND", "")).startswith("quorate."):
            continue
        if _hides_sessions(alias):
            yield checks.Error(
                f"the KEY_FUNCTION of CACHES[{alias!r}] hides which keys are sessions, so the cluster may evict them",
                hint="use the session engine cached_db, or give sessions a cache without a KEY_FUNCTION",
                id="quorate.E107",
            )


def check_databases(databases: Sequence[str] | None = None, **_options: object) -> list[checks.CheckMessage]:
    """Report the traps that the servers show."""
    found: list[checks.CheckMessage] = []
    for wrapper in primaries():
        if wrapper.alias not in (databases or ()):
            continue
        [[is_replica, sorts_by_code]] = run_on(wrapper, _READ_DATABASE)
        title = f"DATABASES[{wrapper.alias!r}]"
        if is_replica:
            text = f"{title} is a replica. If it is down when a worker starts, tasks may wait for it"
            found.append(_info(109, text, 'name its primary in its setting TEST["MIRROR"]'))
        elif sorts_by_code:
            text = f"{title} sorts text by code points, so 'Zebra' comes before 'apple'"
            found.append(_info(110, text, 'give the columns that people read an ICU collation, such as "en-x-icu"'))
    return found
