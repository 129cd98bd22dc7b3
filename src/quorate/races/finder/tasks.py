"""Hooks into the ways in which a test or a view starts a job: a task of Celery or `django.tasks`, or a command."""

import copy
import functools
import io
import json
import pkgutil
from collections.abc import Mapping, Sequence
from typing import Any, Final

from quorate.races.finder.actions import COMMAND, TASK, Action, Listener, Send
from quorate.races.finder.clients import wrap
from quorate.races.finder.messages import Message
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported
from quorate.races.source import describe

_STREAMS: Final = ("stdout", "stderr")


def watch_tasks(listener: Listener) -> None:
    """Hook into each library of tasks that the tests import, and into the management commands of Django."""

    def start(real: Any, task: Any, /, *args: object, **options: object) -> Any:
        def duplicate() -> Send:
            own_args, own_options = _copies(args, options)
            return functools.partial(_without_result, real, task, *own_args, **own_options)

        action = Action(TASK, getattr(task, "module_path", task.name), duplicate, "call")
        if not any([*args, *options.values()]):  # as a schedule starts it; arguments would name rows of this test
            path = getattr(task, "module_path", None) or f"{task.__module__}.{getattr(task, '__name__', '')}"
            action = action._replace(message=Message(TASK, path))
        with listener.around(action):
            return real(task, *args, **options)

    def install(names: tuple[str, ...], module: Any) -> None:
        for name in names:
            wrap(module.Task, name, start)

    when_imported("celery.app.task", functools.partial(install, ("apply_async", "apply", "__call__")))
    for package in ("django.tasks", "django_tasks"):
        when_imported(f"{package}.base", functools.partial(install, ("enqueue", "call")))
    when_imported("django.core.management.base", functools.partial(_watch_commands, listener))


def _watch_commands(listener: Listener, module: Any) -> None:
    def execute(real: Any, command: Any, /, *args: object, **options: object) -> Any:
        def duplicate() -> Send:
            own_args, own_options = _copies(args, given)
            return functools.partial(_execute, copy.copy(command), own_args, own_options)

        kind = type(command)
        # The test runner itself uses those of Django, such as `migrate` and `flush`, and plugins extend them.
        if any(base.__module__.startswith("django.") and ".commands." in base.__module__ for base in kind.__mro__):
            return real(command, *args, **options)
        given = {name: value for name, value in options.items() if name not in _STREAMS}
        action = Action(COMMAND, kind.__module__.rpartition(".")[2], duplicate, "command")
        with listener.around(action._replace(message=_message_of_command(kind, args, given))):
            return real(command, *args, **options)

    wrap(module.BaseCommand, "execute", execute)


def _message_of_command(kind: type, args: Sequence[object], options: Mapping[str, object]) -> Message | None:
    try:
        return Message(COMMAND, f"{kind.__module__}.{kind.__qualname__}", body=json.dumps([args, options]).encode())
    except TypeError, ValueError:
        return None


def job_of(message: Message) -> Send:
    """Return a function that runs the task or command of another test. Raise NoVerdict."""
    try:
        job = pkgutil.resolve_name(message.path)
    except (ImportError, AttributeError, ValueError) as cause:
        raise NoVerdict(f"the {message.method} {message.path} cannot be imported: {describe(cause)}") from None
    if message.method == COMMAND:
        return functools.partial(_execute, job(), *json.loads(message.body))
    return functools.partial(_without_result, job if callable(job) else job.call)


def _execute(command: Any, args: Sequence[object], options: Mapping[str, object]) -> None:
    """What a command prints is not part of the outcome."""
    command.execute(*args, **options, **{name: io.StringIO() for name in _STREAMS})


def _copies(args: Sequence[object], options: Mapping[str, object]) -> tuple[Sequence[object], Mapping[str, object]]:
    try:
        return copy.deepcopy((args, options))
    except (TypeError, copy.Error) as cause:
        raise NoVerdict(f"the arguments of the task or command cannot be copied: {describe(cause)}") from None


def _without_result(start: Any, /, *args: object, **options: object) -> None:
    """A handle of a task has only ids and times. `apply` of Celery keeps the exception of the task in it."""
    result = start(*args, **options)
    if type(result).__name__ == "EagerResult":
        result.maybe_throw()
