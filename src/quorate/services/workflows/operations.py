"""What the code of a workflow starts and awaits, and how it finds its interpreter."""

import contextvars
import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from quorate.kernel.errors import UsageError
from quorate.services.workflows.history import NULL, Event, EventType, Kind
from quorate.services.workflows.typed_functions import Definition

T_co = TypeVar("T_co", covariant=True)


class _Interpreter(Protocol):
    _is_closed: bool
    _is_checking: bool

    @property
    def is_replaying(self) -> bool: ...
    def abandon(self, operation: "Operation[Any]", /) -> None: ...
    def rejoin(self, operations: "Sequence[Operation[Any]]", /) -> bool: ...


_current: contextvars.ContextVar[_Interpreter | None] = contextvars.ContextVar("workflow", default=None)


def running(*, only_reads: bool = False) -> _Interpreter:
    """Return the interpreter that runs the calling code."""
    if (interpreter := _current.get()) is None or interpreter._is_closed:
        raise UsageError("only the code of a @workflow can call this; start a workflow with db.start(…)")
    if interpreter._is_checking and not only_reads:
        raise UsageError("the condition of wait_until may only read variables")
    return interpreter


def is_replaying() -> bool:
    """Return whether the calling code is a workflow that repeats what it has done before."""
    return (interpreter := _current.get()) is not None and interpreter.is_replaying


class Continued(BaseException):
    """Ends the code of a workflow, which then begins again with these arguments. `except Exception` misses it."""

    def __init__(self, arguments: msgspec.Raw, *, forgets_signal_keys: bool = False) -> None:
        self.arguments = arguments
        self.forgets_signal_keys = forgets_signal_keys


class Operation(Generic[T_co]):
    """A step, sleep, signal, child workflow or branch. It starts when it is created; `await` returns its result."""

    # Of a child that stands for a step on other workers.
    _sent: "Call[Any] | None" = None
    # Of a child: the workflow whose workers it needs, with the lane of their queue.
    _queue_name = ""
    # Until it ends.
    _pool: "Pool | None" = None

    def __init__(self, kind: Kind, name: str, result_type: Any = Any) -> None:
        self.kind: Kind = kind
        self.name = name
        self.path = ""
        # What `await` raises.
        self.error: Exception | None = None
        self._value: Any = None
        self._result_type = result_type
        self._attempt = 1
        # Its place in the order in which operations ended; 0 until then.
        self._end_index = 0
        self._waiters: dict[Branch[Any], None] = {}
        # It has lost a race, and no branch has waited for it since. Such a wait takes no signal.
        self._has_lost = False
        self._heartbeat_s: float | None = None

    @property
    def is_done(self) -> bool:
        """Whether `await` returns or raises at once."""
        return self._end_index > 0

    def cancel(self) -> None:
        """Abandon the operation. A step runs until its end or its next heartbeat; a child is cancelled."""
        running().abandon(self)

    def __await__(self) -> Generator[Any, None, T_co]:
        if self._has_lost and not self.is_done:
            running().rejoin([self])
        if not self.is_done:
            yield Wait([self])
        if self.error is not None:
            raise self.error
        result: T_co = self._value
        return result

    def _release_waiters(self) -> "list[Branch[Any]]":
        """End the waits for this operation, which has ended. Return their branches, in the order of these waits."""
        branches = list(self._waiters)
        if (pool := self._pool) is not None:
            self._pool = None
            pool.ended.append(self)
            branches = sorted([*branches, *pool._waiters], key=lambda branch: branch.wait_index)
        for branch in branches:
            for awaited in branch.awaited:
                awaited._waiters.pop(branch, None)
        return branches

    def _event(self, event_type: EventType, **fields: Any) -> Event:
        return Event(event_type, self.path, self.kind, self.name, attempt=self._attempt, **fields)


class Wait:
    """Suspends a branch until one of some operations ends."""

    def __init__(self, operations: Sequence[Operation[Any]]) -> None:
        self.operations = operations

    def __await__(self) -> Generator[Any, None, None]:
        yield self


