"""Takes the jobs of some workflows."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.services.queues.worker import Job, Worker
from quorate.services.telemetry import observe
from quorate.services.values import Span
from quorate.services.workflows.activation import Activation
from quorate.services.workflows.definitions import AnyWorkflow
from quorate.services.workflows.history import Error, Paused
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.records import Message, Records, Wake
from quorate.services.workflows.repair import adopt
from quorate.services.workflows.runs import check_workflow

_CRASH_COUNT_MAX: Final = 10
# During a rolling deployment another worker may fit the history, so the job is returned this often before a pause.
_RETURN_COUNT_MAX: Final = 8


class WorkflowWorker:
    """Continues runs in the background, through any outage, until `stop` or until the database is closed."""

    def __init__(self, db: Database, workflows: Sequence[AnyWorkflow], concurrency: int, lease: Span) -> None:
        names = [check_workflow(workflow).name for workflow in workflows]
        if not names or len(set(names)) < len(names):
            raise UsageError(f"a worker needs one or more workflows with different names, got {names}")
        self._workers = [_work(db, workflow, concurrency, lease) for workflow in workflows]

    async def stop(self, grace: Span = 30) -> None:
        """Start no more steps, and wait for the running ones. After `grace`, interrupt them; threads continue."""
        await asyncio.gather(*(worker.stop(grace) for worker in self._workers))


def _work(db: Database, workflow: AnyWorkflow, concurrency: int, lease: Span) -> Worker:
    records = Records(db, workflow.name)

    @records.queue.worker(concurrency=concurrency, lease=lease)
    async def handle(job: Job[Message]) -> None:
        message = job.payload
        if isinstance(message, Wake):
            await _wake(records, workflow, job, message.id, lambda: not handle.concurrency)
        elif (name := message.address.workflow) == workflow.name:
            await records.receive(job.tx, message)
        else:  # possibly in another group, so not atomic with the acknowledgement
            await db.run(lambda tx: Records(db, name).receive(tx, message))

    return handle


async def _wake(
    records: Records, workflow: AnyWorkflow, job: Job[Message], run_id: str, is_stopping: Callable[[], bool]
) -> None:
    has_crashed = job.attempt > _CRASH_COUNT_MAX
    # The version first: if the run changes during the other reads, the first checkpoint fails.
    [version] = await records.db.executor.read([b"QUORATE.VERSIONS", records.key(run_id, "history")], "linearizable")
    info = await records.info(run_id, job.tx if has_crashed else None)
    if info is not None and info.started_at is None and not has_crashed:
        info = await adopt(records, run_id)
    if info is None or info.status != "running":
        return
    if has_crashed:
        error = Error("Crashes", f"{_CRASH_COUNT_MAX} workers in a row stopped or failed while they ran it")
        records.save(job.tx, msgspec.structs.replace(info, status="paused", error=error), info)
    elif history := await records.history(run_id):
        with (
            observe("workflow.run", workflow.name, parent=info.traceparent, state=info.tracestate),
            contextlib.closing(Interpreter(workflow, history)) as interpreter,
        ):
            if interpreter.defect and not interpreter.is_defect_new and job.attempt <= _RETURN_COUNT_MAX:
                raise Paused(f"leaving run {run_id!r} to a worker with other code: {interpreter.defect}")
            activation = Activation(
                records, job.held, info, interpreter, saved_count=len(history), version=version, is_stopping=is_stopping
            )
            job._interrupt = activation.interrupt
            if (delay_s := await activation.run()) is not None:
                records.queue.put_in(job.tx, Wake(run_id), delay=delay_s, turn=run_id)
