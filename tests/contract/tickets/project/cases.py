"""Checks with workers in this process. They run without Django's test runner, so all is as in production."""

import contextlib
import functools
import os
import threading
import time
import unittest
from datetime import timedelta
from unittest import mock

import django
from django.db import DataError, close_old_connections, connection, connections, transaction
from django.utils import timezone
from shop import note, plain, sql, task, write

import quorate.django
from quorate.django import exactly_once
from quorate.django.tasks.framework import TaskResultDoesNotExist
from quorate.django.tasks.runner import create_app
from quorate.django.tickets import outbox
from quorate.services import Drop, Paused, step, tickets, workflow, workflows

django.setup()
db = quorate.django.client()
tasks = db.queue("app:default")
calls = []


def setUpModule():
    work = create_app("default").work(grace=0)
    db._loop.run(work.__aenter__())
    unittest.addModuleCleanup(lambda: db._loop.run(work.__aexit__(None, None, None)))


def until(is_so):
    deadline = time.monotonic() + 60
    while not (found := is_so()):
        assert time.monotonic() < deadline, "the condition was not met"
        time.sleep(0.02)
    return found


def notes(using="default"):
    return sql("SELECT text FROM notes ORDER BY id", using=using)


def swept():
    """Check all tickets without waiting until they are due, and return their states."""
    tickets.source_named("default").wake(sql("SELECT id FROM quorate_tickets"))
    return sql("SELECT state FROM quorate_tickets ORDER BY number")


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def unoffered():
    """Act like a producer that dies after its commit."""
    return mock.patch.object(tickets.Outbox, "on_commit", tickets.Outbox.forget)


def worker_fails_once_after_commit():
    commit = tickets.Duty.call
    seen = set()

    def call(duty, handler):
        result = commit(duty, handler)
        if duty.key not in seen:
            seen.add(duty.key)
            raise ConnectionError("after the commit")
        return result

    return mock.patch.object(tickets.Duty, "call", call)


@task
@transaction.atomic
def lose_connection():
    note("once")
    calls.append(1)
    if len(calls) == 1:
        sql("SELECT pg_terminate_backend(pg_backend_pid())")


@task
def lose_connection_without_a_block():
    calls.append(1)
    if len(calls) == 1:
        sql("SELECT pg_terminate_backend(pg_backend_pid())")
    note("repeated")


@task
@transaction.atomic(durable=True)
def choose(mode):
    sql(f"SET TRANSACTION {mode}")
    transaction.on_commit(lambda: calls.append(mode))
    return sql("SHOW transaction_isolation")[0]


@task
@transaction.atomic
def change_mind():
    note("never")
    transaction.set_rollback(True)


@task
@exactly_once
def catch_an_error(remedy):
    note(remedy)
    with contextlib.suppress(DataError), transaction.atomic() if remedy == "savepoint" else contextlib.nullcontext():
        sql("SELECT 1 / 0")
    if remedy == "rollback":
        transaction.set_rollback(True)


def locked(function):
    lock = threading.Lock()

    @functools.wraps(function)
    def call():
        with lock:
            function()
        close_old_connections()
        time.sleep(0.02)

    return call


@task
@locked
@transaction.atomic
def count():
    note(str(len(notes())))


@step
@transaction.atomic
def record(text: str) -> str:
    note(text)
    return text


@workflow
async def order(name: str) -> str:
    first = await record(name)
    return first + await record(await workflows.signal("paid"))


