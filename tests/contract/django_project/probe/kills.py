"""Each order writes three rows and counts them in a fourth. Some kill their worker right before or after a commit."""

import functools
import os
import signal as signals

from django.db import connection, transaction
from django.db.models import F

from probe.models import Row
from quorate.django import client
from quorate.django.tasks.framework import base
from quorate.services.workflows import signal, step, workflow


def die_once(value, chosen):
    if value % 100 in chosen and client().increment(f"deaths:{value}") == 1:
        os.kill(os.getpid(), signals.SIGKILL)


def write(value):
    Row.objects.create(value=value)
    Row.objects.filter(id=1).update(value=F("value") + 1)
    die_once(value, [30])
    transaction.on_commit(functools.partial(die_once, value, [12, 22]))


@base.task
@transaction.atomic
def place(number):
    write(3 * number)
    client().start_in(connection, order, number, id=str(number))


@step(attempts=100, delays=[0.05])
@transaction.atomic
def reserve(number: int) -> None:
    write(3 * number + 1)
    pay.enqueue(number)


@base.task
@transaction.atomic
def pay(number):
    write(3 * number + 2)
    client().workflow_run(order, str(number)).signal_in(connection, "paid")


@workflow
async def order(number: int) -> None:
    await reserve(number)
    await signal("paid")
