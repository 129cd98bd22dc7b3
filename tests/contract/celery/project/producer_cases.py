"""However a task is sent, it follows its transaction, and leaves its caller alone. No worker runs."""

import asyncio
import contextlib
import functools
import signal
import threading
import time
import tracemalloc
import unittest
from unittest import mock

import calls
import psycopg
from asgiref.sync import async_to_sync, sync_to_async
from cases import queue, rolled_back
from celery import Celery, group, signals
from celery.contrib.django.task import DjangoTask
from celery.exceptions import SoftTimeLimitExceeded
from django.db import DatabaseError, connection, transaction
from kombu.exceptions import EncodeError
from shop import app, notes, record, write

from quorate.celery import publish_now
from quorate.django import locations
from quorate.kernel.errors import TooLarge, UsageError
from quorate.services import tickets


def sql(statement, *parameters):
    with connection.cursor() as cursor:
        cursor.execute(statement, parameters or None)
        return cursor.fetchall() if cursor.description else []


def take_all():
    """Return the first argument of each task that this process has published so far."""
    with app.connection() as broker:
        channel = broker.default_channel
        count = channel.queue_declare("celery", passive=True).message_count
        return [channel.basic_get("celery", no_ack=True).payload[0][0] for _ in range(count)]


def has_ticket(text):
    return ticket_count(text) > 0


def ticket_count(text):
    """Ask another session, which sees only what has committed."""
    with psycopg.connect(**connection.get_connection_params()) as other:
        query = "SELECT count(*) FROM quorate_tickets WHERE position(%s::bytea IN payload) > 0"
        return other.execute(query, [text.encode()]).fetchone()[0]


@contextlib.contextmanager
def copying():
    with connection.cursor() as cursor, cursor.copy("COPY (SELECT generate_series(1, 2)) TO STDOUT") as copy:
        yield (number for (number,) in copy.rows())


class Sizes(unittest.TestCase):
    def test_a_broadcast_that_the_cluster_would_refuse_is_refused_in_its_transaction(self):
        with app.connection() as broker, rolled_back():
            app.amqp.queues["everyone"](broker.default_channel).declare()
            with self.assertRaisesRegex(TooLarge, "a broadcast may have at most"):
                record.apply_async(["x" * (17 << 20)], queue="everyone", connection=broker)
            self.assertEqual(sql("SELECT 1 FROM quorate_tickets WHERE length(payload) > 1e6"), [])

    def test_a_transaction_keeps_no_message_that_postgresql_has(self):
        with rolled_back():
            record.delay("the first call loads modules")
            tracemalloc.start()
            self.addCleanup(tracemalloc.stop)
            for number in range(60):
                record.delay(f"{number:0100000}")
                sql("SELECT 1")
            self.assertLess(tracemalloc.get_traced_memory()[0], 3_000_000)


class Coroutines(unittest.TestCase):
    def test_a_task_commits_and_rolls_back_with_the_rows_of_its_coroutine(self):
        async def publish(text):
            record.delay(text)
            record.delay_on_commit(f"{text}, on commit")

        with rolled_back():
            async_to_sync(publish)("undone")
        with transaction.atomic():
            with rolled_back():
                async_to_sync(publish)("savepoint")
            async_to_sync(publish)("coroutine")
            record.delay("later")
            self.assertEqual(take_all(), [])
        self.assertTrue(has_ticket("coroutine"))
        self.assertEqual(take_all(), ["coroutine", "later", "coroutine, on commit"])

    def test_a_coroutine_follows_a_transaction_that_it_has_begun_in_a_thread(self):
        async def publish(text, error):
            block = transaction.atomic()
            await sync_to_async(block.__enter__)()
            record.delay(text)
            await sync_to_async(block.__exit__)(error, None, None)
            await sync_to_async(lambda: connection.close())()

        asyncio.run(publish("undone", ValueError))
        asyncio.run(publish("kept", None))
        self.assertEqual(take_all(), ["kept"])

    def test_the_block_of_another_coroutine_does_not_undo_a_task(self):
        async def publish(text):
            has_begun, has_published = threading.Event(), threading.Event()

            def fail():
                with rolled_back():
                    has_begun.set()
                    has_published.wait(40)

            sibling = asyncio.ensure_future(sync_to_async(fail)())
            await asyncio.to_thread(has_begun.wait, 40)
            record.delay(text)
            has_published.set()
            await sibling

        async_to_sync(publish)("beside a transaction")
        with transaction.atomic():
            async_to_sync(publish)("beside a savepoint")
        self.assertEqual(take_all(), ["beside a transaction", "beside a savepoint"])


