"""What a producer observes while a worker of `shop` runs."""

import asyncio
import contextlib
import json
import time
import unittest
import uuid
from datetime import UTC, datetime, timedelta

import calls
import celery
import celery.exceptions
import shop
from django.db import connection, transaction
from kombu import Exchange
from shop import app, echo, once, record

import quorate.django
from quorate.base.common.celery_messages import CeleryMessage
from quorate.celery import check_broker, publish_now, queue_length
from quorate.celery.broker import Outgoing
from quorate.kernel.errors import UsageError

WAIT_S = 40
# The result backends of earlier versions fail for an id that is not a text.
TAKES_UUIDS = celery.VERSION >= (5, 7)


def queue(name="celery"):
    return quorate.django.client().queue(app.connection().transport.broker.queue(name).name)


def drain():
    """Wait until all that was published has ended. Only a sweep sends the tickets of a child that has died."""
    with connection.cursor() as cursor:
        calls.wait_until(lambda: not cursor.execute("SELECT FROM quorate_tickets WHERE state = 'new'").fetchall())
    echo.delay(1).get(WAIT_S)
    calls.wait_until(lambda: not any(queue().counts()[:4]))


@contextlib.contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


class Basics(unittest.TestCase):
    """They run with each pool."""

    def test_a_task_runs_if_and_only_if_its_transaction_commits(self):
        with rolled_back():
            record.delay("rolled back")
        with transaction.atomic():
            record.delay("committed")
            with rolled_back():
                record.delay("savepoint")
            record.delay_on_commit("on commit")
        drain()
        counts = [calls.count(text) for text in ("rolled back", "committed", "savepoint", "on commit")]
        self.assertEqual(counts, [0, 1, 0, 1])

    def test_a_retry_and_a_replacement_survive_the_rollback_of_their_block(self):
        self.assertEqual(shop.retry_in_block.delay().get(WAIT_S), 2)
        self.assertEqual(shop.replace_in_block.delay().get(WAIT_S), "replaced")

    def test_a_chord_of_exactly_once_tasks_with_a_retry_writes_its_rows(self):
        header = [once.s(0, text="basic a", failure_count=1), once.s(0, text="basic b")]
        result = celery.chord(header, once.s(text="basic c")).delay().get(WAIT_S)
        self.assertEqual(result, [[[0, "basic a"], [0, "basic b"]], "basic c"])
        drain()
        self.assertEqual(shop.notes("basic"), ["basic a", "basic b", "basic c"])
        self.assertEqual(calls.count("basic a enqueued"), 1)

    def test_remote_control_works_inside_a_transaction(self):
        drain()
        with rolled_back():
            [reply] = app.control.ping(timeout=WAIT_S, limit=1)
        self.assertEqual(list(reply.values()), [{"ok": "pong"}])

    def test_more_tasks_than_the_prefetch_window_all_run_once(self):
        with transaction.atomic():
            for _ in range(60):
                record.delay("many")
        drain()
        self.assertEqual(calls.count("many"), 60)


