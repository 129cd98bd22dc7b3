"""The options of one task, its context, and what code can do with its result."""

import contextlib
import contextvars
import threading
import unittest
from datetime import timedelta
from unittest import mock

from cases import (
    calls,
    db,
    finished,
    notes,
    setUpModule,  # noqa: F401  (it starts the workers)
    swept,
    tasks,
    unoffered,
    until,
    worker_fails_once_after_commit,
)
from django.db import transaction
from django.utils import timezone
from shop import note, plain, sql, task, write

from quorate import UsageError
from quorate.django import exactly_once
from quorate.django.tasks import Retry, report_progress, task_options, with_options
from quorate.django.tasks.framework import TaskResultDoesNotExist, task_backends
from quorate.django.tasks.records import progress_key
from quorate.django.tickets import tasks as task_tickets
from quorate.services import tickets

BACKEND = task_backends["default"]
QUICK = (0.01, 0.01)
tenant = contextvars.ContextVar("tenant", default="")
may_end = threading.Event()


def capture():
    return {"tenant": tenant.get()} if tenant.get() else {}


@contextlib.contextmanager
def restore(context):
    token = tenant.set(context.get("tenant", ""))
    try:
        yield
    finally:
        tenant.reset(token)


def later(chosen):
    return chosen.using(run_after=timezone.now() + timedelta(hours=1))


@task(takes_context=True)
@task_options(attempts=4, backoff=QUICK, retry_on=ConnectionError)
@exactly_once
def flaky(context, failure_count, _padding=""):
    note(f"attempt {context.attempt}")
    calls.append(context.attempt)
    if failure_count is None:
        raise KeyError("not\nretried")
    if len(calls) <= failure_count:
        raise ConnectionError(f"failure {len(calls)}")
    return tenant.get()


@task
def fail():
    calls.append(1)
    raise KeyError


@task
@task_options(attempts=2, retry_on=())
def come_back():
    raise Retry("1h")


@task
@task_options(timeout=0.05)
def outlast():
    until(lambda: "may end" in calls)


@task
@task_options(key=lambda order, _text: f"order {order}")
def confirm(_order, text):
    note(text)


@task
@task_options(key=lambda order, _card: str(order))
@exactly_once
def charge(_order, card):
    note(card)
    if card == "declined":
        raise ValueError(card)


@task
@task_options(key=lambda order, _card: str(order))
@exactly_once
def charge_if_open(_order, card):
    if "open" not in calls:
        raise ValueError("closed")
    note(card)


@task
@exactly_once
def count_up():
    note("counted")
    calls.append(tickets.current_duty())
    for done in range(1_001):
        report_progress({"done": done})
    may_end.wait(60)
    report_progress({"done": "all"})


@task
def pass_on():
    return flaky.enqueue(0).id


