"""A job as its handler sees it."""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Generic, Protocol, TypeVar

from quorate.client import Held, RangeKeyspace, RangeTransaction, Transaction
from quorate.services.executor_calls import ExecutorCalls
from quorate.services.tickets.jobs import JobTicket

T = TypeVar("T")


class _JobOwner(Protocol):
    """What a service can ask of the worker before its handler returns."""

    async def drop_now(self, job: "Job[Any]", error: BaseException) -> None: ...
    async def commit(self, job: "Job[Any]", tx: Transaction) -> None: ...


@dataclass(slots=True)
class Job(Generic[T]):
    """One delivery of a job."""

    id: int
    payload: T
    # 1, plus the number of earlier deliveries that failed or lost their worker.
    attempt: int
    # The worker's tenure. Writes with `while_held=job.held` are refused once the worker has lost its jobs.
    held: Held
    # The leader's wall clock at the delivery, in seconds since 1970.
    taken_at: float
    _begin: Callable[[], Transaction] = field(repr=False)
    _tx: Transaction | None = field(default=None, repr=False)
    # Called at the end of the grace time, in place of cancelling the handler.
    _interrupt: Callable[[], object] | None = field(default=None, repr=False)
    _remaining: Callable[[], float] = field(default=lambda: math.inf, repr=False)
    # Whether `cancel(running=True)` has reached this worker.
    is_cancelled: bool = field(default=False, init=False)
    # Whether the last run of the handler has ended with a final refusal; see `Worker.on_refusal`.
    _was_refused: bool = field(default=False, init=False, repr=False)
    # The command that `tx` begins with.
    _acknowledgement: tuple[bytes | int, ...] = field(default=(), init=False, repr=False)
    # Its trace context, and the name of its ticket; see `tickets/marks.py`.
    _label: bytes = field(default=b"", init=False, repr=False)
    # Whether a transaction with its acknowledgement was applied, so that the queue needs no outcome.
    _is_acknowledged: bool = field(default=False, init=False, repr=False)
    # Whether a commit of `tx` has had no answer.
    _is_in_doubt: bool = field(default=False, init=False, repr=False)
    # Whether the handler runs again after a conflict.
    _is_repeated: bool = field(default=False, init=False, repr=False)
    # Whether the queue has said that no handler has had this job before.
    _is_first: bool = field(default=False, init=False, repr=False)
    # Whether a service has logged the error of this attempt in its own way.
    _is_failure_logged: bool = field(default=False, init=False, repr=False)
    # The delay of a postponed job that no copy has replaced.
    _postponed_s: float = field(default=0.0, init=False, repr=False)
    # None unless the process has a database with tickets.
    _ticket: JobTicket | None = field(default=None, init=False, repr=False)
    _calls: ExecutorCalls | None = field(default=None, init=False, repr=False)
    _shift: _JobOwner | None = field(default=None, init=False, repr=False)
    # Gets the error of a failed attempt, also that of its commit or its time limit.
    _on_failure: Callable[[BaseException], Awaitable[None]] | None = field(default=None, init=False, repr=False)

    @property
    def remaining(self) -> float:
        """Seconds until the `timeout` of the worker ends this attempt; infinite without one."""
        return self._remaining()

    @property
    def _is_excused(self) -> bool:
        return self._ticket is not None and self._ticket.is_excused

    @property
    def _wait_s(self) -> float:
        """For how long the worker keeps the job before it gives it back."""
        return max(self._postponed_s, 0.0 if self._ticket is None else self._ticket.wait_s)

    @property
    def tx(self) -> Transaction:
        """A transaction that is applied together with the acknowledgement, after the handler has returned."""
        if self._tx is None:
            self._tx = self._begin()
        return self._tx

    def tx_in(self, keyspace: RangeKeyspace | str) -> RangeTransaction:
        """Return the part of `tx` in a keyspace in ranges."""
        return self.tx.tx_in(keyspace)

    def rollback(self) -> None:
        """Forget all reads and writes of `tx`."""
        if self._tx is not None:
            self._tx.leave()
        self._tx = None
