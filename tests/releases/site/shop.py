"""Each order causes one row for each of `EFFECTS`. The same code runs on 0.6.0 and on this release."""

import itertools
import time
from dataclasses import dataclass
from decimal import Decimal

import django
from celery import Celery
from django.db import connection, transaction

from quorate import Conflict
from quorate.django import client, exactly_once
from quorate.services import Event, Job
from quorate.services.workflows import signal, step, workflow

django.setup()

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

from quorate.django.tasks import with_options  # noqa: E402

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@dataclass
class Order:
    number: str
    price: Decimal


def note(effect, number):
    connection.cursor().execute("INSERT INTO notes (text) VALUES (%s)", [f"{effect} {number}"])


@task
@exactly_once
def invoice(number):
    note("invoice", number)


@task(queue_name="reports")
@exactly_once
def report(number):
    note("report", number)


@app.task
@exactly_once
def mail(effect, number):
    note(effect, number)


@step
@exactly_once
def handle(effect: str, order: Order) -> Order:
    note(effect, order.number)
    return order


@workflow
async def deliver(order: Order) -> None:
    reserved = await handle("reserve", order)
    await signal("paid")
    await handle("ship", reserved)


def order(number):
    with transaction.atomic():
        note("order", number)
        invoice.enqueue(number)
        with_options(report, key=number).enqueue(number)
        mail.delay("mail", number)
        mail.apply_async(["reminder", number], queue="reminders")
        client().start_in(connection, deliver, Order(number, Decimal("4.50")), id=number)
        client().queue("parcels").put_in(connection, Order(number, Decimal("4.50")))
        client().stream("orders").append_in(connection, Order(number, Decimal("4.50")))


def take_orders(prefix):
    for count in itertools.count():
        order(f"{prefix}{count}")
        time.sleep(2)


def pay_and_repeat(numbers):
    for number in numbers:
        with transaction.atomic():
            client().workflow_run(deliver, number).signal_in(connection, "paid")
            with_options(report, key=number).enqueue(number)


def pack_parcels():
    @client().queue("parcels").worker(lease=60)
    @exactly_once
    def pack(job: Job[Order]) -> None:
        note("pack", job.payload.number)

    time.sleep(3600)


def keep_books():
    @client().stream("orders").consumer("books")
    @exactly_once
    def book(event: Event[Order]) -> None:
        note("book", event.payload.number)

    time.sleep(3600)


def charge():
    @client().once(key="charge:7")
    def charge_card() -> None:
        note("charge", 7)

    charge_card()


def hold_lock():
    with client().lock("stocktaking", lease=120):
        print("holding")
        time.sleep(3600)


def look_at_lock():
    try:
        with client().lock("stocktaking", wait=False):
            print("free")
    except Conflict:
        print("held")
