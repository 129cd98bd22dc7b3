"""Hooks into the ways in which a test or a view starts a task of Celery or of `django.tasks`."""

import copy
import functools
from typing import Any

from quorate.races.finder.actions import TASK, Action, Listener, Send
from quorate.races.finder.clients import wrap
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported
from quorate.races.source import describe


def watch_tasks(listener: Listener) -> None:
    """Hook into each library of tasks that the tests import."""

    def start(real: Any, task: Any, /, *args: object, **options: object) -> Any:
        def duplicate() -> Send:
            try:
                own_args, own_options = copy.deepcopy((args, options))
            except (TypeError, copy.Error) as cause:
                raise NoVerdict(f"the arguments of the task cannot be copied: {describe(cause)}") from None
            return functools.partial(_without_result, real, task, *own_args, **own_options)

        with listener.around(Action(TASK, getattr(task, "module_path", task.name), duplicate, "call")):
            return real(task, *args, **options)

    def install(names: tuple[str, ...], module: Any) -> None:
        for name in names:
            wrap(module.Task, name, start)

    when_imported("celery.app.task", functools.partial(install, ("apply_async", "apply", "__call__")))
    for package in ("django.tasks", "django_tasks"):
        when_imported(f"{package}.base", functools.partial(install, ("enqueue", "call")))


def _without_result(start: Any, /, *args: object, **options: object) -> None:
    """A handle of a task has only ids and times. `apply` of Celery keeps the exception of the task in it."""
    result = start(*args, **options)
    if type(result).__name__ == "EagerResult":
        result.maybe_throw()
