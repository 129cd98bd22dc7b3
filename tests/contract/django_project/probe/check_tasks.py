import asyncio
import contextlib
import logging
import threading
import time
from datetime import timedelta

from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, connection, transaction
from django.test import TransactionTestCase
from django.utils import timezone

from probe import tasks
from probe.models import Row
from probe.threads import in_threads
from quorate.django.tasks import QuorateBackend
from quorate.django.tasks.framework import InvalidTask, TaskResultDoesNotExist, base, signals
from quorate.django.tasks.records import Call
from quorate.django.tasks.runner import create_app
from quorate.kernel.errors import TooLarge


def queue_of(name="default"):
    return connection.location.client.queue(connection.location.queue_name(name))


def queued():
    return [job.payload["args"][0] for job in queue_of().jobs("ready").jobs]


@contextlib.contextmanager
def working(alias="default", queue="default"):
    stop = threading.Event()

    async def work():
        async with create_app(alias, [queue]).work():
            await asyncio.to_thread(stop.wait)

    (thread := threading.Thread(target=asyncio.run, args=[work()])).start()
    logging.disable()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        logging.disable(logging.NOTSET)


def finished(result):
    deadline = time.monotonic() + 120
    while result.refresh() or not result.is_finished:
        assert time.monotonic() < deadline, result
        time.sleep(0.01)
    return result


class Enqueue(TransactionTestCase):
    databases = "__all__"

    def tearDown(self):
        queue_of().delete()

    def test_a_task_commits_with_the_rows_and_a_savepoint_takes_it_back(self):
        with transaction.atomic():
            kept = tasks.echo.enqueue("before")
            with contextlib.suppress(ZeroDivisionError), transaction.atomic():
                with transaction.atomic():
                    undone = tasks.echo.enqueue("undone")
                _ = 1 / 0
            Row.objects.create()
            tasks.echo.enqueue("after")
            assert queued() == []
            assert tasks.echo.get_result(kept.id).status == "READY"
            self.assertRaises(TaskResultDoesNotExist, undone.refresh)
            assert connection.run_on_commit == []
        assert queued() == ["before", "after"]
        assert in_threads(lambda: tasks.echo.get_result(kept.id)) == [kept]

    def test_a_commit_that_fails_puts_no_task(self):
        with self.assertRaises(IntegrityError), transaction.atomic(), connection.cursor() as cursor:
            result = tasks.echo.enqueue("lost")
            cursor.execute("CREATE TABLE child (parent REFERENCES probe_row (id) DEFERRABLE INITIALLY DEFERRED)")
            cursor.execute("INSERT INTO child VALUES (-1)")
        with transaction.atomic():
            self.assertRaises(TaskResultDoesNotExist, result.refresh)
        assert queued() == []

    def test_without_autocommit_a_task_waits_for_the_commit(self):
        transaction.set_autocommit(False)
        try:
            tasks.echo.enqueue("undone")
            transaction.rollback()
            tasks.echo.enqueue("kept")
            transaction.commit()
        finally:
            transaction.set_autocommit(True)
        assert queued() == ["kept"]

    def test_in_a_block_of_another_system_a_task_is_put_after_the_commit(self):
        with transaction.atomic("foreign"):
            tasks.echo.enqueue("kept")
            with transaction.atomic("foreign"):
                tasks.echo.enqueue("undone")
                transaction.set_rollback(True, "foreign")
            assert queued() == []
        assert queued() == ["kept"]

    def test_bad_input_is_refused_before_anything_is_put(self):
        self.assertRaises(TypeError, tasks.echo.enqueue, object())
        self.assertRaises(TooLarge, tasks.echo.enqueue, "x" * (64 << 20))
        self.assertRaisesMessage(InvalidTask, "use @task as a decorator", base.task(tasks.plain).enqueue)
        for result_id in ("", "1", None, "x" * 22 + "-default", "x" * 22 + "-}", "\ud800" * 22 + "-default"):
            self.assertRaises(TaskResultDoesNotExist, tasks.echo.get_result, result_id)
        for options in ({"ATEMPTS": 1}, {"ATTEMPTS": 0}, {"KEEP_RESULTS": "soon"}):
            self.assertRaises(ImproperlyConfigured, QuorateBackend, "wrong", {"OPTIONS": options})
        assert queued() == []


class Workers(TransactionTestCase):
    def tearDown(self):
        queue_of().delete()

    def test_results_priorities_and_delays(self):
        later = tasks.add_row.using(run_after=timezone.now() + timedelta(hours=1), priority=100).enqueue(0)
        low, high = (tasks.add_row.using(priority=value).enqueue(value) for value in (-100, 5))
        count = asyncio.run(tasks.count_rows.using(priority=-100).aenqueue())
        echo = tasks.echo.enqueue((1, None), table={"most": float("inf")})
        with working():
            assert finished(count).return_value == 2
        assert finished(echo).return_value == [[[1, None]], {"table": {"most": float("inf")}}]
        assert finished(high).return_value < finished(low).return_value
        assert high.enqueued_at <= high.started_at == high.last_attempted_at <= high.finished_at
        found = tasks.add_row.get_result(later.id)
        assert (found.status, found.task, found.attempts, high.attempts) == ("READY", later.task, 0, 1)

    def test_a_failure_has_its_traceback_and_is_a_dead_letter(self):
        events = []

        def note(signal, task_result, **_):
            events.append((signal, task_result.status))

        order = [signals.task_enqueued, signals.task_started, signals.task_finished]
        for signal in order:
            signal.connect(note)
            self.addCleanup(signal.disconnect, note)
        result = tasks.divide.enqueue(0)
        with working():
            (error,) = finished(result).errors
        # Only now, because the last signal follows the stored failure.
        assert events == list(zip(order, ["READY", "RUNNING", "FAILED"], strict=True))
        with working():
            assert finished(tasks.return_object.enqueue()).errors[0].exception_class is TypeError
        assert (result.status, error.exception_class) == ("FAILED", ZeroDivisionError)
        assert "return 1 / by" in error.traceback
        assert queue_of().retry(next(queue_of().failed()).id)
        result.refresh()
        assert (result.status, result.finished_at) == ("READY", None)

    def test_attempts(self):
        with working("patient", "patient"):
            third, never = (finished(tasks.succeed_at.enqueue(attempt)) for attempt in (3, 4))
        assert (third.return_value, [error.exception_class for error in third.errors]) == (3, [SystemExit] * 2)
        assert (never.status, never.attempts, len(never.errors)) == ("FAILED", 3, 3)

    def test_a_task_that_has_succeeded_is_not_repeated_by_another_delivery(self):
        result = tasks.add_row.enqueue(1)
        (job,) = queue_of().jobs("ready").jobs
        with working():
            finished(result)
            queue_of().put(job.payload)
            finished(tasks.echo.enqueue())
        assert Row.objects.count() == 1

    def test_a_payload_cannot_name_a_function_that_is_not_a_task(self):
        fields = {"args": [], "kwargs": {}, "priority": 0, "run_after": None, "enqueued_at": 0}
        queue_of().put(Call(id="x", path="probe.tasks.plain", queue_name="default", **fields))
        with working():
            finished(tasks.echo.enqueue())
        assert "probe.tasks.plain is not a task" in next(queue_of().failed()).error
