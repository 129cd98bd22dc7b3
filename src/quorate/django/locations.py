"""Finds the cluster and the name of a database, a cache or a task backend in the settings."""

import contextlib
import functools
import itertools
import json
import multiprocessing.util
import os
import secrets
import sys
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import quote, urlencode

from django.conf import settings as project_settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.db.utils import load_backend

from quorate.api import CONNECTION_OPTIONS, SyncDatabase, parse_url, shared_client
from quorate.api.asynchronous import connect
from quorate.api.blocking.database import run_with_new_client
from quorate.api.url_parts import url_of_parts, with_client_options
from quorate.base.common.slots import place_of
from quorate.base.common.urls import SCHEME, split_url
from quorate.base.system.shutdown import closers
from quorate.client import Database
from quorate.django import internals, reports
from quorate.django.leftovers import remove_work
from quorate.django.shared_leftovers import remove_after_tests
from quorate.django.shared_store import address_of
from quorate.kernel.errors import QuorateError, UsageError
from quorate.kernel.processes import hooks
from quorate.services import scopes

REAL_NAME: Final = "QUORATE_REAL_NAME"
"""Under this key the settings of a database keep the NAME that the test runner has replaced."""

_LOGIN: Final = ("user", "password", "certificate", "key", "authority")
_RUN_MARK: Final = secrets.token_hex(4)
# Set for the whole process, because other threads deliver the tasks of the one that has the connection.
_uses_real_rows: Final = threading.Event()
_BROKER_SETTINGS: Final = ("CELERY_BROKER_WRITE_URL", "CELERY_BROKER_URL", "BROKER_URL")

# By the URL of the cluster, and the number of `broker_urls`.
_projects: Final[dict[tuple[str, int], scopes.Project]] = {}

# Each task needs these several times. They are kept only outside of tests, and for a project without embedded tables.
_service_locations: Final[dict[tuple[object, ...], tuple[str, "Location"]]] = {}

broker_urls: Final[list[str]] = []
"""Those that Celery has used in this process. Its app may have them from elsewhere than the settings."""


@dataclass(frozen=True)
class Location:
    """A name in a cluster. An embedded store appears as a cluster on the loopback interface."""

    # The arguments of `quorate.connect`.
    cluster: str
    options: Mapping[str, Any] = field(repr=False)
    keyspace: str
    name: str

    def url_without(self, *hidden: str) -> str:
        """Return the URL of the database, without some options."""
        options = {**self.options, "keyspace": self.keyspace}
        options["request_timeout"] = options.pop("timeout", "")
        query = urlencode({word: value for word, value in options.items() if value != "" and word not in hidden})
        return f"{self.cluster}/{quote(self.name, safe='')}?{query}".removesuffix("?")

    @functools.cached_property
    def url(self) -> str:
        """The URL of the database, with the login."""
        return self.url_without()

    @property
    def client(self) -> SyncDatabase:
        """The client that the process shares."""
        db = shared_client(self.url)
        db._inner._project = self.project
        return db

    @property
    def project(self) -> scopes.Project:
        """The project in this cluster. All its locations share the name of the first."""
        key = (self.cluster, len(broker_urls))
        if key not in _projects:
            names = [name_in(url) for url in _project_urls() if _is_in_cluster(url, self.cluster)] or [self.name]
            open_client = functools.partial(connect, self.cluster, **self.options)
            run_apart = functools.partial(run_with_new_client, open_client)
            _projects.setdefault(key, scopes.Project(self.cluster, names[0], run_apart, task_names=names[1:]))
        return _projects[key]

    @property
    def _group_count(self) -> int:
        db = self.client
        if "groups" not in (known := db._inner.extensions):
            db._loop.run(self.count_groups(db._inner))
        return int(known["groups"])

    async def count_groups(self, db: Database) -> None:
        """Ask any client of the cluster for what `queue_name` needs, so that it does not block."""
        if "groups" not in (known := self.client._inner.extensions):
            await self.project.learn(db)
            known["groups"] = json.loads(await db.executor.admin([b"STATUS"]))["counters"].get("groups", 1)

    def queue_name(self, name: str, *, prefix: str = "") -> str:
        """Return the full name of a queue: NAME:QUEUE, with a number if that puts it into the group of the database.

        A commit cannot span Raft groups. Their number never changes, so neither does this name. `prefix` is what a
        service will put before it.
        """
        first, count = f"{self.name}:{name}", self._group_count
        names = itertools.chain([first], (f"{first}#{number}" for number in itertools.count(1)))
        return next(one for one in names if _place_of(prefix + one, count) == _place_of(self.name, count))

    def can_commit_queues_of(self, other: "Location") -> bool:
        """Return whether a transaction of this database can put jobs into the queues of a location."""
        if self.cluster != other.cluster:
            return False
        if self.name == other.name:
            return True
        return _place_of(self.name, self._group_count) == _place_of(other.name, self._group_count)


