import contextlib
import dataclasses
import functools
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from unittest import mock

from django.db import IntegrityError, close_old_connections, connection, connections, transaction
from django.db.models import F
from django.test import TransactionTestCase
from django.utils import timezone

from probe import tasks
from probe.check_tasks import finished, queue_of, working
from probe.models import Post, Row
from probe.threads import in_threads
from quorate.django import client
from quorate.django.tasks.framework import base, signals, task_backends
from quorate.django.tasks.runner import create_app
from quorate.kernel.errors import Refused, TooLarge, UsageError
from quorate.services.workflows import signal, step, workflow

SEEN, LOCK = queue.Queue(), threading.Lock()


def values():
    return sorted(Row.objects.values_list("value", flat=True))


def options(**given):
    """The thread of a worker makes its own backend."""
    return mock.patch.dict(task_backends.settings["default"]["OPTIONS"], given)


def noting_failures(function):
    @functools.wraps(function)
    def call(*args):
        try:
            return function(*args), *in_threads(values)
        except ZeroDivisionError:
            Row.objects.create(value=-1)
            raise

    return call


@base.task(takes_context=True)
@noting_failures
@transaction.atomic(durable=True)
def pay(context, code):
    Row.objects.create(value=1)
    with contextlib.suppress(KeyError), transaction.atomic():
        Row.objects.create(value=2)
        transaction.on_commit(lambda: SEEN.put("undone"))
        raise KeyError
    transaction.on_commit(lambda: SEEN.put((values(), pay.get_result(context.task_result.id).status)))
    return eval(code, {**globals(), "Post": Post, "time": time, "result_id": context.task_result.id})


@base.task
@transaction.atomic
def fill(count):
    connection.cursor().execute("SELECT pg_advisory_xact_lock(1)")
    Row.objects.bulk_create(Row() for _ in range(abs(count)))
    assert count >= 0
    connection.connection.use_count = getattr(connection.connection, "use_count", 0) + 1
    return connection.connection.use_count, Row.objects.count()


def auditing(function):
    @functools.wraps(function)
    def call(divisor):
        row = function(1)
        close_old_connections()
        function(2)
        Row.objects.create(value=3)
        tasks.add_row.using(run_after=timezone.now() + timedelta(days=1)).enqueue(4)
        transaction.on_commit(lambda: SEEN.put(values()))
        with contextlib.suppress(IntegrityError):
            Row.objects.create(id=row.id)
        connections.close_all()
        return 1 / divisor

    return call


@base.task
@auditing
@transaction.atomic(durable=True)
def audited(value):
    return Row.objects.create(value=value)


def alone(function):
    @functools.wraps(function)
    def call(*args):
        try:
            with LOCK:
                return function(*args)
        except IntegrityError:
            return "caught"
        finally:
            time.sleep(0.3)  # the next one gets the lock before this one commits

    return call


@base.task
@alone
@transaction.atomic
def count_on(parent_id):
    row = Row.objects.create(value=Row.objects.count())
    Post.objects.create(row_id=parent_id or row.id)


@base.task
@transaction.atomic
async def unprotected():
    await Row.objects.acreate()


@base.task
def use_blocks():
    transaction.atomic(Row.objects.create)(value=1)
    return in_threads(values)


@base.task
@transaction.atomic(using="mirror")
def double():
    row = Row.objects.using("mirror").get()
    in_threads(lambda: Row.objects.filter(value=1).update(value=F("value") + 1))
    row.value *= 2
    row.save()


@dataclasses.dataclass
class Line:
    price: Decimal
    at: datetime


@base.task
def first(line: Line, *more: bytes, **words: set[int]) -> tuple[Line, bytes, set[int]]:
    return Line(line.price * 2, line.at), more[1] + b"!", words["ids"] | {0}


@step(delays=[0], attempts=1)
@transaction.atomic
def book(value: int) -> int:
    Row.objects.create(value=value)
    transaction.on_commit(lambda: SEEN.put(values()))
    return value or object()


