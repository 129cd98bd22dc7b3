"""The two decorators, and what the code of a workflow can call."""

import contextlib
import functools
import inspect
import itertools
import logging
import typing
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import (
    Any,
    Final,
    Generic,
    NoReturn,
    ParamSpec,
    Protocol,
    TypeAlias,
    TypedDict,
    TypeVar,
    TypeVarTuple,
    Unpack,
    overload,
)

import msgspec

from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import UsageError
from quorate.services.argument_digests import digest_of
from quorate.services.queues.queue import Limit
from quorate.services.values import Span, check_integer, check_name, check_type, decode, to_seconds
from quorate.services.workflows import arguments
from quorate.services.workflows.attributes import Attributes, check_attributes, to_label
from quorate.services.workflows.code_digests import code_digest
from quorate.services.workflows.history import NULL, Event, Failed, Paused, Undo, to_data
from quorate.services.workflows.interpreter import Interpreter, WorkflowBase, current
from quorate.services.workflows.observers import Observer, check_observers
from quorate.services.workflows.operations import (
    Branch,
    Call,
    Continued,
    Operation,
    Pool,
    StepBase,
    Wait,
    _current,
    is_replaying,
)
from quorate.services.workflows.records import (
    HEARTBEAT_S_MAX,
    STEPS_PREFIX,
    check_workflow_name,
    lane_of,
)
from quorate.services.workflows.shared_limits import SharedLimit, limits_of

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Item = TypeVar("Item")
Args = TypeVarTuple("Args")

_COUNT_MAX: Final = 1_000
_TYPE_LENGTH_MAX: Final = 200
_VERSION_MAX: Final = 10**14
_CHILD_KEEP_S_MIN: Final = 86_400
_Errors: TypeAlias = type[Exception] | tuple[type[Exception], ...]
# These pause a run even if they end only a branch or an update, whose caller could catch them.
_MISTAKES: Final = (NameError, AttributeError, ImportError)


logger: Final = logging.getLogger("quorate.workflows.code")
"""A logger for the code of workflows. It is silent while they are replayed."""
logger.addFilter(lambda _record: not is_replaying())


class StepOptions(TypedDict, total=False):
    """The options of `step`."""

    name: str
    attempts: int
    delays: Sequence[Span]
    retry_on: type[Exception] | tuple[type[Exception], ...]
    timeout: Span
    heartbeat: Span
    undo: Callable[..., object]
    workers: str
    limit: Limit | SharedLimit
    group: Callable[..., object]
    group_limit: Limit


