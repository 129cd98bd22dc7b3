"""Checks `ImmediateBackend`, in a process of its own that has no cluster."""

import unittest
from datetime import UTC, datetime
from decimal import Decimal

import django
from django.conf import settings

settings.configure(TASKS={"default": {"BACKEND": "quorate.django.tasks.ImmediateBackend"}})
django.setup()

from quorate.django.tasks.framework import InvalidTask, base, signals  # noqa: E402

NOON = datetime(2024, 5, 1, 12, tzinfo=UTC)


@base.task(takes_context=True)
def share(context, time: datetime, amount: Decimal) -> tuple[int, Decimal]:
    return context.attempt, amount / time.hour


@base.task
async def invert(number):
    return 1 / number


class Cases(unittest.TestCase):
    def test_annotated_values_arrive_and_return(self):
        assert share.enqueue(NOON, amount=Decimal("1.20")).return_value == (1, Decimal("0.10"))

    def test_other_values_and_delays_are_refused(self):
        self.assertRaises(TypeError, invert.enqueue, NOON)
        self.assertRaises(InvalidTask, invert.using, run_after=NOON)

    def test_results_and_signals_show_each_outcome(self):
        seen = []

        def note(task_result, **_signal):
            seen.append(task_result.status)

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(note)

        assert invert.enqueue(2).return_value == 0.5
        failed = invert.enqueue(0)

        assert [error.exception_class for error in failed.errors] == [ZeroDivisionError]
        assert failed.finished_at is not None
        assert seen == ["READY", "RUNNING", "SUCCESSFUL", "READY", "RUNNING", "FAILED"]
