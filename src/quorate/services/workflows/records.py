"""The keys and the queue of one workflow.

A run has three keys: its `RunInfo`, its history, and an inbox of inputs that are not yet in the history. Only the
worker that holds the run's turn appends to the history. Every write to the inbox puts a `Wake` job in the same
transaction, so a run that can continue always has a job.

Each workflow may be in another Raft group. So a run reaches other runs through jobs in its own queue (`Start`,
`Deliver`), which are part of its checkpoint and can be repeated.
"""

import logging
from collections.abc import AsyncIterator
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.client import Database, Transaction
from quorate.kernel.errors import UsageError
from quorate.services.queues.queue import Queue
from quorate.services.values import check_name, decode
from quorate.services.workflows.history import Address, Error, Event, RunInfo

log = logging.getLogger("quorate.workflows")

_PREFIX: Final = "quorate:workflow:"
_NAME_BYTES_MAX: Final = 100


class Wake(msgspec.Struct, tag=True):
    """Continue a run."""

    id: str


class Deliver(msgspec.Struct, tag=True):
    """Put an input into the inbox of a run."""

    address: Address
    event: Event


class Start(msgspec.Struct, tag=True):
    """Create a run unless it exists."""

    info: RunInfo
    arguments: msgspec.Raw

    @property
    def address(self) -> Address:
        """The run."""
        return self.info.address


Message: TypeAlias = Wake | Deliver | Start


def check_workflow_name(name: str) -> str:
    """Return a name that fits into the name of a queue. Raise UsageError if it does not."""
    if len(check_name(name, "the name of a workflow").encode()) > _NAME_BYTES_MAX or {"{", "}"} & set(name):
        raise UsageError(f"the name of a workflow may have {_NAME_BYTES_MAX} bytes and no braces, got {name!r}")
    return name


class Records:
    """Reads and writes the runs of one workflow."""

    def __init__(self, db: Database, workflow: str) -> None:
        tag = f"workflow.{check_workflow_name(workflow)}"
        self.db = db
        self.prefix = f"{_PREFIX}{{{tag}}}:"
        self.queue = Queue(db, tag, attempts=None, backoff=(1, 60), keep_keys=0)

    def key(self, run_id: str, part: Literal["run", "history", "inbox"]) -> bytes:
        """Return one of the keys of a run."""
        return f"{self.prefix}{run_id}:{part}".encode()

    async def info(self, run_id: str, tx: Transaction | None = None) -> RunInfo | None:
        """Return the state of a run, or None if it does not exist."""
        data = await (tx or self.db).get(self.key(run_id, "run"))
        return None if data is None else to_info(data)

    async def history(self, run_id: str) -> list[Event]:
        """Return the history of a run."""
        rows = await self.db.executor.read([b"LRANGE", self.key(run_id, "history"), b"0", b"-1"], "linearizable")
        return [decode(row, Event, "an event") for row in rows]

    async def receive(self, tx: Transaction, message: Start | Deliver) -> None:
        """Create a run unless it exists, or pass it an input unless it has ended."""
        address = message.address
        info = await self.info(address.id, tx)
        if isinstance(message, Deliver):
            if info and info.address == address and not info.has_ended:
                self.post(tx, address.id, message.event)
        elif info is None:
            self.save(tx, message.info)
            self.append(tx, address.id, Event("started", name=address.workflow, data=message.arguments))
            self.queue.put_in(tx, Wake(address.id), turn=address.id)
            if (timeout_s := message.info.timeout_s) is not None:
                error = Error("TimeoutError", f"the run did not end within {timeout_s:g} s")
                limit = Deliver(address, Event("cancelled", error=error))
                self.queue.put_in(tx, limit, delay=timeout_s, key=f"{address.token}-timeout")

    def post(self, tx: Transaction, run_id: str, event: Event) -> None:
        """Put an input into the inbox. The transaction must have read that the run has not ended."""
        tx.execute("RPUSH", self.key(run_id, "inbox"), msgspec.json.encode(event))
        self.queue.put_in(tx, Wake(run_id), turn=run_id)

    def append(self, tx: Transaction, run_id: str, event: Event) -> None:
        """Append an event to the history."""
        tx.execute("RPUSH", self.key(run_id, "history"), msgspec.json.encode(event))

    def save(self, tx: Transaction, info: RunInfo) -> None:
        """Write the state of a run. If it has ended, start its retention and inform its parent."""
        run_id = info.address.id
        tx.put(self.key(run_id, "run"), msgspec.json.encode(info))
        # Nodes report the size of this set; see `server/monitor.py`.
        tx.execute("SADD" if info.status == "paused" else "SREM", f"{self.prefix}paused", run_id)
        if info.status == "paused":
            log.error("pausing run %r of %r: %s", run_id, info.address.workflow, info.error)
        if not info.has_ended:
            return
        tx.delete(self.key(run_id, "inbox"))
        if info.timeout_s is not None:
            self.queue.cancel_in(tx, f"{info.address.token}-timeout")
        for key in (self.key(run_id, "run"), self.key(run_id, "history")):
            tx.execute("PEXPIRE", key, round(info.keep_s * 1000))
        if info.parent:
            parent, path = info.parent
            name = info.address.workflow
            event = Event("failed" if info.error else "succeeded", path, "child", name, info.result, info.error)
            self.queue.put_in(tx, Deliver(parent, event))


def to_info(data: bytes) -> RunInfo:
    """Return the stored state of a run."""
    info: RunInfo = decode(data, RunInfo, "the state of a run")
    return info


async def scan_runs(db: Database, workflow: str | None) -> AsyncIterator[RunInfo]:
    """Yield the runs of one workflow, or of all."""
    async for item in db.scan(_PREFIX if workflow is None else Records(db, workflow).prefix):
        if item.value is not None:  # the other keys are lists
            yield to_info(item.value)
