"""The keys and the queue of one workflow.

A run has five keys: its `RunInfo`, its history, an inbox of inputs that are not yet in the history, the progress of its
steps, and their output. While it runs, only the worker that holds its turn appends to the history. Every write to the
inbox puts a `Wake` job in the same transaction, so a run that can continue always has a job. The replies to updates and
the heartbeats of signals have keys that expire. They are hashes, because a sweep reads every string here as a run.

Each workflow may be in another Raft group. So a run reaches other runs through jobs in its own queue (`Start`,
`Deliver`), which are part of its checkpoint and can be repeated.

Each version after the first has a queue of its own, so only its workers get its jobs. The attempts of a step with
limits have one too, so that nothing else counts towards these limits.

Events in memory and in jobs have their values. In the keys of a run, a large value is a reference to its chunks.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Database, Transaction
from quorate.kernel.errors import UsageError
from quorate.services.argument_digests import differing_names
from quorate.services.objects.payloads import Payloads
from quorate.services.once import KeyReused
from quorate.services.queues.lookup import stored_job
from quorate.services.queues.queue import Queue
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.values import check_name, decode
from quorate.services.workflows.history import (
    CANCELLATION,
    HAS_REFERENCE,
    UNDO_FAILED,
    VALUE_BYTES_MAX,
    Address,
    Error,
    Event,
    RunInfo,
)
from quorate.services.workflows.index import Index

log = logging.getLogger("quorate.workflows")

_PREFIX: Final = "quorate:workflow:"
STEPS_PREFIX: Final = "@"
"""With the name of some workers, the workflow that runs their steps; see `sent_steps.py`."""
LIMITED_PREFIX: Final = STEPS_PREFIX + "limited."
"""With the name of some limits, the workflow that runs their steps."""
LIMITED_LANE: Final = "{limited}"
_NAME_BYTES_MAX: Final = 100
# Events and states in one reply. Each may have 512 KiB.
PAGE_ROW_COUNT: Final = 64
_DECODED_COUNT: Final = 1_000
_QUEUE_OPTIONS: Final[dict[str, Any]] = {"attempts": None, "backoff": (1, 60), "keep_keys": 0}
# In the hash of progress, beside the paths of steps: the names of the workflows of the children that have not ended.
_CHILDREN_FIELD: Final = b"children"
_CANCELLED_FIELD: Final = b"cancelled"
URGENT: Final = 1
"""The priority of the jobs that need no place; see `places.py`."""
_REPLY_KEEP_MS: Final = 86_400_000
# A heartbeat is a key with this lifetime. What is left of it gives its age by the store's clock, not the sender's.
HEARTBEAT_S_MAX: Final = 7 * 86_400
# All cancellations in an inbox have these bytes, so the store can find one behind other inputs.
CANCELLATION_ROW: Final = msgspec.json.encode(CANCELLATION)


class Wake(msgspec.Struct, tag=True):
    """Continue a run."""

    id: str


WakeReason: TypeAlias = Literal["step", "input", "cancel"]
"""A step needs a place. Another input needs none. A cancellation or the time limit also overtakes a waiting step."""


class NextWake(NamedTuple):
    """The job that follows an activation."""

    reason: WakeReason
    delay_s: float = 0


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


def check_same_arguments(first: RunInfo, second: RunInfo) -> None:
    """Raise KeyReused if two starts of one run have different arguments."""
    if names := differing_names(first.argument_digests or {}, second.argument_digests or {}):
        raise KeyReused(
            f"run {first.address.id!r} of {first.address.workflow!r} was started with another value of "
            f"{', '.join(names)}; use a new id, or get that run with workflow_run()"
        )


def lane_of(version: int) -> str:
    """Return the lane with the jobs of the runs of a version; see `split_lane`."""
    return "" if version == 1 else f"{{v{version}}}"


class Records:
    """Reads and writes the runs of one workflow."""

    def __init__(self, db: Database, workflow: str) -> None:
        tag = f"workflow.{check_workflow_name(workflow)}"
        self.db = db
        # That of version 1. Its keys also name the other keys of the workflow.
        self.queue = Queue(db, tag, **_QUEUE_OPTIONS)
        self.is_limited = workflow.startswith(LIMITED_PREFIX) or f":{LIMITED_PREFIX}" in workflow
        key = self.queue.key
        stored_tag = messages.name_of(key)
        self.prefix = f"{_PREFIX}{{{stored_tag}}}:"
        self.payloads = self.queue._payloads_by_key[key] = Payloads(db, key, self._blobs_of)
        self.stored_name = stored_tag.removeprefix("workflow.")
        self.index = Index(self.stored_name)
        # Until this time steps are recorded by transactions, because the cluster has refused QUORATE.EXTEND.
        self.refused_until_ns = 0

    def lane(self, lane: str, **limits: Any) -> Queue:
        """Return one of the queues of the workflow."""
        return Queue(self.db, self.queue.name + lane, **_QUEUE_OPTIONS, **limits) if lane else self.queue

    def queue_of(self, info: RunInfo) -> Queue:
        """Return the queue with the timers and messages of a run."""
        return self.lane(lane_of(info.version))

    def key(self, run_id: str, part: Literal["run", "history", "inbox", "progress", "output"]) -> bytes:
        """Return one of the keys of a run."""
        return f"{self.prefix}{run_id}:{part}".encode()

    def reply_key(self, run: Address, key: str) -> bytes:
        """Return the key of the reply to an update. A watch of the run's state also covers it."""
        return self.key(run.id, "run") + _digest(run, key)

    def hang_key(self, run: Address, path: str, attempt: int) -> bytes:
        """Return the key with the error of an attempt that has frozen its worker."""
        return messages.hang_key(self.queue.key, _digest(run, f"{path} {attempt}"))

    def signal_keys_key(self, run: Address) -> bytes:
        """Return the key of the sorted set of `signal_keys.py`."""
        return self.key(run.id, "inbox") + _digest(run, "signals")

    def writer_key(self, run: Address, path: str) -> bytes:
        """Return the key that says which attempt of a step has last written to the output."""
        return self.key(run.id, "output") + _digest(run, path)

    def _heartbeat_key(self, run: Address, name: str) -> bytes:
        return self.key(run.id, "progress") + _digest(run, name)

    def now(self) -> float:
        """Return the time in seconds since 1970, with whole milliseconds."""
        return now_of(self.db)

    async def read(self, *args: bytes | int) -> Any:
        """Run a read-only command."""
        return await self.db.executor.read(
            [b"%d" % arg if isinstance(arg, int) else arg for arg in args], "linearizable"
        )

    async def read_patiently(self, *args: bytes | int) -> Any:
        """Like `read`, but repeat it during an outage. For a worker: the end of its lease cancels this."""
        while True:
            with contextlib.suppress(*OUTAGES):
                return await self.read(*args)
            await asyncio.sleep(RETRY_S)

    async def info(self, run_id: str, tx: Transaction | None = None) -> RunInfo | None:
        """Return the state of a run, or None if it does not exist."""
        data = await (tx or self.db).get(self.key(run_id, "run"))
        return None if data is None else to_info(data)

    async def infos(self, run_ids: Sequence[str]) -> list[RunInfo | None]:
        """Return the states of many runs."""
        keys, rows = [self.key(run_id, "run") for run_id in run_ids], []
        for start in range(0, len(keys), PAGE_ROW_COUNT):
            rows += await self.read(b"MGET", *keys[start : start + PAGE_ROW_COUNT])
        return [None if row is None else to_info(row) for row in rows]

    async def history(self, run_id: str) -> list[Event]:
        """Return the history of a run without loading its large values; empty if it does not exist."""
        rows, events = await self.rows(run_id), []
        for start in range(0, len(rows), _DECODED_COUNT):
            if start:
                await asyncio.sleep(0)  # this may be the event loop of a node
            events += to_events(rows[start : start + _DECODED_COUNT])
        return events

    async def load(self, events: Sequence[Event], *, is_patient: bool = False) -> list[Event]:
        """Return stored events with their large values."""
        loaded = list(events)
        for index, event in enumerate(events):
            if messages.from_reference(event.data):
                data = await self.payloads.load(event.data, f"the value of the event {event}", is_patient=is_patient)
                loaded[index] = msgspec.structs.replace(event, data=msgspec.Raw(data))
        return loaded

    def to_row(self, tx: Transaction, run_id: str, event: Event, *, keep_ms: int = 0) -> bytes:
        """Return the stored form of an event. A large value is kept with the run, or for `keep_ms`."""
        if len(event.data) > VALUE_BYTES_MAX:
            event = msgspec.structs.replace(event, data=self._store(tx, run_id, event.data, keep_ms))
        return HAS_REFERENCE * bool(messages.from_reference(event.data)) + msgspec.json.encode(event)

    def _store(self, tx: Transaction, run_id: str, data: msgspec.Raw, keep_ms: int = 0) -> msgspec.Raw:
        owner = b"" if keep_ms else run_id.encode()
        return msgspec.Raw(self.payloads.store(tx, bytes(data), owner=owner, keep_ms=keep_ms))

    async def _blobs_of(self, owner: bytes) -> set[bytes]:
        """Return the large values of a run. A restart moves some from the history to the inbox, hence the snapshot."""
        history, inbox = await self.snapshot(run_id := owner.decode())
        rows = [*history, *inbox, await self.db.get(self.key(run_id, "run")) or b""]
        return {found[1] for row in rows for found in messages.REFERENCE.finditer(row)}

    async def snapshot(self, run_id: str) -> tuple[list[bytes], list[bytes]]:
        """Return the stored history and inbox as they were at one moment."""
        while rows := await self.rows(run_id):
            async with self.db.transaction() as tx:
                tx.execute("LRANGE", self.key(run_id, "history"), len(rows) - 1, -1)
                tx.execute("LRANGE", self.key(run_id, "inbox"), 0, -1)
            newer, inbox = tx.replies
            if newer[:1] == rows[-1:]:
                return rows + newer[1:], inbox
        return [], []

    async def rows(self, run_id: str) -> list[bytes]:
        """Return the stored events of a run."""
        while (
            len(rows := await self.read(b"LRANGE", self.key(run_id, "history"), 0, PAGE_ROW_COUNT - 1))
            == PAGE_ROW_COUNT
        ):
            if (rest := await self.rows_after(run_id, len(rows), rows[-1])) is not None:
                return [*rows, *rest]
        return list(rows)

    async def rows_after(self, run_id: str, count: int, last: bytes) -> list[bytes] | None:
        """Return the stored events after the first `count`, of which `last` is the last one.

        Pages overlap by one event. If that differs, the history was replaced or cut, and the result is None.
        """
        rows, key = [last], self.key(run_id, "history")
        while True:
            start = count + len(rows) - 2
            page = await self.read(b"LRANGE", key, start, start + PAGE_ROW_COUNT - 1)
            if page[:1] != rows[-1:]:
                return None
            rows += page[1:]
            if len(page) < PAGE_ROW_COUNT:
                return rows[1:]

    async def receive(self, tx: Transaction, message: Start | Deliver) -> None:
        """Create a run unless it exists, or pass it an input unless it has ended."""
        address = message.address
        info = await self.info(address.id, tx)
        if isinstance(message, Deliver):
            if info and info.address == address and not info.has_ended:
                if message.event.heartbeat_s and (left_s := await self._heartbeat_left_s(address, message.event)) > 0:
                    self.expect_heartbeat(tx, info, message.event, left_s)
                else:
                    self.post(tx, info, message.event)
        elif info is None:
            self.begin(tx, self.create(tx, message)[0])

    async def start(self, tx: Transaction, message: Start) -> None:
        """Create a run unless it exists. Raise KeyReused if it was started with other arguments."""
        if (info := await self.info(message.address.id, tx)) is None:
            self.begin(tx, self.create(tx, message)[0])
        else:
            check_same_arguments(info, message.info)

    def create(self, tx: Transaction, message: Start) -> tuple[RunInfo, bytes]:
        """Store a run that does not exist; return its state and its first stored event. `begin` must follow."""
        info = msgspec.structs.replace(message.info, started_at=self.now())
        self.save(tx, info, None)
        if info.version > 1:  # lists and metrics find a workflow by its first queue
            tx.execute("QUORATE.QPUT", self.queue.key, msgspec.msgpack.encode(messages.Put(messages.CAPACITY_MAX, [])))
        first = Event("started", name=info.address.workflow, data=message.arguments, at=info.started_at or 0.0)
        return info, self.append(tx, info.address.id, first)

    def note_children(self, tx: Transaction, run_id: str, names: Sequence[str]) -> None:
        """Store the names of the workflows whose runs a run waits for."""
        if names:
            tx.execute("HSET", self.key(run_id, "progress"), _CHILDREN_FIELD, msgspec.json.encode(names))
        else:
            tx.execute("HDEL", self.key(run_id, "progress"), _CHILDREN_FIELD)

    async def children(self, run_id: str) -> list[str]:
        """Return what `note_children` has stored."""
        stored = await self.read(b"HGET", self.key(run_id, "progress"), _CHILDREN_FIELD)
        return msgspec.json.decode(stored or b"[]", type=list[str])

    def beat(self, tx: Transaction, run: Address, name: str) -> None:
        """Store a heartbeat for the waits for a signal."""
        tx.execute("HSET", key := self._heartbeat_key(run, name), "name", name)
        tx.execute("EXPIRE", key, HEARTBEAT_S_MAX)

    def expect_heartbeat(self, tx: Transaction, info: RunInfo, wait: Event, delay_s: float) -> None:
        """End a wait for a signal after a delay, unless it has had a heartbeat in time. Then `receive` repeats this."""
        error = Error("TimeoutError", f"the signal {wait.name!r} had no heartbeat for {wait.heartbeat_s:g} s")
        end = Event("expired", wait.path, wait.kind, wait.name, error=error, heartbeat_s=wait.heartbeat_s)
        self.send(
            tx, info, Deliver(info.address, end), delay_s=delay_s, key=heartbeat_timer_of(info.address, wait.path)
        )

    async def _heartbeat_left_s(self, run: Address, wait: Event) -> float:
        left_ms: int = await self.read(b"PTTL", self._heartbeat_key(run, wait.name))
        return (wait.heartbeat_s or 0) - (HEARTBEAT_S_MAX - left_ms / 1000)

    def reply(self, tx: Transaction, run: Address, key: str, outcome: Event | None) -> None:
        """Store the outcome of an update; None when it is sent."""
        stored = self.reply_key(run, key)
        row = b"" if outcome is None else self.to_row(tx, run.id, outcome, keep_ms=_REPLY_KEEP_MS)
        tx.execute("HSET", stored, "outcome", row)
        tx.execute("PEXPIRE", stored, _REPLY_KEEP_MS)

    def begin(self, tx: Transaction, info: RunInfo) -> None:
        """Wake a run that starts or restarts, and begin its time limit."""
        self.wake(tx, info)
        if info.timeout_s is not None:
            key, limit = time_limit_of(info)
            if info.restart_count:
                self.queue_of(info).cancel_in(tx, key)
            self.send(tx, info, Deliver(info.address, limit), delay_s=info.timeout_s, key=key)

    def wake(self, tx: Transaction, info: RunInfo, reason: WakeReason = "step", delay_s: float = 0) -> None:
        """Put the job that continues a run. For a step with limits, it is the permission for one attempt.

        A job that waits for a place has the turn of its run, so it has a key by which a cancellation removes it. Only a
        start or the end of an activation may put it: while another job with that key ran, the put would be ignored.
        """
        message, queue = Wake(info.address.id), self.queue_of(info)
        options: dict[str, Any] = {"delay": delay_s, "turn": message.id}
        key = f"{info.address.token}-place{info.restart_count}"
        if self.is_limited and reason != "cancel":
            self.lane(LIMITED_LANE).put_in(tx, message, group=info.group, key=info.address.token, again=True, **options)
        elif reason == "step":
            queue.put_in(tx, message, key=key, **options)
        else:
            if reason == "cancel":
                queue.cancel_in(tx, key)
            queue.put_in(tx, message, priority=URGENT, **options)

    def post(self, tx: Transaction, info: RunInfo, event: Event) -> None:
        """Put an input into the inbox. The transaction must have read that the run has not ended."""
        run_id = info.address.id
        tx.execute("RPUSH", self.key(run_id, "inbox"), self.to_row(tx, run_id, event))
        if event.type == "cancelled" and event.error is None:  # the time limit has an error
            tx.execute("HSET", self.key(run_id, "progress"), _CANCELLED_FIELD, 1)
        self.wake(tx, info, "cancel" if event.type == "cancelled" else "input")

    async def is_cancelled(self, run_id: str) -> bool:
        """Return whether a run that has not ended has got a cancellation, even if no worker has seen it."""
        return bool(await self.read(b"HEXISTS", self.key(run_id, "progress"), _CANCELLED_FIELD))

    def send(
        self,
        tx: Transaction,
        sender: RunInfo,
        message: Start | Deliver,
        *,
        delay_s: float = 0,
        key: str | None = None,
        turn: str | None = None,
    ) -> None:
        """Put the job for a message, with the options of `Queue.put`."""
        self.queue_of(sender).put_in(tx, message, delay=delay_s, key=key, turn=turn, priority=URGENT)

    async def postponed_to(self, info: RunInfo, key: str) -> float | None:
        """Return when the job of a timer will be due; None if it has been. In an outage it counts as not due."""
        with contextlib.suppress(*OUTAGES):
            job_id = await (queue := self.queue_of(info)).id_of(key)
            job = None if job_id is None else await stored_job(queue, job_id)
            return None if job is None or job.due_ms is None else job.due_ms / 1000
        return self.now()

    def unpause_for_cancellation(self, tx: Transaction, info: RunInfo) -> RunInfo:
        """Give a paused run back to the workers for its undo, unless that has failed. Return its new state."""
        if info.status != "paused" or (info.error is not None and info.error.type == UNDO_FAILED):
            return info
        running = msgspec.structs.replace(info, status="running", error=None)
        self.save(tx, running, info)
        return running

    def append(self, tx: Transaction, run_id: str, event: Event) -> bytes:
        """Append an event to the history, and return its stored form."""
        [row] = self.to_history(tx, run_id, [event])
        tx.execute("RPUSH", self.key(run_id, "history"), row)
        return row

    def to_history(self, tx: Transaction, run_id: str, events: Sequence[Event]) -> list[bytes]:
        """Return the stored form of events that are appended now."""
        now = self.now()
        return [self.to_row(tx, run_id, one if one.at else msgspec.structs.replace(one, at=now)) for one in events]

    def save(self, tx: Transaction, info: RunInfo, before: RunInfo | None) -> None:
        """Replace the state `before` of a run. If it has ended, start its retention and inform its parent.

        The transaction must be refused if it arrives twice, because it changes the counts of runs.
        """
        run_id, keep_ms = info.address.id, round(info.keep_s * 1000)
        info = msgspec.structs.replace(info, ended_at=self.now() if info.has_ended else None)
        result = self._store(tx, run_id, info.result) if len(info.result) > VALUE_BYTES_MAX else info.result
        tx.put(self.key(run_id, "run"), msgspec.json.encode(msgspec.structs.replace(info, result=result)))
        if before is not None:
            self.index.remove(tx, before)
        self.index.add(tx, info, *(("PX", keep_ms) if info.has_ended else ()))
        if info.status == "paused":
            log.error("pausing run %r of %r: %s", run_id, info.address.workflow, info.error)
        if not info.has_ended:
            return
        tx.execute("DEL", self.key(run_id, "inbox"), self.key(run_id, "progress"))
        if info.timeout_s is not None:
            self.queue_of(info).cancel_in(tx, time_limit_of(info)[0])
        if self.is_limited:  # a job that waits would use up the rate
            self.lane(LIMITED_LANE).cancel_in(tx, info.address.token)
        for key in (self.key(run_id, "run"), self.key(run_id, "history"), self.key(run_id, "output")):
            tx.execute("PEXPIRE", key, keep_ms)
        if info.parent:
            parent, path = info.parent
            name = info.address.workflow
            event = Event("failed" if info.error else "succeeded", path, "child", name, info.result, info.error)
            self.send(tx, info, Deliver(parent, event))


