"""Each short task of a backlog has its rows, result and signals once, and stays in the queue until a thread is free."""

import contextvars
import threading
import unittest

from cases import notes, setUpModule, tasks, until  # noqa: F401  (it starts the workers)
from django.db import transaction
from shop import note, task

from quorate.django import exactly_once
from quorate.django.tasks.framework import signals

started_id = contextvars.ContextVar("started_id")
request = threading.local()
inherited = []
taken_counts = []
finished = []
threads = set()


def work(kind, number):
    taken_counts.append(tasks.counts().running)
    threads.add(threading.get_ident())
    note(f"{kind} {number}")
    if number == 150:
        raise ValueError("one fails")
    return number


@task
def loose(number):
    return work("loose", number)


@task
@exactly_once
def strict(number):
    return work("strict", number)


def on_start(task_result, **_):
    started_id.set(task_result.id)
    inherited.extend(vars(request).values())
    request.user = task_result.id


def on_finish(task_result, **_):
    del request.user
    stored = task_result.task.get_result(task_result.id)
    finished.append((task_result.id, started_id.get(task_result.id), stored.status))


class Backlog(unittest.TestCase):
    def test_a_backlog(self):
        signals.task_started.connect(on_start)
        signals.task_finished.connect(on_finish)
        with transaction.atomic():
            results = [(number, kind.enqueue(number)) for number in range(160) for kind in (loose, strict)]
        until(lambda: len(finished) >= len(results) and not any(tasks.counts()[:4]))

        rows = [f"{kind} {number}" for number in range(160) for kind in ("loose", "strict")]
        assert sorted(notes()) == sorted(set(rows) - {"strict 150"})
        assert sorted(finished) == sorted(
            (result.id, result.id, "FAILED" if number == 150 else "SUCCESSFUL") for number, result in results
        )
        for number, result in results[::10]:
            result.refresh()
            assert result.attempts == 1
            assert number == 150 or result.return_value == number
        assert inherited == []
        assert max(taken_counts) <= 8, "a taken task cannot be cancelled or overtaken, and a crash repeats it"
        assert len(threads) < 24, "each thread has a connection"