class CommitHooks(unittest.TestCase):
    def test_the_ticket_commits_with_the_rows_and_waits_for_the_earlier_hooks(self):
        seen = []

        def look():
            seen.append((has_ticket("in its place"), take_all()))

        with transaction.atomic():
            transaction.on_commit(look)
            with rolled_back():
                record.delay_on_commit("savepoint")
            record.apply_async_on_commit(["in its place"])
            transaction.on_commit(look)
        self.assertEqual(seen, [(True, []), (True, ["in its place"])])

    def test_it_keeps_its_place_in_the_queue_among_other_hooks_that_publish(self):
        with transaction.atomic():
            for number in range(0, 20, 2):
                record.delay_on_commit(number)
                transaction.on_commit(functools.partial(record.delay, number + 1))
        self.assertEqual(take_all(), list(range(20)))

    def test_no_sweep_passes_a_slow_hook(self):
        seen = []

        def upload():
            due_at = "SELECT max(due_at) FROM quorate_tickets WHERE position('slow hook' IN payload) > 0"
            first = sql(due_at)
            calls.wait_until(lambda: sql(due_at) != first)
            seen.append((sql(f"SELECT ({due_at}) > now() + interval '5 s'"), take_all()))

        with transaction.atomic():
            transaction.on_commit(upload)
            record.delay_on_commit("slow hook")
        self.assertEqual((seen, take_all()), ([([(True,)], [])], ["slow hook"]))

    def test_an_earlier_hook_that_fails_withdraws_the_tickets_also_without_its_connection(self):
        for statement in ("SELECT 1 / 0", "SELECT pg_terminate_backend(pg_backend_pid())"):
            with self.assertRaises(DatabaseError), transaction.atomic():
                transaction.on_commit(functools.partial(sql, statement))
                record.delay_on_commit("withdrawn")
                transaction.on_commit(lambda: record.delay("withdrawn"))
            self.assertFalse(has_ticket("withdrawn"))
        connection.close()
        self.assertEqual(take_all(), [])

    def test_a_withdrawal_that_fails_is_repeated(self):
        sql("CREATE RULE kept AS ON DELETE TO quorate_tickets DO INSTEAD SELECT 1 / (random() * 0)::int")
        with self.assertRaises(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            record.delay_on_commit("repeated withdrawal")
        self.assertTrue(has_ticket("repeated withdrawal"))
        sql("DROP RULE kept ON quorate_tickets")
        calls.wait_until(lambda: not has_ticket("repeated withdrawal"))
        self.assertEqual(take_all(), [])

    def test_each_form_that_only_publishes_has_one_ticket_which_gets_the_values_of_its_call(self):
        seen = []
        forms = [
            record.delay_on_commit,
            lambda urls: transaction.on_commit(functools.partial(record.delay, urls)),
            lambda urls: transaction.on_commit(lambda: record.apply_async([urls], priority=0)),
            lambda urls: transaction.on_commit(record.si(urls).delay),
        ]
        for number, form in enumerate(forms):
            urls = [f"form {number}"]
            with transaction.atomic():
                transaction.on_commit(functools.partial(lambda text: seen.append(ticket_count(text)), urls[0]))
                transaction.on_commit(functools.partial(urls.append, "uploaded"))
                form(urls)
            self.assertEqual((ticket_count(urls[0]), take_all()), (1, [[f"form {number}", "uploaded"]]))
        self.assertEqual(seen, [1] * len(forms))

    def test_no_code_of_the_application_runs_before_the_commit(self):
        seen = []

        class Traced(DjangoTask):
            def apply_async(self, *args, **options):
                seen.append("class")
                return super().apply_async(*args, **options)

        class Money:
            def __json__(self):
                seen.append("argument")
                return "money"

        def receive(**_signal):
            seen.append("signal")

        traced = app.task(base=Traced, name="traced", shared=False)(calls.record)
        signals.before_task_publish.connect(receive)
        self.addCleanup(signals.before_task_publish.disconnect, receive)
        with transaction.atomic():
            transaction.on_commit(lambda: seen.append("commit"))
            record.delay_on_commit("signal")
            traced.delay_on_commit("class")
            record.delay_on_commit(Money())
        self.assertEqual(seen, ["commit", "signal", "class", "signal", "signal", "argument"])
        self.assertEqual(take_all(), ["signal", "class", "money"])

    def test_a_mock_of_on_commit_sees_delay_on_commit(self):
        with mock.patch("django.db.transaction.on_commit") as on_commit, transaction.atomic():
            record.delay_on_commit("mocked")
        self.assertEqual((on_commit.call_count, take_all()), (1, []))

    def test_the_call_is_made_at_the_commit_as_by_celery(self):
        ids = []
        with publish_now(), transaction.atomic():
            record.delay_on_commit(ids)
            ids.append(7)
            self.assertEqual(take_all(), [])
        with self.assertRaises(EncodeError), transaction.atomic():
            record.delay_on_commit(object())
            write("unserializable")
        self.assertEqual((take_all(), notes("unserializable")), ([[7]], ["unserializable"]))

    def test_an_eager_task_still_runs_after_the_commit(self):
        self.addCleanup(app.conf.update, CELERY_TASK_ALWAYS_EAGER=False)
        app.conf.update(CELERY_TASK_ALWAYS_EAGER=True)
        with transaction.atomic():
            transaction.on_commit(lambda: calls.record("before the eager task"))
            record.delay_on_commit("eager")
        self.assertEqual(calls.PATH.read_text().splitlines()[-2:], ["before the eager task", "eager"])

    def test_each_place_that_publishes_from_a_hook_without_a_ticket_is_logged_once(self):
        def in_a_lambda():
            record.delay("hook" if calls else "")

        with self.assertLogs("quorate.tickets") as logs:
            for _ in range(2):
                with transaction.atomic():
                    transaction.on_commit(in_a_lambda)
                    transaction.on_commit(group(record.si("hook")).delay)
                    record.delay_on_commit("hook")
                    transaction.on_commit(lambda: record.delay("hook"))
                transaction.on_commit(lambda: record.delay("hook"))  # it runs at once
        first, second = logs.output
        line = in_a_lambda.__code__.co_firstlineno
        self.assertIn(f"producer_cases.py:{line + 1}: the task shop.record is published from an on_commit", first)
        self.assertIn("record.delay_on_commit(…)", first)
        self.assertIn(f"producer_cases.py:{line + 5} (where its transaction ends)", second)
        self.assertEqual(take_all(), ["hook"] * 10)


class Order(unittest.TestCase):
    def test_a_task_follows_those_that_another_producer_has_committed_and_not_offered(self):
        for count in (3, 450):
            with mock.patch.object(tickets.Outbox, "on_commit", tickets.Outbox.forget), transaction.atomic():
                for number in range(count):
                    record.delay(number)
            record.delay(count)
            self.assertEqual(take_all(), list(range(count + 1)))


class Costs(unittest.TestCase):
    def publish(self, *statements):
        with transaction.atomic():
            for statement in statements:
                sql(statement)
            record.apply_async(["counted"], queue="unserved")

    def test_a_stream_of_tasks_reads_neither_the_settings_nor_the_grants(self):
        connection.close()
        for _ in range(2):
            self.publish()
        with (
            mock.patch.object(locations, "_locate_service", wraps=locations._locate_service) as locate,
            mock.patch.object(tickets, "probe_session", wraps=tickets.probe_session) as probe,
        ):
            for _ in range(20):
                self.publish("SELECT 1")
            self.assertEqual(locate.call_count, 0)
            self.assertLessEqual(probe.call_count, 1)

    def test_a_change_of_the_session_is_still_noticed(self):
        for change in ("SET LOCAL ROLE pg_monitor", "SELECT set_config('role', 'pg_monitor', true)"):
            connection.close()
            for _ in range(2):
                self.publish()
            self.assertRaisesRegex(UsageError, "GRANT", self.publish, change)
        connection.close()
        self.publish()
        self.publish("SET TRANSACTION READ ONLY")


class Surprises(unittest.TestCase):
    def test_an_alert_that_a_rollback_drops_is_logged_once_with_its_place(self):
        def charge(block):
            with block():
                try:
                    raise ConnectionError
                except ConnectionError:
                    record.delay("alert")

        with self.assertNoLogs("quorate.tickets"):
            charge(transaction.atomic)
            with rolled_back():
                record.delay("no alert")
        with self.assertLogs("quorate.tickets") as logs:
            charge(rolled_back)
            charge(rolled_back)
        [message] = logs.output
        self.assertIn(f"producer_cases.py:{charge.__code__.co_firstlineno + 5}: the task shop.record", message)
        self.assertEqual(take_all(), ["alert"])

    def test_a_loop_over_ready_inside_the_transaction_is_logged(self):
        with rolled_back():
            result = record.delay("polled")
            with self.assertNoLogs("quorate.tickets"):
                self.assertEqual(result.state, "PENDING")
            with self.assertLogs("quorate.tickets") as logs:
                self.assertFalse(any(result.ready() for _ in range(20)))
        self.assertIn("it stays PENDING", logs.output[0])


class RequiredTickets(unittest.TestCase):
    def test_a_role_without_grants_is_refused_unless_that_is_declared(self):
        strict, lenient = (Celery(broker=app.conf.broker_url, set_as_current=False) for _ in range(2))
        lenient.conf.broker_transport_options = {"require_tickets": False}
        mail, risky_mail = (one.task(name="mail", shared=False)(calls.record) for one in (strict, lenient))
        for publish in (mail.delay, mail.delay_on_commit):
            with self.assertRaisesRegex(UsageError, "GRANT.*require_tickets"), transaction.atomic():
                sql("SET LOCAL ROLE pg_monitor")
                publish("refused")
        with self.assertRaisesRegex(UsageError, "GRANT"), transaction.atomic():
            write("lost its role")
            mail.delay_on_commit("refused at the commit")
            sql("SET LOCAL ROLE pg_monitor")
        with transaction.atomic():
            mail.delay("required")
        self.assertEqual((take_all(), notes("lost its role")), (["required"], []))
        with transaction.atomic():
            risky_mail.delay_on_commit("first")
            sql("SET LOCAL ROLE pg_monitor")
            risky_mail.delay("second")
        # After the commit, one hook writes a ticket and the other puts its job directly. Either may arrive first.
        self.assertCountEqual(take_all(), ["first", "second"])


class Caller(unittest.TestCase):
    def test_a_task_is_published_while_its_connection_streams_rows(self):
        with copying() as numbers:
            for number in numbers:
                record.delay(f"alone {number}")
        for block in (rolled_back, transaction.atomic):
            with block():
                with copying() as numbers:
                    for number in numbers:
                        record.apply_async([f"block {number}"], countdown=0.001)
                for (number,) in connection.connection.cursor().stream("SELECT 3"):
                    record.delay(f"block {number}")
                record.delay("last")
        self.assertTrue(has_ticket("block 1"))
        calls.wait_until(lambda: queue().counts().ready == 6)
        self.assertEqual(sorted(take_all()), ["alone 1", "alone 2", "block 1", "block 2", "block 3", "last"])

    def test_a_soft_time_limit_arrives_and_leaves_the_connection_usable(self):
        def raise_limit(*_):
            raise SoftTimeLimitExceeded

        [source] = tickets.registry.sources
        record.apply_async(["first"], queue="unserved")
        with mock.patch.object(source._relay, "wake", raise_limit), self.assertRaises(SoftTimeLimitExceeded):
            record.apply_async(["in wake"], queue="unserved")
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, raise_limit))
        with psycopg.connect(**connection.get_connection_params()) as other:
            other.execute("LOCK quorate_tickets IN SHARE MODE")
            signal.setitimer(signal.ITIMER_REAL, 0.3)
            threading.Timer(0.6, other.rollback).start()
            self.assertRaises(SoftTimeLimitExceeded, record.apply_async, ["in a statement"], queue="unserved")
        self.assertEqual(sql("SELECT 1"), [(1,)])

    def test_a_process_without_an_idle_connection_publishes_on_that_of_its_offers(self):
        record.delay("first")
        thread = threading.Thread(target=record.delay, args=["in a thread"])
        thread.start()
        thread.join()
        self.assertTrue(has_ticket("in a thread"))
        self.assertEqual(take_all(), ["first", "in a thread"])
        count = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
        calls.wait_until(lambda: sql(f"{count} AND backend_type = 'client backend'") == [(1,)])

    def test_a_countdown_begins_at_the_call_however_late_its_ticket_is_inserted(self):
        with transaction.atomic():
            record.apply_async(["countdown"], countdown=0.3)
            time.sleep(0.3)
        self.assertEqual(take_all(), ["countdown"])