@workflow
async def order() -> int:
    with contextlib.suppress(Exception):
        await book(0)
    return await book(await signal("paid", int))


class Atomic(TransactionTestCase):
    databases = "__all__"

    def tearDown(self):
        queue_of().delete()
        assert SEEN.empty(), SEEN.get()

    def test_rows_tasks_and_the_result_commit_together_and_on_commit_follows(self):
        with working():
            following, seen_by_others = finished(pay.enqueue("tasks.echo.enqueue(7).id")).return_value
            assert finished(tasks.echo.get_result(following)).return_value == [[7], {}]
        assert (seen_by_others, SEEN.get_nowait()) == ([], ([1], "SUCCESSFUL"))

    def test_a_task_that_fails_or_rolls_back_leaves_no_rows(self):
        errors = {"1 / 0": "ZeroDivision", "object()": "TypeError"}
        with working():
            for code, error in errors.items():
                assert error.lower() in finished(pay.enqueue(code)).errors[0].traceback.lower()
            (error,) = finished(pay.enqueue("Post.objects.create(row_id=-1).id")).errors
            assert (error.exception_class, "foreign key" in error.traceback.lower()) == (IntegrityError, True)
            for code in ("transaction.set_rollback(True)", "connection.close()"):
                assert finished(pay.enqueue(code)).status == "SUCCESSFUL"
        with options(TIMEOUT=1), working():
            assert finished(pay.enqueue("time.sleep(1.3)")).errors[0].exception_class is TimeoutError
        assert values() == [-1]

    def test_a_task_that_has_just_begun_has_its_start(self):
        with working():
            own = finished(pay.enqueue("pay.get_result(result_id).attempts"))
        assert (own.return_value[0], own.attempts, SEEN.get_nowait()) == (1, 1, ([1], "SUCCESSFUL"))

    def test_a_persistent_connection_serves_the_next_task_after_each_commit(self):
        one_thread = mock.patch("quorate.services.running._threads", return_value=ThreadPoolExecutor(1))
        with mock.patch.dict(connections.settings["default"], CONN_MAX_AGE=None), one_thread, working():
            results = []
            for count in (1, 0, 600, 1, -1, 1):
                Row.objects.create()
                results.append(finished(fill.enqueue(count)))
        assert results.pop(4).status == "FAILED"
        assert [one.return_value for one in results] == [[1, 2], [2, 3], [3, 604], [4, 606], [1, 609]]

    def test_an_outer_decorator_may_catch_errors_and_close_connections(self):
        with working():
            assert [finished(audited.enqueue(divisor)).status for divisor in (0, 1)] == ["FAILED", "SUCCESSFUL"]
        assert (SEEN.get_nowait(), queue_of().counts().delayed) == ([1, 2, 3], 1)

    def test_a_task_that_closes_its_connection_does_not_harm_the_next_one(self):
        one_thread = mock.patch("quorate.services.running._threads", return_value=ThreadPoolExecutor(1))
        with mock.patch.dict(connections.settings["default"], CONN_MAX_AGE=None), one_thread, working():
            for task, given in [(tasks.add_row, 5), (pay, "connection.close()"), (tasks.add_row, 6)]:
                finished(task.enqueue(given))
        assert values() == [5, 6]

    def test_the_lock_of_an_outer_decorator_protects_rows_and_it_catches_deferred_errors(self):
        results = [count_on.enqueue(parent_id) for parent_id in (0, 0, -1, 0)]
        with options(CONCURRENCY=4), working():
            assert [finished(one).return_value for one in results] == [None, None, "caught", None]
        assert values() == [0, 1, 2]

    def test_a_receiver_of_task_finished_finds_the_failure_stored(self):
        def look(task_result, **_):
            SEEN.put(fill.get_result(task_result.id).status)

        signals.task_finished.connect(look)
        self.addCleanup(signals.task_finished.disconnect, look)
        fill.enqueue(-1)
        with working():
            assert SEEN.get(timeout=60) == "FAILED"

    def test_an_async_def_is_refused(self):
        with working():
            assert finished(unprotected.enqueue()).errors[0].exception_class is UsageError

    def test_other_blocks_commit_at_their_end(self):
        with working():
            assert finished(use_blocks.enqueue()).return_value == [[1]]

    def test_a_serialization_failure_uses_no_attempt(self):
        Row.objects.create(value=1)
        with mock.patch.dict(connections.settings["mirror"]["OPTIONS"], isolation_level="repeatable read"), working():
            result = finished(double.enqueue())
        assert (result.status, result.attempts, result.errors, values()) == ("SUCCESSFUL", 1, [], [4])

    def test_tasks_take_the_values_and_sizes_of_jobs(self):
        now, text = datetime(2026, 1, 2, tzinfo=UTC), "x" * (3 << 20)
        typed = first.enqueue(Line(Decimal("0.10"), now), b"a", b"\xff", ids={1})
        large = transaction.atomic(tasks.echo.enqueue)(text)
        with working():
            assert finished(typed).return_value == (Line(Decimal("0.20"), now), b"\xff!", {0, 1})
        with working():
            assert finished(large).return_value == [[text], {}]
        self.assertRaises(TypeError, tasks.echo.enqueue, now)

    def test_put_many_reads_only_the_first_rows_of_a_queryset(self):
        Row.objects.bulk_create(Row() for _ in range(1_002))
        with self.assertNumQueries(1) as queries:
            self.assertRaises(TooLarge, queue_of().put_many, Row.objects.values("id"))
        assert "LIMIT 1001" in queries[0]["sql"]

    def test_put_many_refuses_a_single_string(self):
        for call, given in [(queue_of().put_many, "abc"), (client().stream("s").append_many, b"abc")]:
            self.assertRaisesMessage(UsageError, "put it into a list", call, given)

    def test_a_plain_task_ends_with_its_outcome_and_reads_no_progress_at_first(self):
        result = tasks.add_row.enqueue(1)
        with (
            mock.patch("quorate.django.tasks.runner.read_progress", side_effect=AssertionError),
            mock.patch("quorate.django.tasks.runner._Attempt._announce", lambda _: SEEN.put(queue_of().counts().done)),
            working(),
        ):
            assert (finished(result).status, SEEN.get(timeout=60)) == ("SUCCESSFUL", 1)

    def test_a_schedule_enqueues_its_task(self):
        entry, name = {"task": "probe.tasks.add_row", "every": "1s", "args": [7]}, "rows"
        self.addCleanup(client().queue("schedule." + connection.location.queue_name(name, prefix="schedule.")).delete)
        with options(SCHEDULES={name: entry}), working():
            deadline = time.monotonic() + 120
            while not values() and time.monotonic() < deadline:
                time.sleep(0.1)
        assert set(values()) == {7}
        for wrong in ({"task": "probe.tasks.plain"}, {"every": "often"}, {"args": []}, {"arg": 1}, {"timezone": "?"}):
            with mock.patch.dict(task_backends["default"].options, SCHEDULES={name: entry | wrong}):
                self.assertRaisesMessage(UsageError, "the schedule 'rows'", create_app, "default")

    def test_a_run_starts_and_gets_a_signal_with_a_block_and_its_steps_commit_once(self):
        if connection.location._group_count > 1:
            self.skipTest("a workflow is in a group of its own")
        self.addCleanup(client().queue("workflow.order").delete)
        with transaction.atomic():
            run = client().start_in(connection, order)
            with transaction.atomic():
                run.signal_in(connection, "paid", 1)
                transaction.set_rollback(True)
            run.signal_in(connection, "paid", 2)
            self.assertRaises(Refused, run.status)
        with options(WORKFLOWS=["probe.check_atomic.order"]), working():
            assert (run.result(timeout=120), SEEN.get_nowait()) == (2, [2])