class Step(StepBase, Generic[P, T]):
    """A function whose result is recorded. Only a workflow can call it; tests can call its `function`."""

    def __init__(
        self,
        function: Callable[P, Any],
        *,
        name: str | None = None,
        attempts: int = 5,
        delays: Sequence[Span] = (1, 2, 4, 8, 15, 30, 60),
        retry_on: type[Exception] | tuple[type[Exception], ...] = Exception,
        timeout: Span = "1h",
        heartbeat: Span | None = None,
        undo: Callable[..., object] | None = None,
        workers: str | None = None,
        limit: Limit | SharedLimit | None = None,
        group: Callable[..., object] | None = None,
        group_limit: Limit | None = None,
    ) -> None:
        super().__init__(function, name)
        self.workers = workers
        self._limits = limits = limits_of(self.name, limit, group_limit)
        if (group is None) != (limits is None or limits.group_limit is None) or not (group is None or callable(group)):
            raise UsageError("group and group_limit belong together; group is a function of the step's arguments")
        self._group = group
        # The workflow whose runs stand for its calls; None if the worker of the caller runs them.
        self._home = None if workers is None else check_workflow_name(STEPS_PREFIX + check_name(workers, "workers"))
        if limits is not None:
            self._home = limits._home
        if not isinstance(delays, list | tuple) or not delays:
            raise UsageError(f'delays must be a list of time spans, such as [1, "5m"], got {delays!r}')
        self.attempts = check_integer(attempts, "attempts", 1, _COUNT_MAX)
        self.delays_s = [to_seconds(delay, "a delay") for delay in delays]
        self.retry_on = retry_on
        self.timeout_s = to_seconds(timeout, "timeout", least=0.001)
        self.heartbeat_s = None if heartbeat is None else to_seconds(heartbeat, "heartbeat", least=0.001)
        self.undo: Step[..., Any] | None = (
            undo if undo is None or isinstance(undo, Step) else Step(undo, workers=workers)
        )
        # The variables of a workflow that a step inside it uses are arguments too.
        self._is_nested = _current.get() is not None
        if limits is not None and not self._is_nested:
            limits._add(self)

    def __call__(self, /, *args: P.args, **options: P.kwargs) -> Operation[T]:
        """Start the step. `await` returns its result, or raises Failed after the last attempt."""
        self._check_arguments(*args, **options)
        if self.undo:
            self.undo._check_arguments(*args, **options)
            current().require(self.undo._check_result_type)
        current().require(self._check_result_type)
        captured = [self.function] if self._is_nested else []
        digest = digest_of(*captured, *args, sorted(options.items()), memory=current().digest_memory)
        operation, data = self._place(Call(self, arguments.copied(args, options)))
        return current().start(operation, digest, data=data)

    def _place(self, call: Call[Any]) -> tuple[Operation[Any], msgspec.Raw]:
        """Return the operation that runs a call, and the data of its first event; see `sent_steps.py`."""
        suffix, recorded = f"{{{self.name}}}", current()._next_recorded()
        if recorded is not None:  # the code may have changed since, but the call stays where it began
            is_sent = recorded.kind == "child" and recorded.name.endswith(suffix)
            return (SentStep(recorded.name, call) if is_sent else call), NULL
        if self._home is None:
            return call, NULL
        data, original = self._encode_call(*call.arguments), None
        if undone := call.undoes:
            result = to_data(undone._value, "a result", undone._result_type) if undone.has_succeeded else None
            original = (undone.name, undone.path, result and bytes(result).decode())
        sent = to_data([self.name, bytes(data).decode(), original], f"the arguments of {self.name!r}")
        child = SentStep(self._home + suffix, call)
        if self._group is not None:
            child.group = to_label(self._pass_on(self._group, *call.arguments), f"the group of {self.name!r}")
        return child, sent


class _StepDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]], /) -> Step[P, T]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> Step[P, T]: ...


@overload
def step(function: Callable[P, Coroutine[Any, Any, T]], /) -> Step[P, T]: ...
@overload
def step(function: Callable[P, T], /) -> Step[P, T]: ...
@overload
def step(**options: Unpack[StepOptions]) -> _StepDecorator: ...
def step(function: Any = None, /, **options: Any) -> Any:
    """Make a function a step of workflows. A plain `def` runs in a thread.

    Options:
        name: Its name in histories; by default the name of the function.
        attempts: The step fails after this many attempts (5). A crash uses one; a conflict or a stop does not.
        delays: The time after the first failed attempt, after the second, and so on; the last one repeats.
        retry_on: The exceptions after which another attempt follows; by default all except `Undo`.
        timeout: An attempt fails after this time (1 hour).
        heartbeat: An attempt fails if it does not call `current_step().heartbeat()` for this long.
        undo: A function or step with the same parameters. It runs if the run fails after this step has started.
        workers: A name such as "gpu". Only workers that were given this step run it, and it gets its arguments as JSON.
        limit: A `Limit` for its attempts in all runs and workers, or a `SharedLimit`. It then gets JSON arguments too.
        group: A function with the same parameters, which returns the tenant of a call, or another name or id.
        group_limit: A `Limit` for the attempts of each group.
    """
    return functools.partial(Step, **options) if function is None else Step(function, **options)


