"""The project of `python -m benchmarks celery`. Only the settings of its broker differ between the two sides."""

import contextlib
import importlib
import json
import os
import sys
import time
from pathlib import Path

import django
from celery import Celery
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction

BROKER, DATABASE, CHILD_COUNT = json.loads(os.environ["CELERY_PROJECT"])
IS_QUORATE = BROKER.startswith("quorate://")

if DATABASE:
    settings.configure(DATABASES={"default": DATABASE}, INSTALLED_APPS=["quorate.django"] if IS_QUORATE else [])
    django.setup()
app = Celery(broker=BROKER)
if IS_QUORATE:
    app.conf.broker_transport = "quorate.celery:Transport"
app.conf.worker_concurrency = CHILD_COUNT


def note(pause_s: float) -> None:
    """Append the time to a file. All processes have the same monotonic clock."""
    with Path("started").open("a") as times:
        times.write(f"{time.monotonic()}\n")
    time.sleep(pause_s)


TASKS = {"early": app.task(note, name="early"), "late": app.task(note, name="late", acks_late=True)}


def publish(kind: str, count: int, pause_s: float, batch_count: int) -> None:
    """Publish tasks. If there is a database, each batch of them has a transaction with a row."""
    for first in range(0, count, batch_count):
        with transaction.atomic() if DATABASE else contextlib.nullcontext():
            if DATABASE:
                connection.cursor().execute("INSERT INTO orders DEFAULT VALUES")
            for _ in range(min(batch_count, count - first)):
                if DATABASE and not IS_QUORATE:
                    transaction.on_commit(lambda: TASKS[kind].delay(pause_s))
                else:
                    TASKS[kind].delay(pause_s)


def sweep() -> None:
    """Keep the sweep of tickets running, as a worker does."""
    importlib.import_module("quorate.services.tickets").registry.sources[0].sweep()


def cancel_consumer() -> None:
    """Make the worker stop taking tasks."""
    assert app.control.cancel_consumer("celery", reply=True, limit=1, timeout=60), "the worker answers"


def add_consumer() -> None:
    """Make the worker take tasks again."""
    app.control.add_consumer("celery")


def produce() -> None:
    """Call the function that each line of the input names, with the arguments that follow."""
    if DATABASE:
        call_command("migrate", verbosity=0)
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY)")
    for line in sys.stdin:
        name, *args = json.loads(line)
        globals()[name](*args)
        sys.stdout.write("\n")
        sys.stdout.flush()