def _place_of(name: str, group_count: int) -> int:
    return place_of(b"{%b}" % name.encode(), group_count)


def is_url(text: object) -> bool:
    """Return whether a setting is a URL of Quorate."""
    return isinstance(text, str) and text.startswith(SCHEME)


def _parse(url: object) -> Any:
    try:
        if not isinstance(url, str):
            raise UsageError(f"expected a URL like {SCHEME}host:port/name, got {url!r}")
        if not (parts := parse_url(url)).name:
            raise UsageError(f"the URL must have a name after the addresses, as in {SCHEME}host:port/name")
    except UsageError as cause:
        raise ImproperlyConfigured(f"a NAME or LOCATION for Quorate is invalid: {cause}") from None
    return parts


def name_in(url: str) -> str:
    """Return the name in a URL."""
    return str(_parse(url).name)


def renamed(url: str, name: str) -> str:
    """Return a URL with another name."""
    return split_url(url)._replace(name=quote(name, safe="")).to_url()


def with_options(url: str, options: Mapping[str, Any]) -> str:
    """Return a URL with other options of a connection."""
    place, _, query = url.partition("?")
    kept = [pair for pair in query.split("&") if pair.partition("=")[0] not in CONNECTION_OPTIONS]
    return f"{place}?{'&'.join(filter(None, [*kept, urlencode(options)]))}".removesuffix("?")


def _locate(url: str, user: str, password: str, *, is_for_tests: bool = False) -> Location:
    if simulated := hooks.redirect(url):
        url = renamed(simulated, name_in(url))
    return _location_of(url, user, password, is_for_tests=is_for_tests)


@functools.lru_cache(maxsize=1024)
def _location_of(url: str, user: str, password: str, *, is_for_tests: bool) -> Location:
    parts = _parse(url)
    name = TEST_DATABASE_PREFIX + parts.name if is_for_tests else parts.name
    if not parts.directory:
        login = {word: text for word, text in (("user", user), ("password", password)) if text}
        return Location(parts.cluster, _with_login_of_environment(parts.options | login), parts.keyspace, name)
    try:
        address, password = address_of(parts.directory)
    except UsageError as cause:
        raise ImproperlyConfigured(str(cause)) from None
    location = Location(SCHEME + address, {"user": "default", "password": password}, "", name)
    closers.append(location.client.close)  # before the store stops
    return location


def _with_login_of_environment(options: dict[str, Any]) -> dict[str, Any]:
    """Complete a login that has no secret. One that has is not mixed with variables, which may be another user's."""
    if "password" in options or "certificate" in options:
        return options
    found = {word: text for word in _LOGIN if (text := os.environ.get(f"QUORATE_{word.upper()}"))}
    return found | options


@functools.cache
def _is_our_engine(engine: str) -> bool:
    if engine.startswith(("quorate.", "django.")):
        return engine.startswith("quorate.") and engine != reports.ENGINE
    with contextlib.suppress(ImproperlyConfigured):  # the driver of an unused database may be missing
        return hasattr(load_backend(engine).DatabaseWrapper, "_join")
    return False


