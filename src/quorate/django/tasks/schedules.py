"""The option SCHEDULES. A tick enqueues its task together with its own acknowledgement, and so exactly once."""

from typing import Any

import msgspec
from django.conf import settings

from quorate.api import SyncJob
from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.framework import AnyTask, InvalidTask, signals
from quorate.django.tasks.records import KEY_MARK, Call, Progress, find_task, to_result
from quorate.django.tasks.values import plain_json
from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import UsageError
from quorate.workers.app import App


class _Entry(msgspec.Struct, forbid_unknown_fields=True):
    task: str
    every: Any
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    timezone: str = ""
    context: dict[str, Any] = {}


def declare_schedules(app: App, backend: QuorateBackend, queue_names: list[str]) -> None:
    """Declare the schedules whose tasks belong to some queues."""
    if not isinstance(entries := backend.options["SCHEDULES"], dict):
        raise UsageError(f'SCHEDULES must be like {{"name": {{"task": "a.tasks.b", "every": "1h"}}}}, got {entries!r}')
    for name, given in entries.items():
        try:
            entry = msgspec.convert(given, _Entry)
            task = find_task(entry.task)
            if task.backend != backend.alias:
                raise UsageError(f"its task belongs to TASKS[{task.backend!r}]")
            signature = signature_of(task.func, follow_wrapped=False)
            signature.bind(*[None] * task.takes_context, *entry.args, **entry.kwargs)
            _call_of(backend, task, entry)
            if task.queue_name in queue_names:
                _declare(app, backend, name, entry, task)
        except (msgspec.ValidationError, InvalidTask, TypeError, UsageError) as cause:
            raise UsageError(f"the schedule {name!r} of TASKS[{backend.alias!r}] is invalid: {cause}") from None


def _call_of(backend: QuorateBackend, task: AnyTask, entry: _Entry) -> Call:
    call = backend._call_of(task, entry.args, entry.kwargs)
    return msgspec.structs.replace(call, context=plain_json(entry.context), is_scheduled=True)


def _declare(app: App, backend: QuorateBackend, name: str, entry: _Entry, task: AnyTask) -> None:
    location = backend.location
    queue = app.queue(location.queue_name(task.queue_name))
    name = location.queue_name(name, prefix="schedule.")

    @app.every(entry.every, name=name, timezone=entry.timezone or settings.TIME_ZONE, lease=backend.options["LEASE"])
    def enqueue(tick: SyncJob[Any]) -> None:
        call, tx = _call_of(backend, task, entry), tick._inner.tx
        if call.id.startswith(KEY_MARK):
            tick._loop.run(backend._put_with_key(queue, call, 0, tx))
        else:
            queue.put_in(tx, call, key=call.id, priority=call.priority)
        result = to_result(Progress.of(call), "READY", backend.alias)
        tx._after_commit += (lambda: signals.task_enqueued.send(type(backend), task_result=result),)
