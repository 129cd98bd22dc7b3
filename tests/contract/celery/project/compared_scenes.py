"""The tasks and calls of `comparison/behaviour.py`. `compared` imports them."""

import contextlib
import decimal
import functools
import time
import uuid
from unittest import mock

from celery import signals
from django.db import transaction
from django.test import TestCase

trace = []


def define(app, note, hold):
    """Return the functions of the producer, by name."""

    @app.task(name="start", queue="serial")
    def start(scene, label, values=None, seconds=0):
        note(scene, label if values is None else f"{label} {values!r}")
        time.sleep(seconds)

    @app.task(name="remind", queue="serial", bind=True)
    def remind(self, retry_at=0):
        if retry_at and not self.request.retries:
            raise self.retry(countdown=retry_at - time.time())
        note("reminder", "reminder")

    long_tasks = [app.task(name=f"long {late}", queue="wide", acks_late=late)(hold) for late in (False, True)]

    def mark(label):
        start.delay("mark", label)

    def run_block(block):
        trace.clear()
        try:
            _run(start, block, [{"nested": (decimal.Decimal("4.50"), uuid.UUID(int=7), {"at": b"bytes"})}])
        except ZeroDivisionError:
            trace.append("the block raises")
        return trace

    def take_turn(label, is_atomic):
        with transaction.atomic() if is_atomic else contextlib.nullcontext():
            start.apply_async(["other", label], queue="unserved")
            start.delay("turns", label)

    def remind_before_bulk(is_retry, delay_s, count):
        due_at = time.time() + delay_s
        remind.apply_async([due_at * is_retry], countdown=None if is_retry else delay_s)
        time.sleep(0.7)
        for number in range(count):
            start.delay("reminder", number, seconds=0.1)
        return due_at

    def send_long(is_late):
        long_tasks[is_late].delay("long")

    return {function.__name__: function for function in (mark, run_block, take_turn, remind_before_bulk, send_long)}


@signals.before_task_publish.connect
def _note_signal(body, **_signal):
    if body[0][:1] in (("hooks",), ["hooks"]):
        trace.append(f"the signal of {body[0][1]}")


def _fail():
    trace.append("a hook raises")
    raise ZeroDivisionError


def _change(values, label):
    trace.append(f"a hook adds {label}")
    values.append(label)


def _publish(task, label, form, values):
    def helper():
        task.delay("hooks", label, values)

    if form == "delay_on_commit":
        task.delay_on_commit("hooks", label, values)
    elif form == "apply_async_on_commit":
        task.apply_async_on_commit(["hooks", label], {"values": values})
    else:
        callbacks = {
            "partial": functools.partial(task.delay, "hooks", label, values),
            "lambda": lambda: task.delay("hooks", label, values=values),
            "signature": task.si("hooks", label, values).delay,
            "helper": lambda: helper(),
        }
        transaction.on_commit(callbacks[form])


def _run(task, step, values):
    match step:
        case ["block", steps, rolls_back]:
            with transaction.atomic():
                for inner in steps:
                    _run(task, inner, values)
                transaction.set_rollback(rolls_back)
        case ["capture", steps, executes]:
            with TestCase.captureOnCommitCallbacks(execute=executes) as callbacks:
                for inner in steps:
                    _run(task, inner, values)
            trace.append(f"{len(callbacks)} hooks are captured")
        case ["publish", label, form]:
            _publish(task, label, form, values)
        case ["raise", is_robust]:
            transaction.on_commit(_fail, robust=is_robust)
        case ["change", label]:
            transaction.on_commit(functools.partial(_change, values, label))
        case ["delay", label]:
            task.delay("hooks", label, values)
        case ["mock", label]:
            with mock.patch("django.db.transaction.on_commit", lambda function: function()):
                task.delay_on_commit("hooks", label, values)
