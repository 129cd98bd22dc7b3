"""Tickets and receipts travel with BEGIN and COMMIT. libpq's own trace counts the round trips."""

import tempfile
import threading
import unittest
from unittest import mock

from cases import finished, notes, setUpModule, tasks, until  # noqa: F401  (it starts the workers)
from django.db import IntegrityError, connection, connections, transaction
from psycopg import IsolationLevel
from shop import note, plain, sql, task

from quorate.django import exactly_once
from quorate.django.tasks import with_options
from quorate.django.tasks.framework import signals
from quorate.services.tickets import offers

traces = []


class Trace:
    def __init__(self):
        connection.ensure_connection()
        self.file = tempfile.TemporaryFile()  # noqa: SIM115
        connection.connection.pgconn.trace(self.file.fileno())
        self.trip_count = None

    def end(self):
        connection.connection.pgconn.untrace()
        with self.file:
            self.file.seek(0)
            self.trip_count = self.file.read().count(b"\tReadyForQuery\t")


@task
@exactly_once
def traced():
    note("traced")
    transaction.on_commit(traces[-1].end)


@task
@exactly_once
def break_deferred_constraint():
    sql("INSERT INTO pairs VALUES (1), (1)")


@task
@exactly_once
def meet(statement):
    """Change the tables of tickets in another session during the first run."""

    def interfere():
        sql(statement)
        connection.close()

    note(f"{statement} {len(traces)}")
    if not traces:
        traces.append(None)
        other = threading.Thread(target=interfere)
        other.start()
        other.join()


@task
@exactly_once
def read_settings():
    return sql("SHOW transaction_isolation") + sql("SELECT left(current_setting('application_name'), 7)")


class Trips(unittest.TestCase):
    def setUp(self):
        traces.clear()

    def on_start(self, function):
        def receive(**_):
            function()

        signals.task_started.connect(receive, weak=False)
        self.addCleanup(signals.task_started.disconnect, receive)

    def trips_of_a_commit(self, task_count):
        finished(plain.enqueue("the process finds its tables"))
        plain.enqueue("it asks for its rights")
        trace = Trace()
        with transaction.atomic():
            note("order")
            results = [plain.enqueue("its task") for _ in range(task_count)]
        trace.end()
        assert all(finished(result).status == "SUCCESSFUL" for result in results)
        return trace.trip_count

    def test_tickets_add_no_trip_unless_the_session_may_have_changed(self):
        connection.close()
        assert [self.trips_of_a_commit(count) for count in (0, 1, 50)] == [3, 3, 3]
        sql("RESET ROLE")
        assert [self.trips_of_a_commit(count) for count in (0, 1, 50)] == [3, 4, 4]

    def test_tasks_with_keys_share_their_trips_and_their_offers(self):
        def note_offer(offer):
            sizes.append(len(offer._tickets))
            return make(offer)

        finished(plain.enqueue("the process finds its tables"))
        make, sizes = offers.Offer.make, []
        with mock.patch.object(offers.Offer, "make", note_offer):
            trace = Trace()
            with transaction.atomic():
                results = [with_options(plain, key=f"k{n % 40}").enqueue(f"keyed {n}") for n in range(50)]
            trace.end()
            assert all(finished(result).status == "SUCCESSFUL" for result in results)
        assert trace.trip_count <= 6
        assert max(sizes) == 50
        assert sorted(text for text in notes() if "keyed" in text) == sorted(f"keyed {n}" for n in range(40))

    def test_a_key_follows_the_schema_within_a_transaction(self):
        sql("CREATE SCHEMA IF NOT EXISTS tenant")
        with transaction.atomic():
            ids = [with_options(plain, key="k").enqueue("").id for _ in range(2)]
            sql("SET LOCAL search_path = tenant, public")
            ids.append(with_options(plain, key="k").enqueue("").id)
            transaction.set_rollback(True)
        assert ids[0] == ids[1] != ids[2]

    def test_parameters_that_the_server_binds_need_a_trip_more(self):
        self.addCleanup(connection.close)
        with mock.patch.dict(connection.settings_dict["OPTIONS"], server_side_binding=True):
            connection.close()
            assert self.trips_of_a_commit(1) == 4

    def test_a_receipt_adds_no_trip(self):
        finished(read_settings.enqueue())
        self.on_start(lambda: traces.append(Trace()))
        assert finished(traced.enqueue()).status == "SUCCESSFUL"
        assert [trace.trip_count for trace in traces] == [3]

    def test_the_transaction_has_its_name_and_the_isolation_level_of_its_connection(self):
        def choose_level():
            connection.ensure_connection()
            connection.connection.isolation_level = IsolationLevel.REPEATABLE_READ
            connections["default"].close_at = 0

        self.on_start(choose_level)
        assert finished(read_settings.enqueue()).return_value == ["repeatable read", "quorate"]

    def test_a_deferred_constraint_fails_the_commit_with_its_tickets_or_its_receipt(self):
        sql("CREATE TABLE pairs (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        with self.assertRaises(IntegrityError), transaction.atomic():
            sql("INSERT INTO pairs VALUES (1), (1)")
            lost = plain.enqueue("never")
        result = finished(break_deferred_constraint.enqueue())
        assert [error.exception_class for error in result.errors] == [IntegrityError]
        assert sql("SELECT id FROM quorate_tickets WHERE id = %s", lost.id[:22]) == []
        assert sql("SELECT key FROM quorate_receipts WHERE key = %s", result.id[:22]) == []

    def test_no_row_commits_after_another_receipt_or_without_the_ticket(self):
        close = (
            "INSERT INTO quorate_receipts (key, owner, result, due_at) "
            "SELECT id, '', '', now() + interval '1 hour' FROM quorate_tickets ON CONFLICT DO NOTHING"
        )
        assert finished(meet.enqueue(close)).status == "SUCCESSFUL"
        traces.clear()
        meet.enqueue("DELETE FROM quorate_tickets")
        until(lambda: traces)
        until(lambda: not any(tasks.counts()[:4]))
        assert [text for text in notes() if "quorate_" in text] == []
