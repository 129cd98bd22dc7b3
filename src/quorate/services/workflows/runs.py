"""Starts, inspects and controls runs, from any process."""

import asyncio
import contextlib
import copy
import functools
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

import msgspec

from quorate.base.payloads import decode_for_display
from quorate.client import Database, SqlConnection, Transaction
from quorate.kernel.errors import Conflict, Overloaded, Refused, Stopped, UsageError
from quorate.services.argument_digests import digests_by_name
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.scopes import project_of
from quorate.services.telemetry import traceparent, tracestate
from quorate.services.tickets.calls import NewTicket, RunCall, line_of
from quorate.services.tickets.evidence import LostCommit
from quorate.services.tickets.sources import outbox_of, wait_for_own_offers
from quorate.services.values import Span, check_name, check_type, decode, to_seconds
from quorate.services.workflows import arguments, eager, outputs, replies, signal_keys
from quorate.services.workflows.definitions import AnyWorkflow, BoundWorkflow, Workflow
from quorate.services.workflows.history import (
    CANCELLATION,
    Address,
    Error,
    Event,
    Failed,
    Paused,
    RunInfo,
    Status,
    StepInfo,
    summarise,
    to_data,
)
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.live import replay
from quorate.services.workflows.missing_workers import reason_of
from quorate.services.workflows.records import Records, Start, check_workflow_name, now_of, to_events
from quorate.services.workflows.replay_check import ACCEPTED, OTHER_ARGUMENTS
from quorate.services.workflows.restart import Cut, restart
from quorate.services.workflows.reused_ids import refuse_reused_id
from quorate.services.workflows.step_receipts import forget_rows

T = TypeVar("T")

INBOX_COUNT_MAX: Final = 1_000
_INLINE_EVENT_COUNT_MAX: Final = 5_000
# Of the methods that start a run.
_OPTIONS: Final = ("id", "signal", "value", "key", "tx", "workflow")