class Pool(Operation[None]):
    """The operations of a fan-out. Unlike with `first`, the cost of a wait for the next end does not grow with them."""

    def __init__(self) -> None:
        super().__init__("branch", "pool")
        self.ended: deque[Operation[Any]] = deque()

    def add(self, operation: Operation[Any]) -> None:
        """Add an operation that has just started."""
        if operation.is_done:
            self.ended.append(operation)
        else:
            operation._pool = self

    async def next_ended(self) -> Operation[Any]:
        """Return each operation once, in the order in which they end."""
        if not self.ended:
            await Wait([self])
        return self.ended.popleft()


class Branch(Operation[T_co]):
    """A function that runs concurrently with others. When it ends, the operations that it started are abandoned."""

    def __init__(self, kind: Kind, name: str, function: Callable[[], Awaitable[T_co]]) -> None:
        def run() -> Generator[Any, None, T_co]:
            return (yield from function().__await__())

        super().__init__(kind, name)
        self.code = run()
        self.context = contextvars.copy_context()
        self.started: list[Operation[Any]] = []
        self.awaited: Sequence[Operation[Any]] = ()
        # Its place in the order in which branches began their latest waits.
        self.wait_index = 0


class Update(Branch[None]):
    """The branch that answers one `Run.update`. Its events have the key of the request, and the result."""

    def __init__(self, request: Event, handler: Callable[[msgspec.Raw], Awaitable[msgspec.Raw]]) -> None:
        async def run() -> None:
            self._result = await handler(request.data)

        super().__init__("update", request.name, run)
        self._key = request.key
        self._result = NULL

    def _event(self, event_type: EventType, **fields: Any) -> Event:
        return super()._event(event_type, key=self._key, data=self._result, **fields)


class Condition(Operation[bool]):
    """A wait until a function of the workflow's variables is true."""

    def __init__(self, name: str, function: Callable[[], object]) -> None:
        super().__init__("condition", name)
        self._function = function
        self._context = contextvars.copy_context()

    def is_true(self) -> bool:
        """Call the function."""
        value = self._context.run(self._function)
        if inspect.isawaitable(value):  # it would always be true
            raise UsageError(f"a condition cannot await; for an operation, use its `is_done`, got {value!r}")
        return bool(value)


class StepBase(Definition):
    """What the interpreter and workers need of a `Step`."""

    attempts: int
    delays_s: list[float]
    retry_on: type[Exception] | tuple[type[Exception], ...]
    timeout_s: float
    heartbeat_s: float | None
    undo: "StepBase | None"
    workers: str | None

    def _place(self, call: "Call[Any]") -> tuple[Operation[Any], msgspec.Raw]:
        raise NotImplementedError


class Call(Operation[T_co]):
    """The call of a step, or of the step that undoes another call."""

    def __init__(self, step: StepBase, arguments: Any, undoes: "Call[Any] | None" = None) -> None:
        super().__init__("undo" if undoes else "step", step.name, step.result_type)
        self.step = step
        # Positional and keyword arguments.
        self.arguments = arguments
        self.undoes = undoes
        # The recorded digest of its arguments, and the key of the latest signal or update that the code had got.
        self.inputs: tuple[str, ...] = undoes.inputs if undoes else ()
        # False between two attempts.
        self.is_running = True
        self.has_succeeded = False
        # Attempts whose worker died / stopped on purpose.
        self.loss_count = self.stop_count = 0
        # The attempts of which this process knows that they have opened no transaction in PostgreSQL.
        self.attempts_without_rows: set[int] = set()
        # The context variables of the branch that made the call.
        self.context: contextvars.Context = undoes.context if undoes else contextvars.copy_context()
        self.context.run(_current.set, None)

    @property
    def used_count(self) -> int:
        """The attempts that count towards the limit of the step, including the latest one."""
        return self._attempt - self.stop_count
