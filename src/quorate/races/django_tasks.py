"""Turns the tasks of any backend of `django.tasks` into deliveries, also if the backend would run them inline or never.

A task is ready as soon as it is enqueued, as with a broker. A backend that keeps its tasks in the project's database
makes them ready with the commit. Quorate's own backend has real workers instead.
"""

import copy
import functools
import importlib
import time
from collections.abc import Callable
from typing import Any

from quorate.races.deliveries import Delivery
from quorate.races.orders import Access
from quorate.races.patching import intercept
from quorate.races.points import Point, Points


class DjangoTasks:
    """See the module. `package` is `django.tasks` or its backport. Creating it installs the hooks."""

    def __init__(self, points: Points, deliver: Callable[[Delivery], None], package: Any) -> None:
        self._points = points
        self._deliver = deliver
        self._package = package.__name__
        self._results: dict[str, Any] = {}
        self._hooked: set[type] = set()
        intercept(type(package.task_backends), "__getitem__", self._backend)

    def _module(self, name: str) -> Any:
        return importlib.import_module(f"{self._package}.{name}")

    def _backend(self, real: Any, handler: object, alias: str) -> Any:
        kind = type(backend := real(handler, alias))
        if kind not in self._hooked and not any(one.__module__.startswith("quorate.") for one in kind.__mro__):
            self._hooked.add(kind)
            intercept(kind, "enqueue", self._enqueue)
            intercept(kind, "get_result", self._get_result)
            base = self._module("backends.base").BaseTaskBackend
            for name in ("aenqueue", "aget_result"):  # those of the base call the plain ones
                setattr(kind, name, getattr(base, name))
        return backend

    def _enqueue(self, _real: object, backend: Any, task: Any, args: Any, kwargs: Any) -> Any:
        from django.apps import apps
        from django.db import connection, transaction
        from django.utils import crypto, timezone

        from quorate.django import internals

        backend.validate_task(task)
        base = self._module("base")
        result = base.TaskResult(
            task=task, id=crypto.get_random_string(32), status=base.TaskResultStatus.READY, enqueued_at=timezone.now(),
            started_at=None, last_attempted_at=None, finished_at=None, args=args, kwargs=kwargs, backend=backend.alias,
            errors=[], worker_ids=[],
        )  # fmt: skip
        self._results[result.id] = _copy_of(result)
        delay_s = max(0, task.run_after.timestamp() - time.time()) if task.run_after else 0
        run = functools.partial(self._run, backend, result.id)
        delivery = Delivery(task.module_path, run, delay_s, arguments=(result.args, result.kwargs))
        deliver = functools.partial(self._deliver, delivery)
        app = apps.get_containing_app_config(type(backend).enqueue.__module__)
        if connection.in_atomic_block and app and any(model._meta.managed for model in app.get_models()):
            transaction.on_commit(deliver)
            # It is part of the commit, so no other callback may have a point before it.
            *earlier, own = internals.swap_commit_hooks(connection, [])
            internals.swap_commit_hooks(connection, [own, *earlier])
        else:
            self._points.visit(Point("call", f"enqueues {task.name}", verb="enqueue"), deliver)
        self._module("signals").task_enqueued.send(type(backend), task_result=result)
        return result

    def _run(self, backend: object, result_id: str) -> None:
        from django.utils import timezone

        base = self._module("base")
        signals = self._module("signals")
        result = _copy_of(self._results[result_id])
        now = timezone.now()
        _set(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=["proof"])
        signals.task_started.send(type(backend), task_result=result)
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = result.task.call(*context, *result.args, **result.kwargs)
            _set(result, status=base.TaskResultStatus.SUCCESSFUL, _return_value=value)
        except Exception as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            failure = base.TaskError(exception_class_path=path, traceback=str(error))
            _set(result, status=base.TaskResultStatus.FAILED, errors=[failure])
            raise
        finally:
            _set(result, finished_at=timezone.now())
            point = Point("call", "stores its result", Access(writes={f"task {result_id}"}))
            self._points.visit(point, lambda: self._results.update({result_id: result}))
            signals.task_finished.send(type(backend), task_result=result)

    def _get_result(self, real: Any, backend: object, result_id: str) -> Any:
        if result_id not in self._results:
            return real(backend, result_id)
        point = Point("call", "reads the result of a task", Access({f"task {result_id}"}))
        return self._points.visit(point, lambda: _copy_of(self._results[result_id]))


def _copy_of(result: Any) -> Any:
    return copy.deepcopy(result, {id(result.task): result.task})


def _set(result: object, **fields: object) -> None:
    for name, value in fields.items():
        object.__setattr__(result, name, value)