class Options(unittest.TestCase):
    def setUp(self):
        sql("DELETE FROM notes; DELETE FROM quorate_tickets")
        calls.clear()
        may_end.clear()
        self.addCleanup(may_end.set)

    def test_a_task_has_more_attempts_than_its_backend_and_keeps_its_ticket(self):
        for padding in ("", "x" * 2_000_000):
            self.setUp()
            result = finished(flaky.enqueue(3, padding))
            assert (result.status, result.attempts, calls) == ("SUCCESSFUL", 4, [1, 2, 3, 4])
            assert [error.message for error in result.errors] == ["failure 1", "failure 2", "failure 3"]
            assert notes() == ["attempt 4"]
            until(lambda: not swept())

    def test_a_retry_by_a_person_gives_all_attempts_again(self):
        result = finished(flaky.enqueue(7))
        assert (result.status, len(calls)) == ("FAILED", 4)
        assert tasks.retry(tasks.id_of(result.id))
        until(notes)
        assert (finished(result).status, len(calls)) == ("SUCCESSFUL", 8)

    def test_only_some_exceptions_are_retried(self):
        [error] = finished(flaky.enqueue(None)).errors
        assert (error.exception_class, error.message) == (KeyError, repr("not\nretried"))

    def test_a_task_has_the_options_of_its_own_backend(self):
        assert finished(fail.using(backend="patient").enqueue()).attempts == 3
        assert finished(fail.enqueue()).attempts == 1
        assert len(calls) == 4

    def test_a_task_chooses_its_delay(self):
        result = come_back.enqueue()
        job = until(lambda: (job := tasks.job(tasks.id_of(result.id))) and job.state == "delayed" and job)
        assert timedelta(minutes=55) < job.due_at - timezone.now() <= timedelta(minutes=61)
        assert BACKEND.get_result(result.id).status == "READY"
        tasks.run_now(job.id)
        assert (finished(result).status, result.attempts) == ("FAILED", 2)

    def test_a_task_has_its_own_time_limit(self):
        with self.assertLogs("quorate.queues") as logs:
            result = outlast.enqueue()
            until(lambda: any("exceeded its timeout" in line for line in logs.output))
        calls.append("may end")
        assert "timeout of 0.05 s" in finished(result).errors[0].message

    def test_calls_with_one_key_share_one_task(self):
        with contextlib.suppress(KeyError), transaction.atomic():
            confirm.enqueue(1, "rolled back")
            raise KeyError
        with unoffered(), transaction.atomic():
            results = [confirm.enqueue(1, "first"), confirm.enqueue(1, "same transaction")]
        assert BACKEND.get_result(results[0].id).status == "READY"
        finished(results[0])
        results.append(confirm.enqueue(1, "after its end"))
        others = [confirm.enqueue(2, "second"), with_options(confirm, key="own").using(priority=1).enqueue(1, "own")]
        until(lambda: set(swept()) <= {"ended"})
        assert [len({result.id for result in group}) for group in (results, results + others)] == [1, 3]
        assert sorted(notes()) == ["first", "own", "second"]

    def test_a_key_belongs_to_one_schema_of_one_database(self):
        sql("CREATE SCHEMA ann; CREATE SCHEMA bob")
        results = [confirm.enqueue(3, "public"), with_options(confirm, database="other").enqueue(3, "other")]
        for schema in ("ann", "bob", "ann"):
            with transaction.atomic():
                sql(f"SET LOCAL search_path = {schema}, public")
                results.append(confirm.enqueue(3, schema))
        assert [BACKEND.get_result(finished(result).id).args[1] for result in results] == [
            "public",
            "other",
            "ann",
            "bob",
            "ann",
        ]
        assert sorted(notes()) == ["ann", "bob", "other", "public"]

    def test_a_failure_frees_the_key_and_the_next_call_replaces_the_dead_letter(self):
        def without_ticket(order, card):
            with mock.patch("quorate.django.tickets.publications.outbox_for", return_value=None):
                return charge.enqueue(order, card)

        for order, enqueue in enumerate([charge.enqueue, without_ticket]):
            self.setUp()
            failed = finished(enqueue(order, "declined"))
            dead_letter = tasks.id_of(failed.id)
            assert failed.status == "FAILED"
            result = finished(enqueue(order, "new card"))
            assert (result.id, result.status, result.errors) == (failed.id, "SUCCESSFUL", [])
            assert not tasks.retry(dead_letter)
            assert BACKEND.get_result(enqueue(order, "third card").id).args[1] == "new card"
            assert notes() == ["new card"]

    def fail_long_ago(self, order):
        """Return the id of a dead letter whose key and result have expired."""
        failed = finished(charge_if_open.enqueue(order, "old card"))
        dead_letter = tasks.id_of(failed.id)
        until(lambda: swept() == ["failed"])
        db.execute("DEL", tasks._inner._key_of_id(failed.id), progress_key(tasks._inner, failed.id))
        calls.append("open")
        return dead_letter

    def test_a_dead_letter_cannot_be_retried_after_its_expired_key_was_used_again(self):
        dead_letter = self.fail_long_ago(6)
        assert finished(charge_if_open.enqueue(6, "new card")).status == "SUCCESSFUL"
        assert (tasks.retry(dead_letter), notes()) == (False, ["new card"])

    def test_a_dead_letter_that_is_retried_takes_its_expired_key_again(self):
        assert tasks.retry(self.fail_long_ago(7))
        until(notes)
        charge_if_open.enqueue(7, "new card")
        until(lambda: not {"new", "offered"} & set(swept()))
        assert notes() == ["old card"]

    def test_a_result_is_ready_again_as_soon_as_its_key_is_used_again(self):
        finished(charge.enqueue(4, "declined"))
        with unoffered():
            result = charge.enqueue(4, "new card")
        assert BACKEND.get_result(result.id).status == "READY"
        assert finished(result).status == "SUCCESSFUL"

    def test_a_failure_after_the_commit_keeps_the_key(self):
        with worker_fails_once_after_commit():
            first = finished(charge.enqueue(5, "first"))
        assert first.status == "FAILED"
        charge.enqueue(5, "again")
        until(lambda: "new" not in swept())
        assert (BACKEND.get_result(first.id).args[1], notes()) == ("first", ["first"])

    def test_the_context_travels_through_retries_and_further_tasks(self):
        with restore({"tenant": "bakery"}):
            assert finished(flaky.enqueue(1)).return_value == "bakery"
            first = pass_on.enqueue()
        assert finished(flaky.get_result(finished(first).return_value)).return_value == "bakery"
        assert finished(flaky.enqueue(0)).return_value == ""

    def test_a_context_that_is_not_json_is_refused(self):
        with restore({"tenant": object()}):
            self.assertRaisesRegex(UsageError, "plain JSON", plain.enqueue, "never")

    def test_a_task_is_cancelled_wherever_it_waits(self):
        with transaction.atomic():
            uncommitted = write.enqueue("uncommitted")
            sql("SELECT 1")
            assert BACKEND.cancel(uncommitted.id)
        self.assertRaises(TaskResultDoesNotExist, uncommitted.refresh)
        with unoffered():
            waiting = [later(write).enqueue("unoffered")]
        waiting.append(later(write).enqueue("delayed"))
        assert [BACKEND.cancel(result.id) for result in waiting * 2] == [True, True, False, False]
        assert {finished(result).errors[0].message for result in waiting} == {"the task was cancelled"}
        assert not any(map(BACKEND.cancel, [finished(write.enqueue("done")).id, "x" * 22 + "-default", "nonsense"]))
        until(lambda: swept() == ["ended", "ended"])
        assert notes() == ["done"]

    def test_a_running_task_is_cancelled_only_on_request_and_writes_nothing(self):
        result = count_up.enqueue()
        until(lambda: result.refresh() or result.progress)
        assert not BACKEND.cancel(result.id)
        job_id = tasks.id_of(result.id)
        assert BACKEND.cancel(result.id, running=True)
        until(calls[0].is_over)
        may_end.set()
        until(lambda: tasks.job(job_id) is None)
        assert (finished(result).status, notes()) == ("FAILED", [])

    def test_progress_shows_before_the_commit_and_stays(self):
        result = count_up.enqueue()
        until(lambda: result.refresh() or result.progress == {"done": 1_000})
        assert (result.status, notes()) == ("RUNNING", [])
        may_end.set()
        assert finished(result).progress == {"done": "all"}

    def test_many_results_need_one_look_at_the_tickets(self):
        done = finished(plain.enqueue("done"))
        with unoffered(), transaction.atomic():
            waiting = [later(plain).enqueue(str(number)).id for number in range(250)]
            sql("UPDATE quorate_tickets SET due_at = now() + interval '1 hour'")
        with mock.patch.object(task_tickets, "run_on", wraps=task_tickets.run_on) as run:
            found = BACKEND.get_results([*waiting, "nonsense", done.id, done.id[:4] + "x" * 18 + "-default"])
        assert list(found) == [*waiting, done.id]
        assert [result.status for result in found.values()] == ["READY"] * 250 + ["SUCCESSFUL"]
        assert run.call_count == 1

    def test_wrong_options_name_their_cause(self):
        for options, text in [
            ({"attempts": 0}, "attempts"),
            ({"backoff": 5}, "first and the longest"),
            ({"retry_on": [KeyError]}, "class of exceptions"),
            ({"timeout": "soon"}, "timeout"),
            ({"key": "fixed"}, "with_options"),
            ({"databases": "default"}, "list of aliases"),
            ({"retries": 3}, "got 'retries'"),
        ]:
            self.assertRaisesRegex(UsageError, text, task_options, **options)
        self.assertRaisesRegex(UsageError, "below @task", task_options(attempts=2), plain)
        self.assertRaisesRegex(UsageError, "not empty", with_options, plain, key=7)
        self.assertRaisesRegex(UsageError, "must be one of", with_options(plain, database="none").enqueue, "never")
