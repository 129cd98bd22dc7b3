"""Takes the jobs of some workflows."""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any, Final, NoReturn

import msgspec

from quorate.base.common.queue_messages import BLOB_GRACE_MS
from quorate.client import Database, Transaction
from quorate.kernel.errors import Conflict, QuorateError, UsageError
from quorate.services.queues.job import Job
from quorate.services.queues.worker import Declined
from quorate.services.telemetry import observe
from quorate.services.tickets.evidence import LostCommit
from quorate.services.values import Span
from quorate.services.workflows import eager
from quorate.services.workflows.activation import Activation
from quorate.services.workflows.definitions import AnyWorkflow
from quorate.services.workflows.history import Error, Paused, RunInfo
from quorate.services.workflows.live import LiveRun, LiveRuns
from quorate.services.workflows.missing_workers import ChildWarnings, queue_name_of
from quorate.services.workflows.places import Places
from quorate.services.workflows.records import (
    CANCELLATION_ROW,
    LIMITED_LANE,
    Message,
    Records,
    Start,
    Wake,
    lane_of,
    log,
)
from quorate.services.workflows.repair import Sweep, adopt
from quorate.services.workflows.replay_check import OTHER_ARGUMENTS
from quorate.services.workflows.runs import check_workflow
from quorate.services.workflows.sent_steps import StepsWorkflow, as_workflows
from quorate.services.workflows.step_receipts import is_foreign

# A worker that has jobs checks a page of the index this often.
_SWEEP_S: Final = 10
_CRASH_COUNT_MAX: Final = 10
_FOREIGN_RUN: Final = (
    "it has committed in a database that its workers do not have; resume it where they have that database, or declare "
    "@workflow(shared=True) if another service should run it"
)
# During a rolling deployment another worker may fit the history, so the job is returned this often before a pause.
_RETURN_COUNT_MAX: Final = 8
_DECLINED_COUNT_MAX: Final = 10_000


class WorkflowWorker:
    """Continues runs in the background, through any outage, until `stop` or until the database is closed."""

    def __init__(self, db: Database, workflows: Sequence[Any], concurrency: int, lease: Span) -> None:
        workflows = as_workflows(workflows)
        lanes = [(workflow, lane) for workflow in map(check_workflow, workflows) for lane in _lanes_of(workflow)]
        names = [workflow.name + lane for workflow, lane in lanes]
        if not names or len(set(names)) < len(names):
            raise UsageError(f"a worker needs one or more workflows with different names or versions, got {names}")
        for workflow, lane in lanes:
            other = eager.runners_of(db).get(workflow.name + lane) if lane == LIMITED_LANE else None
            if isinstance(workflow, StepsWorkflow) and other is not None and not other._is_stopping():
                workflow.check_beside(other._workflow)
        live = LiveRuns()
        self._workers = [_Runner(db, workflow, lane, live, concurrency, lease) for workflow, lane in lanes]
        self._upkeep = db.spawn(self._keep(live), "keep the runs of workflows")

    @staticmethod
    async def _keep(live: LiveRuns) -> None:
        """Close the kept runs in order. Left to the garbage collector, their `finally` blocks would raise errors."""
        try:
            await asyncio.Event().wait()
        finally:
            live.close()

    async def stop(self, grace: Span = 30) -> None:
        """Start no more steps, and wait for the running ones. After `grace`, interrupt them; threads continue."""
        await asyncio.gather(*(runner.worker.stop(grace) for runner in self._workers))
        self._upkeep.cancel()


def _lanes_of(workflow: AnyWorkflow) -> list[str]:
    has_limits = isinstance(workflow, StepsWorkflow) and bool(workflow.limits)
    lanes = [lane_of(version) for version in (*workflow.continues, workflow.version)]
    return [*lanes, LIMITED_LANE] if has_limits else lanes


