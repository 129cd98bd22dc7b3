"""Ordinary tasks of Celery in a Django project."""

import ctypes
import os
import signal
import time

import calls
import django
from celery import Celery, shared_task, signals
from celery.exceptions import Reject, Retry
from celery.worker.control import control_command
from django.db import connection, transaction
from kombu import Exchange, Queue
from kombu.common import Broadcast

from quorate.django import exactly_once
from quorate.kernel.errors import Unreachable

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.task_queues = [
    Queue("celery"),
    Queue("news", Exchange("topics", "topic"), routing_key="news.#"),
    Queue("sport", Exchange("topics", "topic"), routing_key="*.sport"),
    Broadcast("everyone"),
]
django.setup()
if dsn := os.environ.get("SENTRY"):
    import sentry_sdk

    sentry_sdk.init(dsn=dsn)


def write(text):
    connection.cursor().execute("INSERT INTO notes (text) VALUES (%s)", [text])


def notes(prefix):
    with connection.cursor() as cursor:
        cursor.execute("SELECT text FROM notes WHERE starts_with(text, %s) ORDER BY text", [prefix])
        return [text for (text,) in cursor]


@shared_task
def record(text):
    calls.record(text)
    return text


@shared_task
def echo(value):
    return value


@shared_task
def record_after(result, text):
    calls.record(text)
    return result


@shared_task(bind=True)
def retry_once(self):
    if not self.request.retries:
        raise self.retry(countdown=0)


@shared_task(bind=True)
def retry_at_go(self, text):
    calls.record(text)
    calls.wait_for("go")
    raise self.retry(countdown=0)


@shared_task
def fail_until(text):
    with transaction.atomic():
        record.delay(f"{text} rolled back")
        if not calls.count(text):
            raise ValueError(f"no {text}")
    calls.record(f"{text} succeeded")


@shared_task(bind=True)
def retry_in_block(self):
    with transaction.atomic():
        if self.request.retries < 2:
            raise self.retry(countdown=0.1)
    return self.request.retries


def poll(self, text, way):
    """Retry once inside a transaction."""
    calls.record(text)
    with transaction.atomic():
        if calls.count(text) > 1:
            return text
        if way == "by a signature":
            self.signature_from_request().apply_async()
            raise Retry
        if way == "uncounted":
            self.request.retries -= 1
        raise self.retry(countdown=0)


poll_plainly = shared_task(name="poll_plainly", bind=True)(poll)
poll_once = shared_task(name="poll_once", bind=True)(exactly_once(poll))


@shared_task(bind=True)
def replace_in_block(self):
    with transaction.atomic():
        raise self.replace(echo.s("replaced") | echo.s())


@shared_task(acks_late=True)
def audited():
    calls.record("audited")
    raise Reject(requeue=True) if calls.count("audited") < 3 else ValueError()


@signals.task_postrun.connect
def audit(task, state, **_):
    if task.name == audited.name:
        record.delay(f"audit of {state}")


def hold(text):
    calls.record(text)
    calls.wait_for("go")
    calls.record(f"{text} ended")


hold_early = shared_task(name="hold_early")(hold)
hold_late = shared_task(name="hold_late", acks_late=True)(hold)


@shared_task(acks_late=True)
def lose_connection(text):
    calls.record(text)
    if calls.count(text) == 1:
        connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")
    write(text)


@shared_task(acks_late=True)
def always_lose_connection(text):
    calls.record(text)
    connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")


@shared_task(acks_late=True)
def exhaust(text):
    calls.record(text)
    raise MemoryError("no room")


@shared_task
@exactly_once
def crash_until(text):
    calls.record(f"{text} tried")
    if not calls.count(text):
        os.kill(os.getpid(), signal.SIGKILL)
    write(text)


@shared_task(acks_late=True)
def write_late(text):
    calls.record(text)
    calls.wait_for("go")
    write(text)


@shared_task
def write_early(text):
    calls.record(text)
    while not calls.count("go"):
        time.sleep(0.05)
    write(text)


@shared_task(soft_time_limit=3)
@exactly_once
def query_slowly(text):
    calls.record(text)
    write(text)
    connection.cursor().execute("SELECT pg_sleep(20)")


@shared_task(bind=True, autoretry_for=[KeyError], default_retry_delay=0)
@exactly_once
def once(self, earlier, text, death="", failure_count=0):
    calls.record(text)
    write(text)
    record.delay(f"{text} enqueued")
    if self.request.retries < failure_count and calls.count(text) <= failure_count:
        raise KeyError(text)
    if death == "before the commit":
        calls.die_once(text)
    if death == "after the commit":
        transaction.on_commit(lambda: calls.die_once(text))
    if death == "with its connection" and calls.count(text) == 1:
        connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")
    return [earlier, text]


app.tasks["shop.former_name"] = app.tasks["shop.once"]


@shared_task(acks_late=True)
def keep_gil(text, seconds):
    calls.record(text)
    ctypes.PyDLL(None).sleep(seconds if calls.count(text) == 1 else 0)
    calls.record(f"{text} ended")


@shared_task(acks_late=True)
def outlast_outages(count):
    connection.cursor().execute("SELECT 1")
    calls.record("run")
    if (number := calls.count("run")) <= count:
        calls.wait_for(f"outage {number}")
    write("outlasted")


if os.environ.get("NEXT_RELEASE"):

    @shared_task
    def new(text):
        calls.record(text)


def route_by_text(name, args, kwargs, options, **_):
    calls.record(f"routed {args[0]} by {'the producer' if os.environ.get('PRODUCER') else 'a worker'}")
    return {"exchange": "topics", "routing_key": "news.sport"} if args[0] == "to both" else {"queue": "news"}


@control_command()
def restart_consumer(state):
    def lose_connection():
        raise Unreachable("as in an outage")

    state.consumer.call_soon(lose_connection)


@signals.task_revoked.connect
def record_revocation(request, **_):
    calls.record(f"discarded {request.args[0]}")


@signals.task_postrun.connect
def die_before_the_acknowledgement(kwargs, **_):
    if kwargs.get("death") == "after the tracer":
        calls.die_once(kwargs["text"])
