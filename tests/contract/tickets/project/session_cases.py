"""Tickets change nothing for a program that sets or reads the state of its session."""

import itertools
import unittest
from unittest import mock

from cases import calls, finished, setUpModule  # noqa: F401  (it starts the workers)
from django.conf import settings
from django.db import transaction
from shop import note, plain, sql, task

from quorate.django import exactly_once
from quorate.django.tasks import QuorateBackend
from quorate.django.tickets.source import TableState
from quorate.services import tickets

SETTINGS = ("SET TRANSACTION READ ONLY", "SET LOCAL search_path = pg_catalog", "SET LOCAL ROLE pg_monitor")


def enqueue_under(setting):
    sql(setting)
    return plain.enqueue(setting).id


@task
@transaction.atomic
def tolerant(setting):
    return enqueue_under(setting)


@task
@exactly_once
def strict(setting):
    return enqueue_under(setting)


@task
@transaction.atomic
def counted():
    calls.append("begun")


def lenient_put(backend, *args, put=QuorateBackend._put):
    """Each thread has a backend of its own."""
    with mock.patch.dict(backend.options, REQUIRE_TICKETS=False):
        put(backend, *args)


class Sessions(unittest.TestCase):
    def test_a_task_follows_a_transaction_that_cannot_write_its_ticket_if_that_is_declared(self):
        self.enterContext(mock.patch.object(QuorateBackend, "_put", lenient_put))
        for setting in SETTINGS:
            with transaction.atomic():
                result_id = enqueue_under(setting)
            assert finished(plain.get_result(result_id)).status == "SUCCESSFUL"
            result_id = finished(tolerant.enqueue(setting)).return_value
            assert finished(plain.get_result(result_id)).status == "SUCCESSFUL"

    def test_exactly_once_does_not_do_without_its_receipt(self):
        assert finished(strict.enqueue(SETTINGS[2])).status == "FAILED"

    def test_an_atomic_task_that_can_have_no_receipt_does_not_begin_unless_that_is_declared(self):
        source = tickets.source_named("default")
        denied = tickets.Access.DENIED, "site"
        lacks_grants = mock.patch.object(tickets, "probe_session", return_value=denied)
        lacks_tables = mock.patch.object(source, "state_of", return_value=TableState.MISSING)
        for obstacle, remedy in ((lacks_grants, "GRANT"), (lacks_tables, "migrate")):
            calls.clear()
            with obstacle:
                source.forget_probes()
                [error] = finished(counted.enqueue()).errors
                assert (calls, remedy in error.traceback, "REQUIRE_TICKETS" in error.traceback) == ([], True, True)
                with mock.patch.dict(settings.TASKS["default"]["OPTIONS"], REQUIRE_TICKETS=False):
                    assert (finished(counted.enqueue()).status, calls) == ("SUCCESSFUL", ["begun"])

    def test_the_search_path_does_not_decide_where_a_ticket_or_receipt_is(self):
        result = finished(strict.enqueue(SETTINGS[1]))
        assert finished(plain.get_result(result.return_value)).status == "SUCCESSFUL"
        assert sql("SELECT count(*) FROM quorate_receipts WHERE key = %s", result.id[:22]) == [1]

    def test_lastval_is_never_the_number_of_a_ticket(self):
        sql("SELECT setval('notes_id_seq', 1000000)")
        actions = {"note": lambda: note("a"), "task": lambda: plain.enqueue("b"), "read": lambda: sql("SELECT 1")}
        for steps in itertools.product(actions, repeat=2):
            with transaction.atomic():
                for step in ("note", *steps):
                    actions[step]()
                assert sql("SELECT lastval() - currval('notes_id_seq')") == [0], steps
                transaction.set_rollback(True)