def now_of(db: Database) -> float:
    """Return the time of a client in seconds since 1970, with whole milliseconds."""
    return db.executor.env.clock.wall_ns() // 1_000_000 / 1000


def to_info(data: bytes) -> RunInfo:
    """Return the stored state of a run."""
    info: RunInfo = decode(data, RunInfo, "the state of a run")
    return info


def to_events(rows: Sequence[bytes]) -> list[Event]:
    """Return stored events. Large values are still references; see `Records.load`."""
    return [decode(row.removeprefix(HAS_REFERENCE), Event, "an event") for row in rows]


def key_of(run: Address, path: str) -> str:
    """Return a name for an operation that no other operation has."""
    return f"{run.token}-{path}"


def time_limit_of(info: RunInfo) -> tuple[str, Event]:
    """Return the key of the job that ends a run at its `timeout`, and the input that it delivers."""
    error = Error("TimeoutError", f"the run did not end within {info.timeout_s:,.10g} s")
    return f"{info.address.token}-timeout", Event("cancelled", error=error)


def heartbeat_timer_of(run: Address, path: str) -> str:
    """Return the key of the job that checks the heartbeats of a wait."""
    return f"{key_of(run, path)}-heartbeat"


def _digest(run: Address, name: str) -> bytes:
    return b"-" + hashlib.blake2b(key_of(run, name).encode(), digest_size=16).hexdigest().encode()


def child_address(parent: Address, event: Event) -> Address:
    """Return the child that an event is about."""
    key = key_of(parent, event.path)
    return Address(event.name.partition("{")[0], key, hashlib.blake2b(key.encode(), digest_size=16).hexdigest())


def timer_of(event: Event) -> Event:
    """Return the input that ends the delay of an event."""
    if event.type == "delayed":
        return Event("retried", event.path, event.kind, event.name, attempt=event.attempt + 1)
    return Event(
        "expired" if event.kind in {"signal", "condition"} else "succeeded", event.path, event.kind, event.name
    )