class Run(Generic[T]):
    """One run of a workflow. `await run` returns its result. All methods raise Refused if it does not exist."""

    def __init__(self, db: Database, workflow: AnyWorkflow | str, run_id: str) -> None:
        self.workflow = check_workflow_name(name_of(workflow))
        self.id = check_name(run_id, "the id of a run")
        self._db = db
        self._definition = None if isinstance(workflow, str) else workflow
        self._result_type = Any if isinstance(workflow, str) else workflow.result_type
        self._eager: eager.EagerRun | None = None

    @functools.cached_property
    def _records(self) -> Records:
        """Its keys may need the cluster, unlike a ticket."""
        return Records(self._db, self.workflow)

    def __repr__(self) -> str:
        return f"run {self.id!r} of {self.workflow!r}"

    def __await__(self) -> Generator[Any, None, T]:
        return self.result().__await__()

    async def result(self, *, timeout: Span | None = None) -> T:
        """Wait until the run has ended, also through outages of the cluster, and return its result.

        Raises:
            Failed: The run has failed or was cancelled, and its steps have been undone.
            Paused: The run waits for `resume`.
            TimeoutError: It has not ended within `timeout`, and continues.
        """
        limit = asyncio.timeout(None if timeout is None else to_seconds(timeout, "timeout"))
        try:
            async with limit:
                return await self._result()
        except TimeoutError:
            if limit.expired():
                raise TimeoutError(f"{self} has not ended within the timeout of {timeout!r}; it continues") from None
            raise

    async def _wait_while_running(self) -> RunInfo:
        local = self._eager
        # A state from before this call may be outdated, because the run may have been resumed or restarted.
        if local is not None and not local.settled.is_set() and local.loop is asyncio.get_running_loop():
            with self._db.result_wait():
                await local.settled.wait()
            if local.info.status != "running":
                return local.info
        self._eager = None
        async with self._db.watch(self._records.key(self.id, "run")) as changes:
            while (info := await self._read(None)).status == "running":
                with self._db.result_wait():
                    await anext(changes)
        return info

    async def _result(self) -> T:
        while not self._db.is_closed:
            with contextlib.suppress(*OUTAGES):
                info = await self._wait_while_running()
                if info.status == "paused":
                    raise Paused(f"{self} is paused: {info.error}")
                if info.error:
                    raise info.error.to_exception()
                result: T = decode((await self._with_result(info)).result, self._result_type, f"the result of {self}")
                return result
            await asyncio.sleep(RETRY_S)
        raise Stopped(f"the database was closed; {self} continues")

    async def info(self) -> RunInfo:
        """Return the status of the run, why it has failed or is paused, and whether it lacks a worker."""
        if (info := await self._read(None)).status != "running":
            return await self._with_result(info)
        return msgspec.structs.replace(info, reason=await reason_of(self._records, self.workflow, info))

    async def _with_result(self, info: RunInfo) -> RunInfo:
        result = await self._records.payloads.load(info.result, f"the result of {self}")
        return msgspec.structs.replace(info, result=msgspec.Raw(result))

    async def status(self) -> Status:
        """Return "running", "paused", "succeeded", "failed" or "cancelled"."""
        return (await self._read(None)).status

    async def steps(self) -> list[StepInfo]:
        """Return the state of every step and other operation, in the order in which they started."""
        return summarise(await self.history())

    async def history(self) -> list[Event]:
        """Return all events of the run with their times, also signals, cancellations and restarts."""
        await self._read(None)
        return await self._records.load(await self._records.history(self.id))

    async def follow(self, kind: Any = Any, *, after: str | None = None) -> AsyncIterator[outputs.Output]:
        """Yield what the steps of the run emit, from its beginning until it has ended, also through outages.

        Args:
            kind: The type of the values.
            after: The `id` of the last item that the reader has.
        """
        check_type(kind, "a value of the output")
        items = outputs.follow(self._records, (await self._read(None)).address, after, kind)
        async with contextlib.aclosing(items):
            async for item in items:
                yield item

    async def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """Return the positional and the keyword arguments of the run, as plain JSON values."""
        await wait_for_own_offers()
        row = await self._records.read(b"LINDEX", self._records.key(self.id, "history"), 0)
        if row is None:
            raise Refused(f"{self} does not exist, or its retention has ended")
        [first] = await self._records.load(to_events([row]))
        stored = decode_for_display(first.data, "the arguments")
        return (stored, {}) if isinstance(stored, list) else (stored["args"], stored["kwargs"])

    async def export(self) -> str:
        """Return the history as one line of JSON, for `Workflow.replay`."""
        return msgspec.json.encode(await self.history()).decode()

    async def query(self, name: str, /, *args: object, **kwargs: object) -> Any:
        """Return what the function that the workflow has passed to `answer` returns now, after all signals so far.

        The history is replayed in this process, so no worker is needed, and an ended run answers too.
        """
        if self._definition is None:
            raise UsageError("a query needs the code; pass the workflow, not its name, to db.workflow_run")
        history, inbox, used_keys = await self._snapshot()
        while history:
            interpreter = Interpreter(self._definition, history, is_silent=True, is_deferred=True)
            with contextlib.closing(interpreter):
                await replay(interpreter)
                while inbox and not interpreter.defect and not interpreter.continuation():
                    event = inbox.popleft()
                    if (event.kind == "update" or event.key not in used_keys) and interpreter.accepts(event):
                        interpreter.apply(event)
                if continuation := interpreter.continuation():
                    first, unused = continuation
                    used_keys.update(signal_keys.used_keys(interpreter.history, unused))
                    if interpreter.forgets_signal_keys:
                        used_keys.clear()
                    history = [first]
                    inbox.extendleft(reversed(unused))
                elif interpreter.defect and not interpreter.is_defect_new:
                    raise Paused(f"this code does not fit {self}: {interpreter.defect}")
                elif name not in interpreter.queries:
                    raise Refused(f"{self} answers the queries {sorted(interpreter.queries)}, not {name!r}")
                else:
                    return copy.deepcopy(interpreter.queries[name](*args, **kwargs))
        raise Refused(f"the retention of {self} has ended")

    async def _snapshot(self) -> tuple[list[Event], deque[Event], set[str]]:
        """Return the history, the inbox and its keys that earlier histories have used, as they were at one moment."""
        address = (await self._read(None)).address
        while True:
            history, inbox = map(to_events, await self._records.snapshot(self.id))
            used_keys = await signal_keys.remembered_among(self._records, address, history, inbox) if history else set()
            if used_keys is not None:
                return await self._records.load(history), deque(await self._records.load(inbox)), used_keys

    async def signal(self, name: str, value: object = True, *, key: str | None = None) -> None:  # noqa: FBT002
        """Send a value to the workflow. It is kept until the workflow asks for it.

        Args:
            name: What the workflow passes to `signal`.
            value: A value that JSON can hold, or an exception, which the workflow gets as Failed.
            key: Signals with a key that the run has seen are ignored. Use it to retry after an IndefiniteError. After
                `continue_as_new`, that holds for a week and for the last 10,000 keys, unless it forgets them.

        Raises:
            Refused: The run has ended.
            Overloaded: Too many signals wait for a worker.
        """
        await self._signal(name, value, key, None)

    async def signal_in(
        self,
        tx: Transaction | SqlConnection,
        name: str,
        value: object = True,  # noqa: FBT002
        *,
        key: str | None = None,
    ) -> None:
        """Like `signal`, when a transaction is applied. If the run has ended, none of the transaction is applied."""
        if outbox := outbox_of(tx):
            outbox.add(self._ticket_for(self._signal_event(name, value, key)))
            return
        await _add_to(tx, await self._sender(name, value, key, None))

    def _signal_event(self, name: str, value: object, key: str | None) -> Event:
        error = Error.from_exception(value) if isinstance(value, Exception) else None
        return Event(
            "signalled",
            name=check_name(name, "the name of a signal"),
            data=to_data(None if error else value, "a signal", Any),
            error=error,
            key="" if key is None else check_name(key, "key"),
            at=now_of(self._db),
        )

    def _ticket_for(self, message: Start | Event) -> NewTicket:
        project = project_of(self._db).name_for(self.workflow)
        is_start, is_cancel = isinstance(message, Start), message is CANCELLATION
        call = RunCall(self.workflow, self.id, is_start=is_start, is_cancel=is_cancel, project=project)
        return NewTicket(call, msgspec.json.encode(message), line_of(self.workflow, self.id))

    async def _signal(self, name: str, value: object, key: str | None, start: Start | None) -> None:
        await self._db.run(await self._sender(name, value, key, start))

    async def _sender(
        self, name: str, value: object, key: str | None, start: Start | None
    ) -> Callable[[Transaction], Awaitable[None]]:
        event = self._signal_event(name, value, key)
        await self._check_inbox()

        async def send(tx: Transaction) -> None:
            if start is not None:
                await self._records.receive(tx, start)
            self._records.post(tx, await self._read(tx, "running", "paused"), event)

        return send

    async def _check_inbox(self) -> None:
        if await self._records.read(b"LLEN", self._records.key(self.id, "inbox")) >= INBOX_COUNT_MAX:
            raise Overloaded(f"{INBOX_COUNT_MAX:,} signals wait for {self}; start a worker or resume the run")

    async def heartbeat(self, name: str) -> None:
        """Report that the work for a `signal(name, heartbeat=…)` continues. Raise Refused if the run has ended."""
        check_name(name, "the name of a signal")

        async def beat(tx: Transaction) -> None:
            self._records.beat(tx, (await self._read(tx, "running", "paused")).address, name)

        await self._db.run(beat)

    async def update(
        self,
        name: str,
        /,
        *args: object,
        kind: Any = Any,
        key: str | None = None,
        timeout: Span | None = None,
        **kwargs: object,
    ) -> Any:
        """Call the function that the workflow has passed to `on_update`, and return its result.

        Args:
            name: What the workflow passes to `on_update`.
            args: Values that JSON can hold. The function gets them as the types of its parameters.
            kind: The type of the result.
            key: For a day, another update with this key only waits for the outcome of the first. Use it to retry
                after an IndefiniteError, a TimeoutError or Paused.
            timeout: How long to wait for the result.
            kwargs: Like `args`, by name.

        Raises:
            Failed: The function has raised an exception or does not exist, or the workflow has ended before it.
            Refused: The run is not running.
            Paused: The run was paused after the update was sent.
            TimeoutError: The update has not ended within `timeout`, and continues.
        """
        what = f"the update {check_name(name, 'the name of an update')!r}"
        check_type(kind, f"the result of {what}")
        timeout_s = None if timeout is None else to_seconds(timeout, "timeout")
        key = f"{self._db.executor.rng.getrandbits(128):032x}" if key is None else check_name(key, "key")
        values = [to_data(value, f"an argument of {what}", Any) for value in args]
        named = {word: to_data(value, f"an argument of {what}", Any) for word, value in kwargs.items()}
        data = to_data(arguments.pack(values, named), f"the arguments of {what}")
        request = Event("signalled", "", "update", name, data, key=key, at=now_of(self._db))
        address = (await self._read(None)).address
        await self._check_inbox()
        await replies.send(self._records, address, request)
        try:
            async with asyncio.timeout(timeout_s) as limit:
                outcome = await replies.wait_for_reply(self._records, address, request)
        except TimeoutError:
            if limit.expired():
                raise TimeoutError(f"{what} has not ended within the timeout of {timeout!r}; it continues") from None
            raise
        if outcome.type == "abandoned":
            raise Failed("Cancelled", f"{what} was abandoned, because the workflow ended or continued as new")
        if outcome.error:
            raise outcome.error.to_exception()
        return decode(outcome.data, kind, f"the result of {what}")

    async def cancel(self, *, undo: bool = True) -> None:
        """Ask a running or paused run to start no more steps, and to interrupt and undo the others.

        It may still succeed first. Raise Refused if it has ended.

        Args:
            undo: If False, end a paused run at once, without running any code.
        """

        async def give_up(tx: Transaction) -> None:
            info = await self._read(tx, "paused")
            error = Error("Cancelled", f"the run was cancelled without undoing its steps, after {info.error}")
            self._records.save(tx, msgspec.structs.replace(info, status="cancelled", error=error), info)

        await self._db.run(self._cancel if undo else give_up)

    async def cancel_in(self, tx: Transaction | SqlConnection) -> None:
        """Like `cancel`, when a transaction is applied. It fails like `signal_in` if the run has ended."""
        if outbox := outbox_of(tx):
            outbox.add(self._cancellation_ticket())
        else:
            await _add_to(tx, self._cancel)

    def _cancellation_ticket(self) -> NewTicket:
        return self._ticket_for(CANCELLATION)

    async def _cancel(self, tx: Transaction) -> None:
        info = self._records.unpause_for_cancellation(tx, await self._read(tx, "running", "paused"))
        self._records.post(tx, info, CANCELLATION)

    async def resume(self, *, skip: bool = False) -> None:
        """Continue a paused run. Raise Refused if it is not paused.

        Args:
            skip: Do not repeat the undo step that failed, because a person has done its work. After the error
                OtherArguments: use the recorded results, although their calls had other arguments. After LostCommit:
                continue without the rows that PostgreSQL has lost.
        """

        async def wake(tx: Transaction) -> None:
            info = await self._read(tx, "paused")
            self._records.save(tx, msgspec.structs.replace(info, status="running", error=None), info)
            accepts = skip and info.error is not None and info.error.type == OTHER_ARGUMENTS
            if accepts:
                self._records.append(tx, self.id, ACCEPTED)
            if skip and info.error is not None and info.error.type == LostCommit.__name__:
                accepts = True
                await forget_rows(self._db, info)
            self._records.post(tx, info, Event("resumed", data=to_data(skip and not accepts, "skip")))

        await self._db.run(wake)

    async def restart(self, step: str | None = None, *, keep_signals: bool = True) -> str:
        """Run an ended or paused run again. Nothing is undone.

        Args:
            step: The path or the unique name of a step or another operation. It and all later ones run again. By
                default only those do that have not succeeded, were undone, or now get other arguments; but a run that
                has succeeded begins again.
            keep_signals: Whether the run gets the signals again that arrived after that step had started.

        Returns:
            The path of the first operation that runs again; empty if there is none.

        Raises:
            Refused: The run is running or has no such step, or an earlier step was undone or has not succeeded.
        """
        records, inbox = self._records, self._records.key(self.id, "inbox")
        step = None if step is None else check_name(step, "the name or path of a step")

        async def begin_again(tx: Transaction) -> str:
            info = await self._read(tx, "paused", "succeeded", "failed", "cancelled")
            tx.expect(inbox, max(0, *await records.read(b"QUORATE.VERSIONS", inbox)))
            unread = to_events(await records.read(b"LRANGE", inbox, 0, -1))
            if not (history := await records.history(self.id)):
                raise Refused(f"the retention of {self} has ended")

            def plan() -> str:
                cut = Cut(info, history, unread, step)
                restart(records, tx, info, cut, cut.inputs(keep_signals=keep_signals))
                return cut.path

            # It only computes, and adds commands to `tx`. The console calls this on the event loop of a node.
            return await asyncio.to_thread(plan) if len(history) > _INLINE_EVENT_COUNT_MAX else plan()

        return await self._db.run(begin_again)

    async def _read(self, tx: Transaction | None, *expected: Status) -> RunInfo:
        await wait_for_own_offers()
        info = await self._records.info(self.id, tx)
        if info is None:
            raise Refused(f"{self} does not exist, or its retention has ended")
        if expected and info.status not in expected:
            raise Refused(f"{self} must be {' or '.join(expected)} for this, but its status is {info.status!r}")
        return info


