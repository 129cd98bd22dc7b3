"""Starts a run on a free worker of the same client, without the requests in which they would tell each other about it.

The worker asks for jobs right behind the transaction that creates the run, so both usually share a log entry. If it
gets the run, it need not read it, and the caller need not watch it. Nothing depends on this: the run is stored as
always, any worker may get its job, and the first checkpoint requires the version of the history.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from quorate.client import Database
from quorate.services.queues.job import Job
from quorate.services.queues.worker import Worker
from quorate.services.workflows.history import RunInfo
from quorate.services.workflows.records import Records, Start, lane_of

_RUNNERS: Final = "workflow runners"


@dataclass(slots=True)
class EagerRun:
    """A new run, as its creator has stored it."""

    info: RunInfo
    first_row: bytes
    # Of its history and its first job; 0 until the transaction is applied.
    version: int = 0
    job_id: int = 0
    loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)
    # Set when the run has ended or paused, or the local worker does not have it.
    settled: asyncio.Event = field(default_factory=asyncio.Event)

    def on_status(self, info: RunInfo) -> None:
        """Pass on the state that the worker has stored."""
        self.info = info
        self.settled.set()


class _Runner(Protocol):
    worker: Worker
    # The runs that the worker's current or next step may deliver, by their ids.
    offered: dict[str, EagerRun]


def runners_of(db: Database) -> dict[str, Any]:
    """Return the latest local runner of each workflow, by its name and lane."""
    runners: dict[str, Any] = db.extensions.setdefault(_RUNNERS, {})
    return runners


def claim(runner: _Runner, job: Job[Any], run_id: str) -> EagerRun | None:
    """Return the offered run if this is the first delivery of its first job. The caller must set `settled`."""
    run = runner.offered.get(run_id)
    if run is None or (run.job_id, 1) != (job.id, job.attempt):
        return None
    return runner.offered.pop(run_id)


async def create(records: Records, message: Start) -> EagerRun | None:
    """Create a run, and return it if a local worker may get it. Raise Conflict if it exists."""
    address = message.address
    runner: _Runner | None = runners_of(records.db).get(address.workflow + lane_of(message.info.version))
    async with records.db.transaction() as tx:
        tx.expect(records.key(address.id, "run"), 0)
        run = EagerRun(*records.create(tx, message))
        tx.execute("QUORATE.VERSIONS", records.key(address.id, "history"))
        command_count = len(tx._commands)
        records.begin(tx, run.info)

        def withdraw() -> None:
            if runner is not None and runner.offered.get(address.id) is run:
                runner.offered.pop(address.id).settled.set()

        if runner is not None and address.id not in runner.offered and runner.worker.step_if_idle(withdraw):
            runner.offered[address.id] = run
        else:
            runner = None
    [run.version], [run.job_id] = tx.replies[command_count - 1 : command_count + 1]
    return None if runner is None else run
