"""Probes that try each documented setting, and yield those that are accepted. Nothing here connects."""

import argparse
import pkgutil
import re
import sys
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import quorate.sql

URL_OPTIONS = (
    "isolation=read_committed isolation=repeatable_read isolation=serializable isolation_level=serializable timeout=5 "
    "statement_timeout=2m idle_timeout=2m cache_bytes=9000000 cached_statements=9 autocommit=true detect_types=0 "
    "check_same_thread=false request_timeout=9 connect_timeout=9 collation=C"
)
DATABASE_OPTIONS = [
    *(("isolation_level", level) for level in ("read committed", "repeatable read", "serializable")),
    *((name, 5) for name in ("timeout", "statement_timeout", "idle_timeout", "cached_statements", "connect_timeout")),
    *(("isolation", "serializable"), ("collation", "C"), ("cache_bytes", 9_000_000)),
    *(("sslmode", "prefer"), ("pool", True)),
    *(("server_side_binding", True), ("application_name", "a"), ("options", "-c lock_timeout=5000")),
]
STORAGE_OPTIONS = {
    "location": "quorate://127.0.0.1:1/files",
    "base_url": "/media/",
    "allow_overwrite": True,
    "private": True,
    "expires": "1h",
    "max_age": "1d",
}
TASK_OPTIONS = {
    "LOCATION": "",
    "ATTEMPTS": None,
    "BACKOFF": (1, 9),
    "TIMEOUT": "5m",
    "LIMIT": None,
    "KEEP_RESULTS": "1d",
    "CONCURRENCY": 2,
    "LEASE": 9,
    "SCHEDULES": {},
    "WORKFLOWS": [],
    "REQUIRE_TICKETS": True,
    "CAPTURE_CONTEXT": "builtins.dict",
    "RESTORE_CONTEXT": "contextlib.nullcontext",
}
OPTIONS_OF_ONE_TASK = {
    "attempts": 5,
    "backoff": (2, 9),
    "retry_on": OSError,
    "timeout": 30,
    "key": str,
    "databases": [],
}
CACHE_OPTIONS = {
    "MISS_WHEN_DOWN": True,
    "SKIP_SETS_WHEN_DOWN": True,
    "COPIES": True,
    "COPY_STALENESS": 2,
    "COPY_BYTES_MAX": 9_000_000,
    "NO_COPY_PREFIXES": ["session"],
}
TRANSPORT_OPTIONS = {
    "lease": 9,
    "keep_failed": "1d",
    "queue_order_strategy": "priority",
    "require_tickets": True,
    "unknown_task_wait": 0,
    "visibility_timeout": 7200,
    "global_keyprefix": "eu:",
}
CLIENT_METHODS = "ping llen lindex lrange lrem exists pipeline"


def accepted(line: str, attempt: Callable[..., object], *args: object) -> Iterator[str]:
    try:
        attempt(*args)
    except Exception as cause:  # noqa: BLE001
        print(f"{line}: {cause}", file=sys.stderr)
    else:
        yield line


def of_backends() -> Iterator[str]:
    from django.db.utils import ConnectionHandler

    def configure(name: str, value: object) -> None:
        entry = {"ENGINE": "quorate.django.postgresql", "NAME": "quorate://127.0.0.1:1/app", "OPTIONS": {name: value}}
        ConnectionHandler({"default": entry})["default"].get_connection_params()

    for name, value in DATABASE_OPTIONS:
        yield from accepted(f"setting DATABASES postgresql OPTIONS {name}={value}", configure, name, value)
    storage = pkgutil.resolve_name("quorate.django.storage.QuorateStorage")
    for name, value in STORAGE_OPTIONS.items():
        yield from accepted(f"setting STORAGES OPTIONS {name}", lambda options: storage(**options), {name: value})
    backend = pkgutil.resolve_name("quorate.django.tasks.QuorateBackend")
    for name, value in TASK_OPTIONS.items():
        needed = {"RESTORE_CONTEXT": TASK_OPTIONS["RESTORE_CONTEXT"]} if name == "CAPTURE_CONTEXT" else {}
        yield from accepted(f"setting TASKS OPTIONS {name}", backend, "default", {"OPTIONS": {name: value, **needed}})
    for option in URL_OPTIONS.split():
        yield from accepted(f"url {option}", quorate.sql.parse_url, f"quorate://127.0.0.1:1/app?{option}")


def of_tasks_and_cache() -> Iterator[str]:
    """The cache and the transport ignore unknown options. So the first must not warn, and the second must change."""

    def configure_cache(name: str, value: object) -> None:
        with mock.patch("logging.Logger.warning", side_effect=ValueError("it is ignored")):
            pkgutil.resolve_name("quorate.django.cache.QuorateCache")("", {"OPTIONS": {name: value}})

    def configure_transport(name: str, value: object) -> None:
        read = pkgutil.resolve_name("quorate.celery.options.read_options")  # internal, so follow it if it moves
        if read({name: value}) == read({}):
            raise ValueError("it is ignored")

    declare = pkgutil.resolve_name("quorate.django.tasks.task_options")
    for name, value in OPTIONS_OF_ONE_TASK.items():
        yield from accepted(
            f"setting task_options {name}", lambda options: declare(**options)(lambda: None), {name: value}
        )
    for name, value in CACHE_OPTIONS.items():
        yield from accepted(f"setting CACHES OPTIONS {name}", configure_cache, name, value)
    for name, value in TRANSPORT_OPTIONS.items():
        yield from accepted(f"setting broker_transport_options {name}", configure_transport, name, value)
    pkgutil.resolve_name("quorate.races.runner.Runner").add_arguments(parser := argparse.ArgumentParser())
    yield from (f"manage test {word}" for word in re.findall(r"--[\w-]*races[\w-]*", parser.format_usage()))


def of_celery() -> Iterator[str]:
    """An option counts as offered if a wrong value is refused."""
    from celery import Celery
    from celery.exceptions import ImproperlyConfigured

    def app(**settings: object) -> Any:
        return Celery(
            broker="quorate://127.0.0.1:1/shop",
            broker_transport="quorate.celery:Transport",
            set_as_current=False,
            **settings,
        )

    for url in ("quorate://", "quorate://127.0.0.1:1/shop"):
        yield from accepted(f"setting result_backend {url}", lambda url: app(backend=url).backend, url)
    try:
        app(backend="quorate://", result_backend_transport_options={"outage_timeout": "never"}).backend  # noqa: B018
    except ImproperlyConfigured:
        yield "setting result_backend_transport_options outage_timeout"
    client = pkgutil.resolve_name("quorate.celery.health.RedisView")  # internal, so follow it if it moves
    yield from (f"kombu channel.client.{name}" for name in CLIENT_METHODS.split() if hasattr(client, name))
