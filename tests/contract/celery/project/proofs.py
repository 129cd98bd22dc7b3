"""The race finder on a project with our transport."""

from unittest import mock

from django.db import connection, transaction
from django.test import TransactionTestCase
from shop import app, exactly_once, notes, write

from quorate.races import crash, race


@app.task
def read_order():
    assert notes("order") == ["order"]


def add_invoice():
    write("invoice")


late_invoice = app.task(name="late", acks_late=True)(add_invoice)
once_invoice = app.task(name="once")(exactly_once(add_invoice))


def order(start):
    def request():
        with transaction.atomic():
            start()
            write("order")

    return request


def has_invoices(count):
    return lambda: len(notes("invoice")) == count * len(notes("order"))


@app.task
def read_file():
    assert notes("file") == ["file"]


def send_invoice():
    once_invoice.delay()


def upload_and_publish():
    transaction.on_commit(lambda: write("file"))
    read_file.delay_on_commit()


class Proofs(TransactionTestCase):
    def setUp(self):
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS notes (id serial PRIMARY KEY, text text)")

    def expect(self, verdict, proof):
        self.assertEqual(proof.verdict, verdict, proof)

    def test_a_task_cannot_precede_its_commit(self):
        self.expect("held", race(order(read_order.delay)))

    def test_only_exactly_once_survives_every_crash(self):
        self.expect("held", crash(order((once_invoice.si() | once_invoice.si()).delay), invariant=has_invoices(2)))
        self.expect("refuted", crash(order(late_invoice.delay), invariant=has_invoices(1)))

    def test_delay_on_commit_survives_every_crash_and_follows_the_earlier_hooks(self):
        self.expect("held", crash(order(once_invoice.delay_on_commit), invariant=has_invoices(1)))
        self.expect("held", race(order(upload_and_publish)))
        in_a_hook = order(lambda: transaction.on_commit(once_invoice.delay))
        self.expect("held", crash(in_a_hook, invariant=has_invoices(1)))
        with mock.patch.object(once_invoice.app.amqp, "_rtable", [lambda *_, **__: None]):  # a router
            self.expect("held", crash(in_a_hook, invariant=has_invoices(1)))
        in_a_helper = order(lambda: transaction.on_commit(lambda: send_invoice()))
        self.expect("refuted", crash(in_a_helper, invariant=has_invoices(1)))
