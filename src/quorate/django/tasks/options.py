"""The options of one task, and of one call. The options of its backend are their defaults."""

import dataclasses
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypedDict, TypeVar, Unpack, cast

from quorate.django.tasks.framework import AnyTask, base
from quorate.kernel.errors import UsageError
from quorate.services import Queue, Span, to_seconds

F = TypeVar("F", bound=Callable[..., Any])
TaskT = TypeVar("TaskT", bound=AnyTask)

_DOUBLING_COUNT_MAX: Final = 48


class Retry(Exception):
    """Raised by a task to choose the wait before its next attempt. Like any exception, it uses an attempt."""

    def __init__(self, delay: Span) -> None:
        super().__init__(delay)
        self.delay_s = to_seconds(delay, "the delay of Retry")

    def __str__(self) -> str:
        return f"the task has asked for another attempt after {self.delay_s:g} s"


class DeclaredOptions(TypedDict, total=False):
    """The arguments of `task_options`."""

    attempts: int | None
    backoff: tuple[Span, Span]
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    timeout: Span | None
    key: Callable[..., str | None]
    databases: Sequence[str]


@dataclasses.dataclass(frozen=True)
class TaskPolicy:
    """The options with which a task runs."""

    attempt_count_max: int | None
    backoff_s: tuple[float, float]
    timeout_s: float | None
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    # None if the task does not declare them.
    databases: tuple[str, ...] | None

    def has_attempt_after(self, attempt: int) -> bool:
        """Return whether an attempt with this number may be followed by another."""
        return self.attempt_count_max is None or attempt < self.attempt_count_max

    def retries_like(self, other: "TaskPolicy") -> bool:
        """Return whether two policies have the same attempts and backoff."""
        return (self.attempt_count_max, self.backoff_s) == (other.attempt_count_max, other.backoff_s)

    def delay_after(self, attempt: int) -> float:
        """Return the wait after a failed attempt, as a queue chooses it."""
        first_s, longest_s = self.backoff_s
        return min(first_s * (1 << min(attempt - 1, _DOUBLING_COUNT_MAX)), longest_s) * random.uniform(0.5, 1)


def policy_of(declared: DeclaredOptions, backend_options: Mapping[str, Any]) -> TaskPolicy:
    """Return the options of a task in a backend."""
    first, longest = declared.get("backoff", backend_options["BACKOFF"])
    timeout = declared.get("timeout", backend_options["TIMEOUT"])
    return TaskPolicy(
        attempt_count_max=declared.get("attempts", backend_options["ATTEMPTS"]),
        backoff_s=(to_seconds(first, "the first backoff"), to_seconds(longest, "the longest backoff")),
        timeout_s=None if timeout is None else to_seconds(timeout, "timeout", least=0.001),
        retry_on=declared.get("retry_on", BaseException),
        databases=tuple(declared["databases"]) if "databases" in declared else None,
    )


def declared_by(task: AnyTask) -> DeclaredOptions:
    """Return what `task_options` has declared. Decorators with `functools.wraps` pass that on."""
    return cast("DeclaredOptions", getattr(task.func, "_quorate_task_options", {}))


def task_options(**options: Unpack[DeclaredOptions]) -> Callable[[F], F]:
    """Return a decorator that gives one task other options than its backend has. It stands below `@task`.

    Args:
        options: `attempts`, `backoff` and `timeout` replace ATTEMPTS, BACKOFF and TIMEOUT. Only the exceptions in
            `retry_on` lead to another attempt. `key` gets the arguments of a call, and returns its key against
            duplicates, or None. No attempt begins while one of the aliases in `databases` is down.
    """
    _check(options)

    def declare(function: F) -> F:
        if isinstance(function, base.Task):
            raise UsageError(f"put @task_options below @task, not above it, on {function.module_path}")
        earlier = getattr(function, "_quorate_task_options", {})
        function._quorate_task_options = earlier | options  # type: ignore[attr-defined]
        return function

    return declare


def _check(options: DeclaredOptions) -> None:
    names = DeclaredOptions.__annotations__
    if unknown := sorted(options.keys() - names.keys()):
        raise UsageError(f"the arguments of task_options are {', '.join(names)}, got {unknown[0]!r}")
    no_client: Any = None
    Queue(no_client, "check", attempts=options.get("attempts"), backoff=options.get("backoff", (1, 1)))
    if (timeout := options.get("timeout")) is not None:
        to_seconds(timeout, "timeout", least=0.001)
    retry_on = options.get("retry_on", ())
    kinds: tuple[object, ...] = retry_on if isinstance(retry_on, tuple) else (retry_on,)
    if not all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in kinds):
        raise UsageError(f"retry_on must be a class of exceptions, or a tuple of them, got {retry_on!r}")
    if "key" in options and not callable(key := cast("object", options["key"])):
        raise UsageError(f"key must be a function of the task's arguments, got {key!r}; for one call, use with_options")
    databases: object = options.get("databases", ())
    if not isinstance(databases, list | tuple) or not all(isinstance(alias, str) for alias in databases):
        raise UsageError(f"databases must be a list of aliases, got {databases!r}")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _TaskWithOptions(base.Task):  # type: ignore[type-arg]  # Django's is generic only in the stubs
    """Django's `using` keeps these fields, and other backends ignore them."""

    database: str | None = None
    key: str | None = None


def with_options(task: TaskT, *, database: str | None = None, key: str | None = None) -> TaskT:
    """Return a task with options for its `enqueue`, as Django's `using` does.

    Args:
        task: A task, perhaps from `using`.
        database: The alias of the database with whose transaction the task commits, whatever other ones are open.
        key: While this task has this key in this database and schema, `enqueue` adds nothing, and returns the same id.
    """
    if not isinstance(task, base.Task):
        raise UsageError(f"with_options needs a task, got {task!r}")
    fields = {field.name: getattr(task, field.name) for field in dataclasses.fields(base.Task)}
    chosen_key = key_of_call(task) if key is None else _checked_key(key)
    return cast("TaskT", _TaskWithOptions(**fields, database=database or database_of_call(task), key=chosen_key))


def database_of_call(task: AnyTask) -> str | None:
    """Return the alias that the caller has named."""
    return task.database if isinstance(task, _TaskWithOptions) else None


def key_of_call(task: AnyTask) -> str | None:
    """Return the key that the caller has given."""
    return task.key if isinstance(task, _TaskWithOptions) else None


def has_key_function(task: AnyTask) -> bool:
    """Return whether `key_for` calls a function of the application."""
    return key_of_call(task) is None and declared_by(task).get("key") is not None


def key_for(task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str | None:
    """Return the key of a call: that of the caller, or else the one that the task computes."""
    if (key := key_of_call(task)) is None and (function := declared_by(task).get("key")) is not None:
        key = function(*args, **kwargs)
    return None if key is None else _checked_key(key)


def _checked_key(key: object) -> str:
    if not isinstance(key, str) or not key:
        raise UsageError(f"the key of a task must be text that is not empty, got {key!r}")
    return key