def _check_errors(errors: _Errors, what: str) -> tuple[type[Exception], ...]:
    kinds = errors if isinstance(errors, tuple) else (errors,)
    if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds):
        raise UsageError(f"{what} must be a class of exceptions or a tuple of them, got {errors!r}")
    return kinds


class Workflow(WorkflowBase, Generic[T, P]):
    """A function that continues after its process has stopped."""

    fail_on: tuple[type[Exception], ...]
    pause_on: tuple[type[Exception], ...] | None

    def __init__(
        self,
        function: Callable[P, Awaitable[T]],
        name: str | None = None,
        keep: Span = "7d",
        *,
        fail_on: _Errors = (),
        pause_on: _Errors | None = None,
        timeout: Span | None = None,
        observers: Sequence[Observer] = (),
        shared: bool = False,
        version: int = 1,
        continues: Sequence[int] = (),
        attributes: Callable[..., Attributes] | None = None,
    ) -> None:
        super().__init__(function, name)
        self.version = check_integer(version, "version", 1, _VERSION_MAX)
        if not isinstance(continues, list | tuple | range):
            raise UsageError(f"continues must be a list of earlier versions, got {continues!r}")
        self.continues = sorted({check_integer(one, "a version in continues", 1, version - 1) for one in continues})
        if attributes is not None and not callable(attributes):
            raise UsageError(f"attributes must be a function of the workflow's arguments, got {attributes!r}")
        self._attributes = attributes
        self._is_shared = shared
        if not inspect.iscoroutinefunction(function):
            raise UsageError(f"a workflow must be an `async def`, also with quorate.sync, got {function!r}")
        check_workflow_name(self.name)
        self.keep_s = to_seconds(keep, "keep", least=1)
        self.fail_on = _check_errors(fail_on, "fail_on")
        self.pause_on = None if pause_on is None else _check_errors(pause_on, "pause_on")
        self.observers = check_observers(observers)
        self.timeout_s = None if timeout is None else to_seconds(timeout, "timeout", least=0.001)

    @functools.cached_property
    def _code_digest(self) -> str:
        return code_digest(self.function)

    def _is_defect(self, error: Exception, *, ends_run: bool) -> bool:
        """Return whether an error that ends the workflow or one of its branches pauses the run."""
        if isinstance(error, (Failed, Undo, *self.fail_on)):
            return False
        if self.pause_on is not None:
            return isinstance(error, self.pause_on)
        return ends_run or isinstance(error, _MISTAKES)

    def __class_getitem__(cls, types: Any) -> Any:
        # Release 08a2ed9 has Workflow[Result, First, Second] in place of Workflow[Result, [First, Second]].
        result, *rest = types if isinstance(types, tuple) else (types,)
        is_current = len(rest) == 1 and (rest[0] is ... or isinstance(rest[0], list | ParamSpec))
        return super().__class_getitem__((result, rest[0] if is_current else rest))  # type: ignore[misc]

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Operation[T]:
        """Start the workflow as a child of the calling one. It is a run with its own history and undo steps."""
        current().require(self._check_result_type)
        child, data = Child(self), self._encode_in_run(args, kwargs)
        if current()._next_recorded() is None:
            child.attributes = self._attributes_of(args, kwargs)
        return current().start(child, digest_of(*args, sorted(kwargs.items())), data=data)

    def _attributes_of(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, str] | None:
        return None if self._attributes is None else check_attributes(self._pass_on(self._attributes, args, kwargs))

    def bind(self, /, *args: P.args, **kwargs: P.kwargs) -> "BoundWorkflow[T]":
        """Return the workflow with its arguments, for `db.start`. They cannot clash with options such as `id`."""
        return BoundWorkflow(self, args, kwargs)

    def encode_arguments(self, args: Sequence[object], kwargs: Mapping[str, object] | None = None) -> msgspec.Raw:
        """Return arguments as JSON. Raise an error if a worker with this code could not read them."""
        return self._encode_call(args, kwargs)

    def _encode_in_run(self, args: Sequence[object], kwargs: Mapping[str, object]) -> msgspec.Raw:
        return current().checked(self.encode_arguments(args, kwargs), f"the arguments of {self.name!r}")

    def decode_arguments(self, data: msgspec.Raw) -> list[Any]:
        """Return the stored positional arguments as the types of the parameters."""
        return self._decode_call(data)[0]

    def replay(self, history: str | bytes) -> None:
        """Check that this code fits a history from `Run.export`. It needs no cluster and runs no step.

        Raises:
            Paused: This code would pause the run. The message names the first event that differs.
        """
        events = decode(history.encode() if isinstance(history, str) else history, list[Event], "the history")
        if not events or events[0].name != self.name:
            raise UsageError(f"this is not a history of {self.name!r}")
        with contextlib.closing(Interpreter(self, events, is_silent=True)) as interpreter:
            if interpreter.defect:
                raise Paused(str(interpreter.defect))