async def _add_to(tx: Transaction | SqlConnection, change: Callable[[Transaction], Awaitable[None]]) -> None:
    if hasattr(tx, "_join"):
        tx._join(change)
    else:
        await change(tx)


def check_workflow(workflow: object) -> AnyWorkflow:
    """Return a workflow. Raise UsageError for anything else."""
    if not isinstance(workflow, Workflow):
        raise UsageError(f"expected a function with the decorator @workflow, got {workflow!r}")
    return workflow


def name_of(workflow: AnyWorkflow | str) -> str:
    """Return the name of a workflow, or the name itself."""
    return workflow if isinstance(workflow, str) else check_workflow(workflow).name


def bound(workflow: object, args: Sequence[object], kwargs: Mapping[str, object]) -> BoundWorkflow[Any]:
    """Return the workflow and the arguments of a call such as `Client.start`."""
    if isinstance(workflow, BoundWorkflow):
        if args or kwargs:
            raise UsageError(f"pass all arguments of {workflow.workflow.name!r} to bind(), or none")
        return workflow
    definition = check_workflow(workflow)
    try:
        definition._check_arguments(*args, **kwargs)
    except UsageError as cause:
        if clashes := [name for name in _OPTIONS if name in definition._signature.parameters]:
            advice = f"{clashes[0]}= is an option here, so pass {definition.name}.bind({clashes[0]}=…)"
            raise UsageError(f"{cause}; {advice}") from None
        raise
    return BoundWorkflow(definition, args, kwargs)


