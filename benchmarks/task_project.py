"""The Django project of `python -m benchmarks tasks`. It runs in a Python that has the system which is measured."""

import importlib
import json
import logging
import os
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction

SYSTEM, DATABASE, BROKER = json.loads(os.environ["TASK_PROJECT"])
IS_QUORATE = SYSTEM in {"quorate", "quorate without tickets"}
DATABASES = {"default": {**DATABASE, "CONN_MAX_AGE": None}}
INSTALLED_APPS = {"quorate": ["quorate.django"], "procrastinate": ["procrastinate.contrib.django"]}.get(SYSTEM, [])
OPTIONS = {"LOCATION": BROKER, "REQUIRE_TICKETS": SYSTEM == "quorate"}
TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": OPTIONS}}


def declare(function: Any) -> Any:
    """Make a function a task."""
    if IS_QUORATE:
        return importlib.import_module("quorate.django.tasks.framework").base.task(function)
    return app.task(function)


def atomic(function: Any) -> Any:
    """Run a task in a transaction, in the way that its system recommends."""
    if SYSTEM == "quorate":
        return importlib.import_module("quorate.django").exactly_once(function)
    return transaction.atomic(function)


def note(name: str, number: int) -> None:
    """Append the time to a file. All processes have the same monotonic clock."""
    with Path(name).open("a") as times:
        times.write(f"{number} {time.monotonic()}\n")


settings.configure(DATABASES=DATABASES, INSTALLED_APPS=INSTALLED_APPS, TASKS=TASKS)
django.setup()
logging.disable(logging.INFO)  # no system writes a line for each task
if SYSTEM == "celery":
    app = importlib.import_module("celery").Celery(broker=BROKER, backend=BROKER)
    app.conf.update(task_acks_late=True)
elif SYSTEM == "procrastinate":
    app = importlib.import_module("procrastinate.contrib.django").app
else:
    app = importlib.import_module("quorate.django.tasks.runner").create_app("default")


@declare
def empty(number: int) -> None:
    """Do nothing."""
    note("started", number)


@declare
@atomic
def row(number: int) -> None:
    """Insert a row."""
    note("started", number)
    connection.cursor().execute("INSERT INTO done VALUES (%s)", [number])


def enqueue(name: str, count: int, batch_count: int, pause_s: float) -> None:
    """Commit transactions that each have a row and some tasks."""
    task = globals()[name]
    for first in range(0, count, batch_count):
        with transaction.atomic():
            connection.cursor().execute("INSERT INTO orders VALUES (%s)", [first])
            transaction.on_commit(partial(note, "committed", first))
            for number in range(first, first + batch_count):
                if SYSTEM == "celery":
                    transaction.on_commit(partial(task.delay, number=number))
                else:
                    (task.enqueue if IS_QUORATE else task.defer)(number=number)
        time.sleep(pause_s)


def main() -> None:
    """Run a worker for eight tasks at a time; or create the tables, and enqueue what each line of the input says."""
    if sys.argv[1] == "producer":
        call_command("migrate", verbosity=0)
        for table in ("orders", "done"):
            connection.cursor().execute(f"CREATE TABLE IF NOT EXISTS {table} (number integer)")
        os.write(1, b"ready\n")
        for line in sys.stdin:
            enqueue(*json.loads(line))
            os.write(1, b"done\n")
    elif SYSTEM == "celery":
        app.worker_main(["worker", "--concurrency=8", "--without-mingle", "--without-gossip", "--without-heartbeat"])
    elif SYSTEM == "procrastinate":
        call_command("procrastinate", "worker", "--concurrency=8")
    else:
        os.execv(sys.executable, [sys.executable, "-m", "quorate", "worker", "task_project"])