AnyWorkflow: TypeAlias = Workflow[Any, ...]


class BoundWorkflow(Generic[T]):
    """A workflow with its arguments."""

    def __init__(self, definition: Workflow[T, ...], args: Sequence[object], kwargs: Mapping[str, object]) -> None:
        self.workflow = definition
        self.args = args
        self.kwargs = kwargs
        self.keep_s = definition.keep_s

    def __call__(self) -> Operation[T]:
        """Start it as a child of the calling workflow."""
        return self.workflow(*self.args, **self.kwargs)


class Startable(Protocol[T_co, *Args]):
    """For type checkers: a workflow that takes these positional arguments, or a bound one."""

    keep_s: float

    def __call__(self, *args: *Args) -> Operation[T_co]:
        """Start it as a child."""


class Child(Operation[Any]):
    """The call of another workflow."""

    # Of the run that it starts.
    version = 1
    attributes: dict[str, str] | None = None
    group: str | None = None

    def __init__(self, definition: AnyWorkflow) -> None:
        super().__init__("child", definition.name, definition.result_type)
        # The job that starts it may be repeated after a crash, and must still find the run.
        self.keep_s = max(definition.keep_s, _CHILD_KEEP_S_MIN)
        self.timeout_s = definition.timeout_s
        self.version = definition.version
        self._queue_name = definition.name + lane_of(definition.version)


class SentStep(Child):
    """The call of a step that names its workers, or has limits."""

    def __init__(self, name: str, call: Call[Any]) -> None:
        Operation.__init__(self, "child", name, call._result_type)
        self.keep_s, self.timeout_s, self._sent = _CHILD_KEEP_S_MIN, None, call
        self._queue_name = name.partition("{")[0]


class _WorkflowDecorator(Protocol):
    def __call__(self, function: Callable[P, Awaitable[T]], /) -> Workflow[T, P]: ...


@overload
def workflow(function: Callable[P, Awaitable[T]], /) -> Workflow[T, P]: ...
@overload
def workflow(
    *,
    name: str | None = None,
    keep: Span = "7d",
    fail_on: _Errors = (),
    pause_on: _Errors | None = None,
    timeout: Span | None = None,
    observers: Sequence[Observer] = (),
    shared: bool = False,
    version: int = 1,
    continues: Sequence[int] = (),
    attributes: Callable[..., Attributes] | None = None,
) -> _WorkflowDecorator: ...
def workflow(
    function: Any = None,
    /,
    *,
    name: str | None = None,
    keep: Span = "7d",
    fail_on: _Errors = (),
    pause_on: _Errors | None = None,
    timeout: Span | None = None,
    observers: Sequence[Observer] = (),
    shared: bool = False,
    version: int = 1,
    continues: Sequence[int] = (),
    attributes: Callable[..., Attributes] | None = None,
) -> Any:
    """Make an `async def` a workflow. Its code is replayed, so clocks, random numbers and I/O belong in steps.

    Args:
        function: The code.
        name: Its name in the cluster; by default the name of the function.
        keep: How long a run is kept after it has ended. Then its id can be used again.
        fail_on: The errors that the workflow raises on purpose. Like `Undo` and `Failed`, they fail and undo the run.
            Any other error that ends the workflow pauses the run for a fix, and nothing is undone.
        pause_on: Pause for exactly these errors instead, also if they end only a branch or an update.
        timeout: A run that has not ended this long after its start fails with TimeoutError, and is undone.
        observers: Workers tell them what they do with the runs.
        shared: Let a worker with a PostgreSQL of its own continue the runs that have committed in another one.
        version: New runs get this number (1), and only workers that have it or list it in `continues` take them.
        continues: The earlier versions whose runs this code can continue.
        attributes: A function with the same parameters. It returns a dict by which `workflow_runs` finds the run.
    """
    declare = functools.partial(
        Workflow,
        name=name,
        keep=keep,
        fail_on=fail_on,
        pause_on=pause_on,
        timeout=timeout,
        observers=observers,
        shared=shared,
        version=version,
        continues=continues,
        attributes=attributes,
    )
    return declare if function is None else declare(function)