class Publishing(unittest.TestCase):
    def test_a_caller_can_publish_at_once(self):
        with rolled_back():
            with publish_now():
                result = echo.delay("now")
            self.assertEqual(result.get(WAIT_S), "now")

    def test_a_wait_inside_the_transaction_is_an_error(self):
        shapes = [echo.s(1), echo.s(1) | echo.s(), celery.group(echo.s(1)), celery.chord([echo.s(1)], echo.s())]
        if TAKES_UUIDS:
            shapes.append(echo.s(1).set(task_id=uuid.UUID(int=7)))
        for shape in shapes:
            with transaction.atomic():
                result = shape.delay()
                with self.assertRaisesRegex(UsageError, "when the open transaction commits"):
                    result.get(WAIT_S)
            self.assertIn(result.get(WAIT_S), (1, [1]))

    def test_an_asynchronous_view_can_publish(self):
        async def view():
            return echo.delay("async")

        self.assertEqual(asyncio.run(view()).get(WAIT_S), "async")

    def test_every_serializer_and_a_large_message_arrive(self):
        for serializer in ("json", "pickle", "msgpack", "yaml"):
            with transaction.atomic():
                result = echo.apply_async(["ü\0"], serializer=serializer, compression="gzip")
            self.assertEqual(result.get(WAIT_S), "ü\0")
        for block in (transaction.atomic, publish_now):
            with block():
                result = shop.record_after.apply_async(["x" * 1_500_000, "large"], ignore_result=True)
        calls.wait_for("large", 2)

    def test_a_topic_reaches_each_bound_queue(self):
        drain()
        with transaction.atomic():
            record.apply_async(["topic"], exchange=Exchange("topics", "topic"), routing_key="news.sport")
        calls.wait_for("topic", 2)

    def test_any_kind_of_retry_survives_the_rollback_of_its_block(self):
        for number, task in enumerate((shop.poll_plainly, shop.poll_once)):
            for way in ["uncounted", "by a signature"] + ["with a UUID"] * TAKES_UUIDS:
                text = f"{task.name} {way}"
                result = task.apply_async([text, way], task_id=uuid.UUID(int=number) if way == "with a UUID" else None)
                self.assertEqual((result.get(WAIT_S), calls.count(text)), (text, 2))
        shop.poll_plainly.apply_async(["retried broadcast", "counted"], queue="everyone")
        calls.wait_for("retried broadcast", 2)

    def test_a_broadcast_follows_its_transaction(self):
        drain()
        with rolled_back():
            record.apply_async(["no broadcast"], queue="everyone")
        with transaction.atomic():
            record.apply_async(["broadcast"], queue="everyone")
        record.apply_async(["broadcast"], queue="everyone")
        calls.wait_for("broadcast", 2)
        self.assertEqual(calls.count("no broadcast"), 0)

    def test_priorities_order_a_queue_and_purge_empties_it(self):
        with transaction.atomic():
            for priority in (5, 0, 9, 3):
                echo.apply_async([priority], queue="unserved", priority=priority)
            echo.apply_async([1], queue="unserved", countdown=3600)
        with app.connection() as broker:
            channel = broker.default_channel
            self.assertEqual(channel.queue_declare("unserved", passive=True).message_count, 4)
            messages = [channel.basic_get("unserved", no_ack=True) for _ in range(3)]
            self.assertEqual([message.payload[0] for message in messages], [[0], [3], [5]])
            self.assertEqual(channel.queue_purge("unserved"), 2)
            self.assertIsNone(channel.basic_get("unserved"))

    def test_the_usual_questions_get_the_length_of_a_queue(self):
        name = "{braces}"
        with transaction.atomic():
            first, second = (echo.apply_async([priority], queue=name, priority=priority) for priority in (0, 6))
            echo.apply_async([1], queue=name, countdown=3600)
        check_broker(app)
        self.assertEqual((queue_length(app, name), queue_length(app, "never used")), (2, 0))
        with app.connection().ensure_connection(max_retries=1) as broker:
            channel = broker.channel()
            self.assertEqual(tuple(channel.queue_declare(name, passive=True)), (name, 2, 0))
            client = channel.client
            with client.pipeline() as pipeline:
                self.assertEqual(pipeline.llen(name).llen(f"{name}\x06\x166").ping().execute(), [2, 0, True])
            listed = [json.loads(content)["headers"]["id"] for content in client.lrange(name, 0, -1)]
            self.assertEqual(listed, [second.id, first.id])
            self.assertIn(first.id.encode(), client.lindex(name, -1))
            self.assertEqual([client.lindex(name, 2), client.lindex(name, -3)], [None, None])
            self.assertRaisesRegex(AttributeError, "not hlen", lambda: client.hlen("unacked"))
            content = client.lindex(name, 0)
            self.assertEqual([client.lrem(name, 0, content), client.lrem(name, 0, content)], [1, 0])
            self.assertIn(first.id.encode(), client.lindex(name, 0))
            self.assertEqual(channel.queue_purge(name), 2)

    def test_a_key_prefix_separates_queues_and_remote_control(self):
        other = celery.Celery(broker=app.conf.broker_url, set_as_current=False)
        other.conf.broker_transport_options = {"global_keyprefix": "other-"}
        other.send_task("shop.record", ["other deployment"])
        drain()
        self.assertEqual((queue_length(other), calls.count("other deployment")), (1, 0))
        self.assertEqual(other.control.ping(timeout=0.2), [])
        self.assertEqual(other.control.purge(), 1)


