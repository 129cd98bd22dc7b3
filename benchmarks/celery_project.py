"""The project of `python -m benchmarks celery`. Only the settings of its broker differ between the two sides."""

import contextlib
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

BROKER, DATABASE = json.loads(os.environ["CELERY_PROJECT"])
IS_QUORATE = BROKER.startswith("quorate://")

if DATABASE:
    settings.configure(DATABASES={"default": DATABASE}, INSTALLED_APPS=["quorate.django"] if IS_QUORATE else [])
    django.setup()
app = Celery(broker=BROKER)
if IS_QUORATE:
    app.conf.broker_transport = "quorate.celery:Transport"


def note(pause_s: float) -> None:
    """Append the time to a file. All processes have the same monotonic clock."""
    with Path("started").open("a") as times:
        times.write(f"{time.monotonic()}\n")
    time.sleep(pause_s)


TASKS = {"early": app.task(note, name="early"), "late": app.task(note, name="late", acks_late=True)}


def publish(kind: str, count: int, pause_s: float) -> None:
    """Publish tasks, each with a row in its own transaction if there is a database."""
    for _ in range(count):
        with transaction.atomic() if DATABASE else contextlib.nullcontext():
            if DATABASE:
                connection.cursor().execute("INSERT INTO orders DEFAULT VALUES")
            if DATABASE and not IS_QUORATE:
                transaction.on_commit(lambda: TASKS[kind].delay(pause_s))
            else:
                TASKS[kind].delay(pause_s)


def produce() -> None:
    """Publish what each line of the input asks for."""
    if DATABASE:
        call_command("migrate", verbosity=0)
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY)")
    for line in sys.stdin:
        publish(*json.loads(line))
        sys.stdout.write("\n")
        sys.stdout.flush()
