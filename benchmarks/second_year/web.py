"""A web process, which runs the functions that the benchmark sends to it."""

import contextlib
import multiprocessing
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any

import django
from django.apps import AppConfig
from django.conf import settings


class Shop(AppConfig):
    """The application."""

    name = "benchmarks.second_year"
    label = "shop"


def set_up_django(database: dict[str, Any], line_count: int) -> None:
    """Configure Django, so that this process can import the models."""
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=[f"{__name__}.Shop"],
        USE_TZ=True,
        TIME_ZONE="Europe/Berlin",
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        LINE_COUNT=line_count,
    )
    django.setup()


def _serve(pipe: Connection, database: dict[str, Any], line_count: int) -> None:
    set_up_django(database, line_count)
    pipe.send("ready")
    while True:
        function, arguments = pipe.recv()
        pipe.send(function(*arguments))


class Web(contextlib.AbstractContextManager["Web"]):
    """The benchmark's end of a web process."""

    def __init__(self, database: dict[str, Any]) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, far = context.Pipe()
        self._process = context.Process(target=_serve, args=(far, database, settings.LINE_COUNT), daemon=True)
        self._process.start()
        far.close()
        self._pipe.recv()

    def call(self, function: Callable[..., object], *arguments: object) -> Any:
        """Run a function in the process, and return its result."""
        self._pipe.send((function, arguments))
        return self._pipe.recv()

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.join()