def database_url(settings: Mapping[str, Any], name: str = "") -> str:
    """Return the URL for an entry of DATABASES, or for another NAME in it. Any other entry gives only that name."""
    name = name or str(settings["NAME"] or "")
    options = settings.get("OPTIONS", {})
    if is_url(name):
        return with_client_options(name, options)
    if not (settings.get("HOST") or "directory" in options) or not _is_our_engine(settings["ENGINE"]):
        return name
    try:
        return with_client_options(url_of_parts(settings["HOST"] or "", settings["PORT"], name), options)
    except UsageError as cause:
        raise ImproperlyConfigured(f"HOST or PORT for Quorate is invalid: {cause}") from None


def real_url(settings: Mapping[str, Any]) -> str:
    """Like `database_url`, for the database that the test runner has replaced, if it has."""
    return database_url(settings, settings.get(REAL_NAME, ""))


def locate_database(settings: Mapping[str, Any]) -> Location:
    """Return the location of an entry in DATABASES. This starts an embedded store."""
    if not is_url(url := database_url(settings)):
        raise ImproperlyConfigured(
            f"without a HOST, NAME must begin with {SCHEME}; expected a URL like {SCHEME}host:port/name"
        )
    return _locate(url, settings["USER"], settings["PASSWORD"])


def _is_testing() -> bool:
    """Return whether tests run. Their runner calls `setup_test_environment`, and may need no database.

    Django's tutorial makes that call in a shell too. There the rows stay real, so their tasks must stay real as well.
    That needs evidence: a shell, or an open connection to a real database. Any sign of tests overrules it.
    """
    if not internals.has_test_environment():
        return False
    if _has_test_runner() or any(map(_has_no_real_rows, connections.settings.values())):
        return True
    own = connections.all(initialized_only=True)
    if any("chunked_cursor" in vars(one) for one in own):  # a SimpleTestCase has replaced it, to forbid queries
        return True
    has_prompt = hasattr(sys, "ps1") or "django.core.management.commands.shell" in sys.modules
    if has_prompt or _is_shell_command() or any(one.connection is not None for one in own):
        _uses_real_rows.set()
    return not _uses_real_rows.is_set()


def _is_shell_command() -> bool:
    return sys.argv[1:2] in (["shell"], ["shell_plus"])


def _has_test_runner() -> bool:
    """Return whether a runner may be at work. In a shell, its modules alone prove nothing: any app may import them."""
    has_pytest = "_pytest" in sys.modules
    if _is_shell_command():
        has_command = "django.core.management.commands.test" in sys.modules
        return has_command or (has_pytest and "PYTEST_CURRENT_TEST" in os.environ)
    return has_pytest or "django.test.runner" in sys.modules


def _has_no_real_rows(settings: Mapping[str, Any]) -> bool:
    name = str(settings["NAME"])
    if is_url(database_url(settings)):
        return bool(name != settings.get(REAL_NAME, name))
    return name == settings["TEST"]["NAME"] or name.startswith((TEST_DATABASE_PREFIX, "file:memorydb_"))


def _project_urls() -> list[str]:
    """Return the URLs under which the project may have queues. The first is that of `client`."""
    databases = [connections.settings[DEFAULT_DB_ALIAS], *connections.settings.values()]
    backends = getattr(project_settings, "TASKS", {})
    locations = [
        entry.get("OPTIONS", {}).get("LOCATION") for entry in (backends.get("default", {}), *backends.values())
    ]
    urls = [*map(real_url, databases), *locations, *_broker_settings()]
    return [url for url in dict.fromkeys(urls) if url and is_url(url) and split_url(url).name]


def _is_in_cluster(url: str, cluster: str) -> bool:
    """An embedded store is assumed to be, because locating it would start it."""
    parts = _parse(url)
    return bool(parts.directory or _addresses_in(parts.cluster) & _addresses_in(cluster))