class _Runner:
    """Handles the jobs in one queue of a workflow."""

    def __init__(
        self, db: Database, workflow: AnyWorkflow, lane: str, live: LiveRuns, concurrency: int, lease: Span
    ) -> None:
        self._records = Records(db, workflow.name)
        self._lane = lane
        limits = workflow.limits if isinstance(workflow, StepsWorkflow) and lane == LIMITED_LANE else {}
        self._queue = self._records.lane(lane, **limits)
        self._workflow = workflow
        self._live = live
        self._sweep_at = self._collect_at = 0.0
        self._declined: deque[tuple[int, int]] = deque(maxlen=_DECLINED_COUNT_MAX)
        self._warnings = ChildWarnings(db, workflow.name)
        self.worker = self._queue.worker(concurrency=concurrency, lease=lease)(self._handle)
        self.worker.on_refusal, self.worker._is_overseen = "retry", False
        self._places = Places(self.worker)
        self.offered: dict[str, eager.EagerRun] = {}
        eager.runners_of(db)[workflow.name + lane] = self

    def _is_stopping(self) -> bool:
        return not self.worker.concurrency

    async def _handle(self, job: Job[Message]) -> None:
        message, db = job.payload, self._records.db
        if asyncio.get_running_loop().time() >= self._sweep_at:
            self._sweep_at = float("inf")
            db.spawn(self._sweep(), f"check the index of {self._workflow.name}")
        self._places.note_delivery()
        if isinstance(message, Wake):
            with self._places.take() as has_place:
                await self._claim_or_wake(job, message.id, has_place=has_place)
        elif (name := message.address.workflow) == self._workflow.name:
            await self._records.receive(job.tx, message)
        else:  # possibly in another group, so not atomic with the acknowledgement
            await db.run(lambda tx: Records(db, name).receive(tx, message))
            if isinstance(message, Start):
                self._warnings.on_start(queue_name_of(message.info, name))

    async def _claim_or_wake(self, job: Job[Message], run_id: str, *, has_place: bool) -> None:
        if (new := eager.claim(self, job, run_id)) is None:
            await self._wake(job, run_id, has_place=has_place)
            return
        try:
            await self._continue(job, new.info, new.version, new, has_place=has_place)
        finally:
            new.settled.set()

    async def _sweep(self) -> None:
        try:
            await Sweep(self._records).run()
        except QuorateError as error:
            log.info("the index of %r is checked later: %s", self._workflow.name, error)
        if self._lane and (now := asyncio.get_running_loop().time()) >= self._collect_at:
            self._collect_at = now + BLOB_GRACE_MS / 1000
            self._records.payloads.collect_soon()  # the large values of runs belong to the first queue
        self._sweep_at = asyncio.get_running_loop().time() + _SWEEP_S

    async def _wake(self, job: Job[Message], run_id: str, *, has_place: bool) -> None:
        records, has_crashed = self._records, job.attempt > _CRASH_COUNT_MAX
        # The version first: if the run changes during the other reads, the first checkpoint fails.
        [version] = await records.read(b"QUORATE.VERSIONS", records.key(run_id, "history"))
        info = await records.info(run_id, job.tx if has_crashed else None)
        if info is not None and info.started_at is None and not has_crashed:
            info = await adopt(records, run_id)
        if info is not None and info.status == "paused" and not has_crashed:
            info = await records.db.run(lambda tx: self._unpause_if_cancelled(tx, run_id))
        if info is None or info.status != "running":
            return
        if self._lane not in {lane_of(info.version), LIMITED_LANE}:  # it has moved since this job was put
            records.wake(job.tx, info, "input")
            return
        if has_crashed:
            error = Error("Crashes", f"{_CRASH_COUNT_MAX} workers in a row stopped or failed while they ran it")
            records.save(job.tx, msgspec.structs.replace(info, status="paused", error=error), info)
            return
        if not self._workflow._is_shared and await is_foreign(records, run_id, self._is_stopping):
            await self._refuse_foreign(job, run_id)
            return
        await self._continue(job, info, version, has_place=has_place)

    async def _unpause_if_cancelled(self, tx: Transaction, run_id: str) -> RunInfo | None:
        """A cancellation may come from a parent or a ticket, or arrive just before the pause."""
        records = self._records
        info = await records.info(run_id, tx)
        if info is None or await records.read(b"LPOS", records.key(run_id, "inbox"), CANCELLATION_ROW) is None:
            return None
        return records.unpause_for_cancellation(tx, info)

    async def _leave(self, job: Job[Message], reason: str) -> NoReturn:
        """Offer a job to the other workers. If it comes back, fail its attempt, so that it waits for new workers."""
        if (job.id, job.attempt) not in self._declined and (await self._queue.counts()).workers > 1:
            self._declined.append((job.id, job.attempt))
            raise Declined(reason)
        raise Paused(reason)

    async def _refuse_foreign(self, job: Job[Message], run_id: str) -> None:
        """Leave a run to the workers of its database for some attempts, and then pause it."""
        if job.attempt <= _RETURN_COUNT_MAX:
            await self._leave(job, f"leaving run {run_id!r} to a worker that has its database")
        info = await self._records.info(run_id, job.tx)
        if info is not None and info.status == "running":
            error = Error(LostCommit.__name__, _FOREIGN_RUN)
            self._records.save(job.tx, msgspec.structs.replace(info, status="paused", error=error), info)

    async def _continue(
        self, job: Job[Message], info: RunInfo, version: int, new: eager.EagerRun | None = None, *, has_place: bool
    ) -> None:
        with observe("workflow.run", self._workflow.name, parent=info.traceparent, state=info.tracestate):
            known = None if new is None else [new.first_row]
            if run := await self._live.take(self._records, self._workflow, info, version=version, known=known):
                await self._activate(job, info, run, new, has_place=has_place)

    async def _activate(
        self, job: Job[Message], info: RunInfo, run: LiveRun, new: eager.EagerRun | None, *, has_place: bool
    ) -> None:
        records, run_id = self._records, info.address.id
        interpreter, is_kept = run.interpreter, False
        is_outside_limits = records.is_limited and self._lane != LIMITED_LANE
        try:
            if is_outside_limits and interpreter.running and run.saved_count > 1:
                return  # the worker of that attempt finds the cancellation
            may_fit_others = interpreter.defect and interpreter.defect.type != OTHER_ARGUMENTS
            if may_fit_others and not interpreter.is_defect_new and job.attempt <= _RETURN_COUNT_MAX:
                await self._leave(job, f"leaving run {run_id!r} to a worker with other code: {interpreter.defect}")
            activation = Activation(records, job, info, run, is_stopping=self._is_stopping, has_place=has_place)
            if new is not None:
                activation.on_status = new.on_status
            job._interrupt = activation.interrupt
            if (wake := await activation.run(self.worker._note_progress)) is not None:
                records.wake(job.tx, info, "cancel" if is_outside_limits else wake.reason, wake.delay_s)
            is_kept = activation.is_waiting
        except Conflict:
            if not (records.is_limited and await self._maybe_yield_to_cancellation(job, info)):
                raise
        finally:
            if is_kept:
                self._live.keep(info.address, run)
            else:
                interpreter.close()

    async def _maybe_yield_to_cancellation(self, job: Job[Message], info: RunInfo) -> bool:
        """Handle a conflict of a step with limits, whose attempt and cancellation come through different queues."""
        is_cancelled = await self._records.is_cancelled(info.address.id)  # first, because the end removes that mark
        if (stored := await self._records.info(info.address.id)) is None or stored.has_ended:
            return True
        if is_cancelled:  # the other worker may die
            self._records.wake(job.tx, info, "step" if self._lane == LIMITED_LANE else "cancel")
        return is_cancelled