def sleep(span: Span, *, name: str = "sleep") -> Operation[None]:
    """Wait for some time. The run needs no worker meanwhile."""
    return current().start(Operation("sleep", check_name(name, "name")), delay_s=to_seconds(span, "the sleep"))


@overload
def signal(name: str, *, within: Span | None = None, heartbeat: Span | None = None) -> Operation[Any]: ...
@overload
def signal(name: str, kind: type[T], *, heartbeat: Span | None = None) -> Operation[T]: ...
@overload
def signal(name: str, kind: type[T], *, within: Span | None, heartbeat: Span | None = None) -> Operation[T | None]: ...
def signal(name: str, kind: Any = Any, *, within: Span | None = None, heartbeat: Span | None = None) -> Operation[Any]:
    """Wait for the next value that `Run.signal` sends with this name; None if no value arrives `within` some time.

    `await` raises Failed if the sender passed an exception, or a value that is not of the type `kind`. With
    `heartbeat`, it also raises Failed if `Run.heartbeat` is not called with this name for that long.
    """
    delay_s = None if within is None else to_seconds(within, "within")
    current().require(lambda: check_type(kind, f"the signal {name!r}", is_known_to_sender=False))
    wait: Operation[Any] = Operation("signal", check_name(name, "the name of a signal"), kind)
    heartbeat_s = None if heartbeat is None else to_seconds(heartbeat, "heartbeat", least=0.001)
    if heartbeat_s and heartbeat_s > HEARTBEAT_S_MAX:
        raise UsageError(f"heartbeat may be at most 7 days, got {heartbeat!r}")
    wait._heartbeat_s = heartbeat_s
    value_type = "" if kind is Any else inspect.formatannotation(kind)[:_TYPE_LENGTH_MAX]
    return current().start(wait, delay_s=delay_s, heartbeat_s=heartbeat_s, value_type=value_type)


def patched(name: str) -> bool:
    """Return False in runs that passed this place before the call was added, and True in all others."""
    return current().patched(check_name(name, "the name of a patch"))


def retire_patch(name: str) -> None:
    """Stand in for `patched(name)` once its old path is removed. The runs that pass this call do not depend on it."""
    interpreter = current()
    if not interpreter.patched(check_name(name, "the name of a patch"), is_required=False):
        interpreter._report("Mismatch", f"the run has taken the old path of the patch {name!r}, which is retired")


def answer(name: str, function: Callable[..., object]) -> None:
    """Answer `Run.query(name, …)` with a plain function, which reads the variables of the workflow."""
    if not callable(function) or inspect.iscoroutinefunction(function):
        raise UsageError(f"a query needs a plain function, got {function!r}")
    current().queries[check_name(name, "the name of a query")] = function