def _prepare(db: Database, call: BoundWorkflow[Any], run_id: str | None) -> tuple[Run[Any], Start]:
    workflow = call.workflow
    token = f"{db.executor.rng.getrandbits(128):032x}"
    run: Run[Any] = Run(db, workflow, token if run_id is None else run_id)
    encoded = workflow.encode_arguments(call.args, call.kwargs)
    digests = None if run_id is None else digests_by_name(workflow._signature.bind(*call.args, **call.kwargs))
    info = RunInfo(
        Address(workflow.name, run.id, token),
        workflow.keep_s,
        traceparent=traceparent(),
        tracestate=tracestate(),
        timeout_s=workflow.timeout_s,
        argument_digests=digests,
        version=workflow.version,
        attributes=workflow._attributes_of(call.args, call.kwargs),
    )
    return run, Start(info, encoded)


async def start_run(
    db: Database, call: BoundWorkflow[Any], run_id: str | None, tx: Transaction | SqlConnection | None = None
) -> Run[Any]:
    """See `Client.start` and `Client.start_in`."""
    run, message = _prepare(db, call, run_id)

    async def start(own: Transaction) -> None:
        await run._records.start(own, message)

    if tx is None:
        try:
            run._eager = await eager.create(run._records, message)
        except Conflict:
            await db.run(start)
    elif outbox := outbox_of(tx):
        ticket = run._ticket_for(message)
        if run_id is not None:
            await refuse_reused_id(db, outbox, ticket, message.info)
        outbox.add(ticket)
    else:
        await _add_to(tx, start)
    return run


async def signal_run(
    db: Database, call: BoundWorkflow[Any], run_id: str, signal: tuple[str, object, str | None]
) -> Run[Any]:
    """See `Client.signal_with_start`."""
    run, message = _prepare(db, call, check_name(run_id, "the id of a run"))
    await run._signal(*signal, message)
    return run