def _scope_of_tests(cluster: str) -> scopes.NameScope | None:
    """Return the names for queues, runs and streams, while tests run and the project uses that cluster."""
    if not _is_testing() or hooks.redirect(cluster):  # a simulated cluster has nothing real
        return None
    databases = [connections.settings[DEFAULT_DB_ALIAS], *connections.settings.values()]
    urls = list(map(real_url, databases))
    urls += [one.get("OPTIONS", {}).get("LOCATION") for one in getattr(project_settings, "TASKS", {}).values()]
    urls += [one.get("LOCATION") for one in project_settings.CACHES.values()]
    locations = map(locate_service, dict.fromkeys(filter(is_url, urls)))
    own = [one for one in locations if _addresses_in(one.cluster) & _addresses_in(cluster)]
    if not own:
        return None
    name = own[0].name
    if not any(REAL_NAME in one and name_in(database_url(one)) == name for one in databases):
        name = _temporary_name(own[0].url, os.getpid())
    return scopes.NameScope(name, (f"{name}:", *(f"{one.name}:" for one in own)), files_name=own[0].name)


scopes.finders.append(_scope_of_tests)


def _addresses_in(cluster: str) -> set[str]:
    places = split_url(cluster, has_name=False).addresses.strip("/")
    return {place.strip().replace("localhost:", "127.0.0.1:") for place in places.split(",")}


@functools.cache
def _temporary_name(url: str, process_id: int) -> str:
    """Return a name for tests that have no database in the cluster. Their work is removed when the process ends."""
    name = f"{name_in(url)}_{_RUN_MARK}_{process_id}"

    def remove() -> None:
        with contextlib.suppress(QuorateError):
            remove_work(shared_client(url), name)

    multiprocessing.util.Finalize(None, remove, exitpriority=0)  # the processes of --parallel skip `atexit`
    return name


def locate_service(url: str) -> Location:
    """Return the location of a cache or a task backend; without a URL, that of the database.

    Tests get another name, so they neither read nor clear real data. It is that of their database if they have one.
    """
    return _remembered(url, functools.partial(_locate_service, url))


def _remembered(key: str | None, locate: Callable[[], Location]) -> Location:
    if internals.has_test_environment():
        return locate()
    inputs = (key, len(broker_urls), len(connections.settings), os.environ.get("CELERY_BROKER_URL"))
    known = _service_locations.get(inputs)
    if known is not None and not hooks.redirect(known[0]):
        return known[1]
    location = locate()
    if (url := project_url()) and not hooks.redirect(key or url):
        _service_locations[inputs] = (key or url, location)
    return location


def _forget_locations(**_signal: object) -> None:
    _service_locations.clear()


setting_changed.connect(_forget_locations)


def _locate_service(url: str) -> Location:
    for alias in sorted(connections.settings, key=lambda alias: alias != DEFAULT_DB_ALIAS):
        settings = connections.settings[alias]
        real = real_url(settings)
        if is_url(real) and (not url or _parse(url) == _parse(real)):
            if database_url(settings) == real and _is_testing():
                return _locate(real, settings["USER"], settings["PASSWORD"], is_for_tests=True)
            return locate_database(settings)
    if not url:
        raise ImproperlyConfigured(
            f"no entry of DATABASES is in Quorate, so a cache or task backend needs a LOCATION: {SCHEME}host:port/name"
        )
    is_for_tests = _is_testing()
    location = _locate(url, "", "", is_for_tests=is_for_tests)
    if is_for_tests and not hooks.redirect(url):
        remove_after_tests(location.url, location.name)
    return location


def project_url() -> str | None:
    """Return "" if a database is in Quorate, or else the first LOCATION in TASKS, or else Celery's broker, or None."""
    if any(is_url(database_url(one)) for one in connections.settings.values()):
        return ""
    backends = getattr(project_settings, "TASKS", {})
    urls = (one.get("OPTIONS", {}).get("LOCATION") for one in (backends.get("default", {}), *backends.values()))
    return next(filter(is_url, itertools.chain(urls, _broker_settings())), None)


def _broker_settings() -> list[str | None]:
    in_settings = [getattr(project_settings, name, None) for name in _BROKER_SETTINGS]
    return [os.environ.get("CELERY_BROKER_URL"), *in_settings, *broker_urls]


def has_celery_broker() -> bool:
    """Return whether Quorate is known to be a broker of Celery in this project."""
    return any(map(is_url, _broker_settings()))


def locate_project() -> Location:
    """Return the location for `client` and for tickets."""
    return _remembered(None, lambda: _locate_service(project_url() or ""))