class Cases(unittest.TestCase):
    def setUp(self):
        sql("DELETE FROM notes; DELETE FROM quorate_tickets")
        calls.clear()
        self.queue = db.queue(self._testMethodName, backoff=(0.01, 0.01), keep_results=60)

    def work(self, handler):
        self.addCleanup(self.queue.worker()(handler).stop)

    def test_a_task_follows_its_savepoints_and_its_transaction(self):
        lost = []
        with contextlib.suppress(KeyError), transaction.atomic():
            lost.append(write.enqueue("rolled back"))
            raise KeyError
        with transaction.atomic():
            kept = write.enqueue("kept")
            with contextlib.suppress(KeyError), transaction.atomic():
                lost.append(write.enqueue("block"))
                raise KeyError
            sql("SAVEPOINT raw")
            lost.append(write.enqueue("raw"))
            sql("ROLLBACK TO raw")
            kept.refresh()
            assert kept.status == "READY"
        assert finished(kept).return_value == {"wrote": "kept"}
        finished(plain.enqueue("autocommit"))
        transaction.set_autocommit(False)
        lost.append(write.enqueue("manual"))
        transaction.rollback()
        transaction.set_autocommit(True)
        for result in lost:
            self.assertRaises(TaskResultDoesNotExist, result.refresh)
        until(lambda: not swept())
        assert notes() == ["kept", "autocommit"]

    def test_fifty_tasks_need_one_statement(self):
        with mock.patch.object(outbox, "run_on", wraps=outbox.run_on) as run, transaction.atomic():
            results = [write.enqueue(str(number)) for number in range(50)]
        assert run.call_count == 1
        assert {finished(one).status for one in results} == {"SUCCESSFUL"}
        assert sorted(map(int, notes())) == list(range(50))

    def test_tasks_follow_the_history_that_survives(self):
        with transaction.atomic():
            results = [write.enqueue("atomic"), plain.enqueue("plain")]
            sql("CREATE TEMPORARY TABLE backup AS SELECT * FROM quorate_tickets")
        orphan = plain.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("orphan")
        job_id = until(lambda: tasks.id_of(orphan.id))
        list(map(finished, results))
        sql(
            "DELETE FROM notes; DELETE FROM quorate_tickets; DELETE FROM quorate_receipts; "
            "INSERT INTO quorate_tickets SELECT * FROM backup"
        )
        assert tasks.run_now(job_id)
        until(lambda: not swept() and tasks.job(job_id) is None)
        assert sorted(notes()) == ["atomic", "plain"]

    def test_a_task_from_another_database_fails(self):
        with mock.patch("quorate.services.tickets.marks.TicketLabel.encode", return_value=b"tzzzzzz" + b"a" * 22):
            assert "another database" in finished(write.enqueue("never")).errors[0].traceback
        assert notes() == []

    def test_a_hook_that_only_enqueues_has_a_ticket_before_it_runs(self):
        seen, texts = [], ["early"]
        with transaction.atomic():
            transaction.on_commit(lambda: seen.extend(sql("SELECT id FROM quorate_tickets")))
            transaction.on_commit(lambda: texts.insert(0, "late"))
            transaction.on_commit(lambda: write.enqueue(texts[0]))
        assert len(seen) == 1
        until(lambda: not swept())
        assert (notes(), sql("SELECT key FROM quorate_receipts WHERE key = %s", *seen)) == (["late"], seen)
        with self.assertRaises(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            transaction.on_commit(functools.partial(write.enqueue, "withdrawn"))
        assert sql("SELECT id FROM quorate_tickets") == []

    def test_a_hook_does_not_capture_its_context_before_the_commit(self):
        seen = []
        with (
            mock.patch.dict(write.get_backend().options, CAPTURE_CONTEXT="builtins.dict"),
            mock.patch("quorate.django.tasks.backend.capture_context", lambda _: seen.append("captured") or {}),
            transaction.atomic(),
        ):
            transaction.on_commit(lambda: seen.extend(["committed", *sql("SELECT id FROM quorate_tickets")]))
            transaction.on_commit(lambda: write.enqueue("late"))
        assert seen == ["committed", "captured"]
        until(lambda: notes() == ["late"])

    def test_a_lost_connection_uses_no_attempt(self):
        assert finished(lose_connection.enqueue()).status == "SUCCESSFUL"
        assert notes() == ["once"]

    def test_a_task_without_a_block_is_repeated_after_a_lost_connection(self):
        result = finished(lose_connection_without_a_block.enqueue())
        assert (result.status, result.attempts, len(calls), notes()) == ("SUCCESSFUL", 1, 2, ["repeated"])

    def test_a_task_controls_its_transaction(self):
        assert finished(choose.enqueue("ISOLATION LEVEL SERIALIZABLE")).return_value == "serializable"
        assert finished(choose.enqueue("READ ONLY")).status == "SUCCESSFUL"
        assert finished(change_mind.enqueue()).status == "SUCCESSFUL"
        assert (notes(), len(calls)) == ([], 2)

    def test_a_task_does_not_succeed_after_an_error_that_has_undone_its_rows(self):
        results = [finished(catch_an_error.enqueue(remedy)) for remedy in ("none", "rollback", "savepoint")]
        assert [result.status for result in results] == ["FAILED", "SUCCESSFUL", "SUCCESSFUL"]
        assert "has caught an error that undoes its whole transaction" in results[0].errors[-1].traceback
        assert notes() == ["savepoint"]

    def test_the_next_holder_of_a_lock_sees_the_rows(self):
        for result in [count.enqueue() for _ in range(8)]:
            finished(result)
        assert notes() == list("01234567")

    def test_keys_turns_and_large_payloads_survive_their_producer(self):
        with unoffered(), transaction.atomic():
            self.queue.put_in(connection, "a" * 2_000_000, turn="t")
            self.queue.put_in(connection, "b", turn="t", key="k")
            self.queue.put_in(connection, "x", turn="t", key="k")
            self.queue.put_in(connection, "y", key="gone")
            self.queue.cancel_in(connection, "gone")
            self.queue.put_in(connection, "z", turn="t", key="again", again=True)
            self.queue.put_in(connection, "c", turn="t", key="again", again=True)
        self.queue.put_in(connection, "d", turn="t", key="last", group="g")
        last = until(lambda: self.queue.id_of("last"))
        self.work(exactly_once(lambda job: note(f"{job.payload[0]}{len(job.payload)}")))
        self.queue.result(last)
        assert notes() == ["a2000000", "b1", "c1", "d1"]

    def test_failed_and_cancelled_jobs_stay_so_until_a_retry(self):
        @exactly_once
        def handle(job):
            note(job.payload)
            calls.append(job.id)
            if len(calls) <= 2:
                raise Drop("not yet")

        self.work(handle)
        self.queue.put_in(connection, "with its ticket")
        self.queue.put_in(connection, "after its ticket")
        self.queue.put_in(connection, "cancelled", key="k", delay=3600)
        self.queue.id_of("k")
        sql("UPDATE quorate_tickets SET due_at = now() + interval '1 day'")
        assert self.queue.cancel("k")
        until(lambda: sql("SELECT id FROM quorate_tickets WHERE state = 'ended'"))
        until(lambda: swept() == ["failed", "failed", "ended"])
        sql("DELETE FROM quorate_tickets WHERE payload = %s", b'"after its ticket"')
        assert (len(calls), notes()) == (2, [])
        for job_id in sorted(calls):
            self.queue.retry(job_id)
            self.queue.result(job_id)
        until(lambda: swept() == ["ended"])
        assert notes() == ["with its ticket", "after its ticket"]

    def test_a_full_queue_and_an_ended_run_show_on_the_ticket(self):
        with transaction.atomic():
            for text in "abc":
                db.queue(self._testMethodName, capacity=1).put_in(connection, text, turn="t")
            db.workflow_run(order, "unknown").signal_in(connection, "paid")
        errors = "SELECT left(error, 9) FROM quorate_tickets ORDER BY number"
        until(lambda: sql(errors) == ["", "QueueFull", "QueueFull", "run 'unkn"])
        self.work(lambda job: note(job.payload))
        until(lambda: swept() == ["failed"])
        assert notes() == list("abc")

    def test_work_that_begins_in_the_cluster_is_written_once(self):
        stream = db.stream("events", partitions=1)
        with worker_fails_once_after_commit():
            self.work(exactly_once(lambda job: note(job.payload) or 7))
            consumer = stream.consumer("group")(transaction.atomic(lambda event: note(event.payload)))
            schedule = db.every(1, name="ticks")(exactly_once(lambda tick: note(str(tick.payload))))
            self.addCleanup(db.workflow_worker(order).stop)
            with transaction.atomic():
                stream.append_in(connection, "event")
                run = db.start_in(connection, order, "a")
                run.signal_in(connection, "paid", "b")
            assert run.result() == "ab"
            assert self.queue.result(self.queue.put("job")) == 7
            until(lambda: stream.counts("group").handled and len(notes()) >= 6)
            consumer.stop()
            schedule.stop()
        assert len(set(notes())) == len(notes())
        assert {"a", "b", "event", "job"} < set(notes())

    def test_a_run_that_has_lost_a_step_pauses(self):
        self.addCleanup(db.workflow_worker(order).stop)
        runs = [db.start(order, name) for name in "ab"]
        until(lambda: all(len(run.steps()) == 2 for run in runs))
        sql("DELETE FROM notes; DELETE FROM quorate_receipts")
        for run in runs:
            run.signal("paid", "!")
            self.assertRaisesRegex(Paused, "lost the commit of the step '.*record'", run.result)
        runs[0].resume()
        self.assertRaises(Paused, runs[0].result)
        runs[0].restart(runs[0].steps()[0].path)
        assert runs[0].result() == "a!"
        runs[1].resume(skip=True)
        assert runs[1].result() == "b!"
        assert notes() == ["a", "!", "!"]

    def test_the_ticket_and_the_rows_may_be_in_two_databases(self):
        with worker_fails_once_after_commit():
            self.work(exactly_once(lambda job: note(job.payload)))
            with transaction.atomic("other"):
                self.queue.put_in(connections["other"], "job", key="k")
            self.queue.result(until(lambda: self.queue.id_of("k")))
        assert notes() == ["job"]

    def test_what_cannot_commit_together_is_refused(self):
        @exactly_once
        def handle(job):
            note("never")
            if job.payload == "tx":
                job.tx.put("never", "")
            else:
                exactly_once(using="other")(note)("never", "other")

        self.work(handle)
        self.assertRaisesRegex(Exception, "cannot commit with rows", self.queue.result, self.queue.put("tx"))
        self.assertRaisesRegex(Exception, "already commits with", self.queue.result, self.queue.put("other"))
        assert (notes(), notes("other"), db.get("never")) == ([], [], None)

    def test_atomic_with_the_tx_of_a_job_still_applies_both(self):
        self.work(transaction.atomic(lambda job: note("row") or job.tx.put("both", "key")))
        self.queue.put_in(connection, None)
        until(lambda: swept() == ["ended"])
        assert (notes(), db.get("both")) == (["row"], b"key")

    def test_a_queue_that_was_deleted_does_not_find_old_receipts(self):
        for _ in range(2):
            worker = self.queue.worker()(exactly_once(lambda job: note(str(job.id))))
            self.queue.result(self.queue.put("same"))
            worker.stop()
            self.queue.delete()
        assert notes() == ["1", "1"]

    def test_a_child_of_fork_offers_its_own_tickets(self):
        finished(write.enqueue("parent"))
        connections.close_all()
        if not (child := os.fork()):
            try:
                with transaction.atomic():
                    result = write.enqueue("child")
                    sql("UPDATE quorate_tickets SET due_at = now() + interval '1 hour'")
                finished(result)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert notes() == ["parent", "child"]
