import asyncio
import collections
import dataclasses
import json
import os
import sys
import threading
import time
from http import HTTPStatus
from unittest import mock, skipUnless

import msgspec
from asgiref.sync import sync_to_async
from django.db import connection, models, transaction
from django.test import TransactionTestCase
from django.utils.safestring import SafeString

import quorate
from probe import tasks
from probe.admin_pages import trip
from probe.check_tasks import finished, working
from probe.models import Row
from quorate.django import client
from quorate.django.tasks.framework import base, normalize_json, task_backends
from quorate.django.tasks.records import Progress
from quorate.services import shrinking_pool

BACKEND = task_backends["default"]
MAILS = client().queue("mails")
APP = quorate.App(BACKEND.location.cluster, **BACKEND.location.options)
MAILS_OF_APP = APP.queue("mails")
MEETING = asyncio.Barrier(3)


def task_queue():
    return client().queue(BACKEND.location.queue_name("default"))


def wait_until(is_so):
    deadline = time.monotonic() + 120
    while not is_so():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Size(models.TextChoices):
    SMALL = "s"


class Meters(float):
    pass


@dataclasses.dataclass
class Mail:
    body: str


@base.task
def render(mail: Mail) -> str:
    return SafeString(f"<p>{mail.body}")


@base.task
async def meet():
    await asyncio.wait_for(MEETING.wait(), 60)
    return [id(asyncio.get_running_loop()), await sync_to_async(threading.get_ident)(), await Row.objects.acount()]


def backend_id():
    with connection.cursor() as cursor:
        return cursor.execute("SELECT pg_backend_pid()").fetchone()[0]


@base.task
async def backend_id_of_thread():
    return await asyncio.to_thread(backend_id)


@base.task
async def use_threads(count):
    meeting = threading.Barrier(count)

    def meet_in_thread():
        meeting.wait(60)
        return threading.current_thread().name

    return await asyncio.gather(*(asyncio.to_thread(meet_in_thread) for _ in range(count)))


class Tasks(TransactionTestCase):
    def test_values_are_those_of_djangos_backends(self):
        values = [SafeString("<b>"), {SafeString("k"): (Size.SMALL, HTTPStatus.OK, Meters(1.5), True)}, b"text"]
        values += [collections.deque([1]), range(2), collections.Counter("aa"), {1: 2, None: 3}, 10**30, "\0"]
        with working():
            for value in values:
                with self.subTest(ascii(value)):
                    returned = finished(tasks.echo.enqueue(value)).return_value[0][0]
                    assert json.dumps(returned) == json.dumps(normalize_json(value))
            assert finished(render.enqueue(Mail(SafeString("a")))).return_value == "<p>a"

    def test_async_tasks_share_a_loop_but_no_thread(self):
        results = [meet.enqueue() for _ in range(3)]
        with working():
            loops, threads, _ = zip(*(finished(one).return_value for one in results), strict=True)
        assert (len(set(loops)), len(set(threads))) == (1, 3)

    def test_the_threads_of_a_burst_of_async_calls_end(self):
        with working():
            names = set(finished(use_threads.enqueue(20)).return_value)
            with mock.patch.object(shrinking_pool, "_IDLE_S_MAX", 0):
                finished(use_threads.enqueue(1))
            assert len(names) == 20
            wait_until(lambda: len(names & {thread.name for thread in threading.enumerate()}) <= 2)

    @skipUnless("PROBE_POSTGRESQL" in os.environ, "it ends sessions of PostgreSQL")
    def test_the_threads_of_async_tasks_replace_dead_connections(self):
        with working():
            for _ in range(3):
                result = finished(backend_id_of_thread.enqueue())
                assert (result.status, result.attempts) == ("SUCCESSFUL", 1)
                connection.cursor().execute("SELECT pg_terminate_backend(%s, 60000)", [result.return_value])

    def test_an_unknown_task_waits_for_a_newer_worker_and_delays_no_other(self):
        def put(**changes):
            call = msgspec.structs.replace(BACKEND._call_of(tasks.echo, [], {}), path=f"{__name__}.new", **changes)
            with transaction.atomic():
                BACKEND._put(call, Progress.of(call))
            return call.id

        ids = [put() for _ in range(12)]
        put(enqueued_at=time.time() - 901)
        with working():
            finished(tasks.echo.enqueue())
            wait_until(lambda: task_queue().counts().failed)
            sys.modules[__name__].new = tasks.echo
            results = [finished(BACKEND.get_result(one)) for one in ids]
        assert {(one.status, one.attempts) for one in results} == {("SUCCESSFUL", 1)}
        assert ["cannot be imported" in one.error for one in task_queue().failed()] == [True]

    @skipUnless("PROBE_POSTGRESQL" in os.environ, "it ends sessions of PostgreSQL")
    def test_all_handlers_replace_dead_connections(self):
        async def through_django(_job):
            return await sync_to_async(backend_id)()

        async def through_asyncio(_job):
            return await asyncio.to_thread(backend_id)

        async def run(handler):
            app = quorate.App(directory=":memory:")
            queue = app.queue("q", attempts=1, keep_results="1m")
            queue.worker()(handler)
            async with app.work():
                return await queue.result(await queue.put(None))

        for handler in (lambda _job: backend_id(), through_django, through_asyncio):
            for _ in range(2):
                connection.cursor().execute("SELECT pg_terminate_backend(%s, 60000)", [asyncio.run(run(handler))])
            assert asyncio.run(run(handler)) > 0

    def test_real_work_is_out_of_sight(self):
        db = client()
        assert (MAILS.counts().ready, list(db.stream("news").read()), db.workflow_counts()) == (0, [], {})
        with transaction.atomic():
            MAILS.put_in(connection, "test")
            db.stream("news").append_in(connection, "test")
            run = db.start_in(connection, trip, "test", id="1")
        MAILS_OF_APP.sync.put("test")
        wait_until(lambda: MAILS.counts().ready == 2 and db.workflow_counts() and list(db.stream("news").read()))
        self.addCleanup(db.workflow_worker(trip).stop)
        run.signal("approved")
        run.result(timeout=120)
        assert {"mails", "workflow.trip"} <= set(db.queue_names())
        assert db.workflow_counts()["trip"]["succeeded"] == 1
