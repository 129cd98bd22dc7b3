"""The shop with Django. Its workers also run on release f88801c7."""

import django
from common import Abandoned, reach
from django.core.management import call_command
from django.db import connection, transaction

from quorate.django import client
from quorate.django.tasks.framework import base
from quorate.django.tasks.runner import create_app
from quorate.services import workflows

django.setup()


def write(kind, order):
    connection.cursor().execute("INSERT INTO effects VALUES (%s, %s)", [kind, order])
    reach(kind)


@base.task
@transaction.atomic
def invoice(order):
    mail.enqueue(order)
    write("invoice", order)


@base.task
@transaction.atomic
def mail(order):
    write("mail", order)


@base.task
def notify(order):
    write("notify", order)


@workflows.step(attempts=100, delays=[1])
@transaction.atomic
def record(kind: str, order: str) -> None:
    write(kind, order)


@workflows.workflow
async def deliver(order: str) -> None:
    await record("charge", order)
    await workflows.signal("paid")
    await record("ship", order)


@transaction.atomic
def place(order, *, is_abandoned):
    invoice.enqueue(order)
    notify.enqueue(order)
    client().start_in(connection, deliver, order, id=order)
    connection.cursor().execute("INSERT INTO orders VALUES (%s)", [order])
    if is_abandoned:
        raise Abandoned
    reach("order")


@transaction.atomic
def pay(order):
    client().workflow_run(deliver, order).signal_in(connection, "paid")


@transaction.atomic
def put(queue):
    client().queue(queue).put_in(connection, None, key="only")


def migrate():
    call_command("migrate", verbosity=0)


def worker_app():
    return create_app("default")