class Running(unittest.TestCase):
    def test_a_delayed_task_waits_in_the_cluster_and_can_be_run_now(self):
        drain()
        result = echo.apply_async(["later"], countdown=3600)
        [job] = calls.wait_until(lambda: queue().jobs("delayed").jobs)
        self.assertAlmostEqual(job.due_at.timestamp(), time.time() + 3600, delta=120)
        self.assertEqual(list(app.control.inspect(timeout=WAIT_S, limit=1).scheduled().values()), [[]])
        queue().run_now(job.id)
        self.assertEqual(result.get(WAIT_S), "later")

    def test_an_eta_without_a_zone_is_utc_and_waits_in_the_cluster(self):
        drain()
        result = echo.apply_async(
            ["naive"], eta=datetime.fromtimestamp(time.time(), UTC).replace(tzinfo=None) + timedelta(hours=20)
        )
        [job] = calls.wait_until(lambda: queue().jobs("delayed").jobs)
        self.assertAlmostEqual(job.due_at.timestamp(), time.time() + 20 * 3600, delta=120)
        queue().run_now(job.id)
        self.assertEqual(result.get(WAIT_S), "naive")

    def test_expired_and_revoked_tasks_do_not_run(self):
        with transaction.atomic():
            results = [record.apply_async(["expired"], expires=-1), record.delay("revoked")]
            app.control.revoke(results[1].id, reply=True, limit=1, timeout=WAIT_S)
        for result in results:
            self.assertRaises(celery.exceptions.TaskRevokedError, result.get, WAIT_S)
        drain()
        self.assertEqual(calls.count("expired") + calls.count("revoked"), 0)

    def test_a_terminated_task_and_one_over_its_limit_leave_the_queue(self):
        terminated = shop.hold_early.delay("terminated")
        late = shop.hold_late.apply_async(["too slow"], time_limit=1)
        calls.wait_for("terminated")
        terminated.revoke(terminate=True)
        self.assertRaises(celery.exceptions.TimeLimitExceeded, late.get, WAIT_S)
        drain()
        failed = {job.payload["id"]: job.error for job in queue().failed()}
        self.assertNotIn(terminated.id, failed)
        self.assertIn("TimeLimitExceeded", failed[late.id])

    def test_the_admin_shows_a_failed_task_by_its_name_and_retries_it(self):
        from quorate.django.work_admin.sources import JobSource

        result = shop.fail_until.apply_async(["repair"], link_error=record.si("error callback"))
        calls.wait_for("error callback")
        source = JobSource()
        [row] = calls.wait_until(lambda: source.page(queue()._inner.name, "failed", None, "fail_until")[0])
        self.assertEqual(row.fields["work"], "shop.fail_until['repair']")
        self.assertEqual((row.fields["task id"], row.fields["error"]), (result.id, "ValueError: no repair"))
        self.assertEqual(calls.count("repair rolled back"), 0)
        calls.record("repair")
        source.retry(queue()._inner.name, row.id)
        calls.wait_for("repair succeeded")

    def test_events_reach_a_monitor(self):
        drain()
        seen = []
        with app.connection() as broker:
            receiver = app.events.Receiver(broker, handlers={"*": seen.append})
            for _ in receiver.itercapture(timeout=WAIT_S):
                if len(seen) == 1:
                    result = echo.delay(1)
                if seen and seen[-1]["type"] == "task-succeeded" and seen[-1]["uuid"] == result.id:
                    break
        kinds = [event["type"] for event in seen if event.get("uuid") == result.id]
        self.assertEqual(kinds, ["task-received", "task-started", "task-succeeded"])

    def test_a_chord_has_one_body_for_repeated_parts_and_another_for_its_next_run(self):
        broker = app.connection().transport.broker

        def key_of(part, is_repetition):
            body = Outgoing("celery", CeleryMessage("body", "same id", "", part, ""))
            return broker.as_chord_body(body, is_repetition=is_repetition).message.key

        parts = [("a", True), ("b", False), ("c", True), ("d", False), ("e", True)]
        self.assertEqual([key_of(*part) for part in parts], ["a", "a", "a", "d", "d"])

    def test_each_run_of_a_rejected_task_can_publish_from_a_signal(self):
        shop.audited.delay()
        calls.wait_for("audit of FAILURE")
        calls.wait_for("audit of REJECTED", 2)

    def test_a_late_task_outlives_the_loss_of_its_connection(self):
        shop.lose_connection.delay("lost").get(WAIT_S)
        self.assertEqual((calls.count("lost"), shop.notes("lost")), (2, ["lost"]))

    def test_a_soft_time_limit_during_a_query_is_not_taken_for_an_outage(self):
        self.assertRaises(celery.exceptions.SoftTimeLimitExceeded, shop.query_slowly.delay("slow").get, WAIT_S)
        self.assertEqual((calls.count("slow"), shop.notes("slow")), (1, []))

    def test_no_ticket_stays_open(self):
        drain()
        cursor = connection.cursor()
        open_tickets = "SELECT id FROM quorate_tickets WHERE state IN ('new', 'offered')"
        self.assertTrue(calls.wait_until(lambda: not cursor.execute(open_tickets).fetchall()))