def continue_as_new(*args: object, **kwargs: object) -> NoReturn:
    """Begin this run again with other arguments and an empty history. Its earlier steps are never undone.

    With `forget_signal_keys=True`, the key of an earlier signal can be used again. If the workflow has a parameter of
    that name, it is an argument like any other.
    """
    definition = typing.cast("AnyWorkflow", current().workflow)
    forgets = False
    if "forget_signal_keys" not in signature_of(definition.function).parameters:
        forgets = bool(kwargs.pop("forget_signal_keys", False))
    raise Continued(definition._encode_in_run(args, kwargs), forgets_signal_keys=forgets)


def branch(function: Callable[[*Args], Awaitable[T]], *args: *Args, name: str = "branch") -> Operation[T]:
    """Run an `async def` concurrently with the caller, as part of the same run."""
    digest = digest_of(*args, is_copy=False) if args else ""
    return current().start(Branch("branch", check_name(name, "name"), lambda: function(*args)), digest)


async def first(*operations: Operation[T]) -> Operation[T]:
    """Wait until one of the operations has ended, and return the one that ended first.

    The others continue, but a wait for a signal takes no signal until it is awaited again.
    """
    if not operations or not all(isinstance(operation, Operation) for operation in operations):
        raise UsageError(f"first() needs steps, sleeps, signals, workflows or branches, got {operations!r}")
    interpreter = current()
    if not any(operation.is_done for operation in operations) and not interpreter.rejoin(operations):
        await Wait(operations)
    interpreter.race(operations)
    return min((operation for operation in operations if operation.is_done), key=lambda done: done._end_index)


async def parallel(
    function: Callable[[Item], Awaitable[T]],
    items: Iterable[Item],
    *,
    concurrency: int = 20,
    name: Callable[[Item], str] | None = None,
    flat: bool = False,
) -> list[T]:
    """Call a step, workflow or `async def` for each item; return the results in the order of the items.

    The first exception abandons the other calls and is raised.

    Args:
        function: It gets one item.
        items: The items.
        concurrency: At most this many calls run at the same time.
        name: Returns the name of an item's branch, which the time line shows.
        flat: Start no branches, which halves the history. The function must start and return one operation.
    """
    calls = await settle(function, items, concurrency=concurrency, tolerate=0, name=name, flat=flat)
    return [await call for call in calls]


def settle(
    function: Callable[[Item], Awaitable[T]],
    items: Iterable[Item],
    *,
    concurrency: int = 20,
    tolerate: int | None = None,
    enough: int | None = None,
    name: Callable[[Item], str] | None = None,
    flat: bool = False,
) -> Operation[list[Operation[T]]]:
    """Like `parallel`, but return the calls that have ended, with or without an `error`.

    It abandons the others as soon as more than `tolerate` calls have failed, or `enough` have succeeded.
    """
    check_integer(concurrency, "concurrency", 1, _COUNT_MAX)
    if name is not None and (flat or not callable(name)):
        raise UsageError(f"name must be a function of an item, and needs flat=False, got {name!r}")

    def start(item: Item) -> Operation[T]:
        if not flat:
            return branch(function, item, name="branch" if name is None else name(item))
        started = current()._branch.started
        count, call = len(started), function(item)
        if not isinstance(call, Operation) or started[count:] != [call]:
            if inspect.iscoroutine(call):
                call.close()
            raise UsageError(f"with flat=True, the function must start and return one operation, got {call!r}")
        return call

    async def run() -> list[Operation[T]]:
        unstarted, pool = enumerate(map(start, items)), Pool()
        running: dict[Operation[T], int] = {}
        ended: dict[int, Operation[T]] = {}
        failure_count = 0
        while (tolerate is None or failure_count <= tolerate) and len(ended) - failure_count != enough:
            for index, call in itertools.islice(unstarted, concurrency - len(running)):
                running[call] = index
                pool.add(call)
            if not running:
                break
            call = await pool.next_ended()
            ended[running.pop(call)] = call
            failure_count += call.error is not None
        return [ended[index] for index in sorted(ended)]

    return branch(run, name="parallel")
