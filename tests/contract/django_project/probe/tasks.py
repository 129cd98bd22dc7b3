import os
import signal
import time
from pathlib import Path

from probe.models import Row
from quorate.django.tasks.framework import base


@base.task
def echo(*args, **kwargs):
    return [args, kwargs]


@base.task
def add_row(value):
    return Row.objects.create(value=value).id


@base.task
async def count_rows():
    return await Row.objects.acount()


@base.task
def divide(by):
    return 1 / by


@base.task
def return_object():
    return object()


@base.task(backend="patient", queue_name="patient", takes_context=True)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise SystemExit(context.attempt)
    return context.attempt


@base.task
def wait_for(path):
    while not Path(path).exists():
        time.sleep(0.01)
    return Row.objects.create().id


@base.task(backend="hasty", queue_name="hasty")
def kill_worker():
    os.kill(os.getpid(), signal.SIGKILL)


def plain():
    raise AssertionError("only tasks run")
