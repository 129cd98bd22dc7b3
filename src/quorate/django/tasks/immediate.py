"""Runs tasks at once, for tests and development."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

from django.dispatch import Signal

from quorate.django.tasks.backend import new_call
from quorate.django.tasks.framework import AnyResult, AnyTask, BaseTaskBackend, base, signals
from quorate.django.tasks.records import Progress, to_result
from quorate.django.tasks.values import RESULT, from_plain, to_plain
from quorate.services import objects


class ImmediateBackend(BaseTaskBackend):
    """Like Django's backend of this name, but it takes and returns the same values as `QuorateBackend`."""

    supports_async_task = True
    supports_priority = True

    def enqueue(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> AnyResult:
        """Run a task once, and return its result. That has the exception of the task, if any."""
        self.validate_task(task)
        call = new_call(task, args, kwargs)
        progress = Progress.of(call)
        self._announce(signals.task_enqueued, progress, "READY")
        progress.started_at = time.time()
        progress.last_attempted_at = progress.started_at
        progress.worker_ids.append("immediate")
        running = self._announce(signals.task_started, progress, "RUNNING")
        try:
            value = _run(running, call.exact)
            progress.value = objects.encode_large(to_plain(task, RESULT, value, progress.exact), "the result")
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001  (receivers of the signal find it in `sys.exc_info`)
            progress.add_exception(error)
            return self._finish(progress, "FAILED")
        return self._finish(progress, "SUCCESSFUL")

    def _finish(self, progress: Progress, outcome: str) -> AnyResult:
        progress.outcome = outcome
        progress.finished_at = time.time()
        return self._announce(signals.task_finished, progress, outcome)

    def _announce(self, signal: Signal, progress: Progress, status: str) -> AnyResult:
        result = to_result(progress, status, self.alias)
        signal.send(type(self), task_result=result)
        return result


def _run(result: AnyResult, exact: dict[str, str]) -> object:
    task = result.task
    context: list[object] = [base.TaskContext(task_result=result)] if task.takes_context else []
    args = [from_plain(task, str(at), value, exact) for at, value in enumerate(result.args)]
    kwargs = {word: from_plain(task, f"={word}", value, exact) for word, value in result.kwargs.items()}
    return task.call(*context, *args, **kwargs)
