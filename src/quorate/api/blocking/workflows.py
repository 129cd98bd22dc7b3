"""Synchronous runs, workers and steps of workflows."""

import asyncio
import dataclasses
from typing import Any, TypeVar, cast

from quorate.api.blocking.bridge import BorrowedLoop, Twin, blocking, iterated
from quorate.api.blocking.store import DjangoConnection, SyncTransaction
from quorate.client import SqlConnection
from quorate.kernel.errors import UsageError
from quorate.services import Run, Span, tickets, workflows

T = TypeVar("T")


def _add_to(tx: SyncTransaction | SqlConnection | DjangoConnection, change: Any) -> None:
    if isinstance(tx, SyncTransaction):
        tx._loop.run(change(tx._inner))
    else:  # a connection cannot be used from the event loop
        cast("SqlConnection", getattr(tx, "_inner", tx))._join(change)


class SyncRun(Twin[Run[T]]):
    """See `Run`."""

    @property
    def id(self) -> str:
        """The id of the run."""
        return self._inner.id

    def result(self, *, timeout: Span | None = None) -> T:
        """Wait until the run has ended, and return its result. Raise Failed, Paused or TimeoutError."""
        return self._loop.run(self._inner.result(timeout=timeout))

    def signal_in(
        self,
        tx: SyncTransaction | SqlConnection | DjangoConnection,
        name: str,
        value: object = True,  # noqa: FBT002
        *,
        key: str | None = None,
    ) -> None:
        """Like `signal`, when a transaction is applied. If the run has ended, none of the transaction is applied."""
        if outbox := tickets.outbox_of(tx):
            outbox.add(self._inner._ticket_for(self._inner._signal_event(name, value, key)))
            return
        _add_to(tx, self._loop.run(self._inner._sender(name, value, key, None)))

    def cancel_in(self, tx: SyncTransaction | SqlConnection | DjangoConnection) -> None:
        """Like `cancel`, when a transaction is applied. It fails like `signal_in` if the run has ended."""
        if outbox := tickets.outbox_of(tx):
            outbox.add(self._inner._cancellation_ticket())
        else:
            _add_to(tx, self._inner._cancel)

    info = blocking(Run.info)
    status = blocking(Run.status)
    steps = blocking(Run.steps)
    history = blocking(Run.history)
    follow = iterated(Run.follow)
    arguments = blocking(Run.arguments)
    export = blocking(Run.export)
    query = blocking(Run.query)
    signal = blocking(Run.signal)
    heartbeat = blocking(Run.heartbeat)
    update = blocking(Run.update)
    cancel = blocking(Run.cancel)
    resume = blocking(Run.resume)
    restart = blocking(Run.restart)


class SyncWorkflowWorker(Twin[workflows.WorkflowWorker]):
    """See `WorkflowWorker`."""

    stop = blocking(workflows.WorkflowWorker.stop)


def current_step() -> workflows.Attempt[SyncTransaction]:
    """Return the attempt of the step that calls it, which must be a plain `def`."""
    if asyncio._get_running_loop() is not None:
        raise UsageError("an `async def` step must use current_step of quorate.services.workflows")
    attempt: workflows.Attempt[Any] = workflows.current_step()
    return dataclasses.replace(
        attempt, tx=SyncTransaction(BorrowedLoop(attempt.loop), getattr(attempt.tx, "_inner", attempt.tx))
    )