class KilledChildren(unittest.TestCase):
    def test_chains_and_chords_write_their_rows_once(self):
        for death in ("before the commit", "after the commit", "after the tracer", "with its connection"):
            with self.subTest(death):
                a, b, c, d = texts = [f"{death} {letter}" for letter in "abcd"]
                header = [once.s(text=b, death=death), once.s(text=c)]
                with transaction.atomic():
                    result = (once.s(0, text=a, death=death) | celery.chord(header, once.s(text=d))).delay()
                self.assertEqual(result.get(WAIT_S), [[[[0, a], b], [[0, a], c]], d])
                drain()
                self.assertEqual(shop.notes(death), texts)
                self.assertEqual([calls.count(f"{text} enqueued") for text in texts], [1] * 4)
                self.assertEqual(calls.count(a), 1 if death.startswith("after") else 2)

    def test_a_task_under_its_former_name_writes_its_rows_once(self):
        result = app.send_task("shop.former_name", [0], {"text": "renamed", "death": "after the commit"})
        self.assertEqual(result.get(WAIT_S), [0, "renamed"])
        self.assertEqual((shop.notes("renamed"), calls.count("died renamed")), (["renamed"], 1))

    def test_a_task_that_kills_each_child_fails_and_can_be_retried(self):
        result = shop.crash_until.apply_async(["more memory"], link_error=record.si("crashes reported"))
        calls.wait_for("more memory tried", 5)
        self.assertRaisesRegex(RuntimeError, "has died in each of its last 4 runs", result.get, WAIT_S)
        calls.wait_for("crashes reported")
        [job] = calls.wait_until(lambda: [job for job in queue().failed() if job.payload["id"] == result.id])
        self.assertEqual(calls.count("more memory tried"), 5)
        calls.record("more memory")
        queue().retry(job.id)
        self.assertEqual(calls.wait_until(lambda: shop.notes("more memory")), ["more memory"])

    def test_a_repetition_does_not_succeed_beside_the_retry(self):
        """The function would fail only in its first call, and the child dies after it has published the retry."""
        result = once.delay(0, text="retried", death="after the tracer", failure_count=1)
        self.assertEqual(result.get(WAIT_S), [0, "retried"])
        drain()
        self.assertEqual(
            (shop.notes("retried"), calls.count("retried"), calls.count("died retried")), (["retried"], 2, 1)
        )
