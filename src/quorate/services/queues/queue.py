"""A durable queue, as producers and operators use it."""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from typing import Any, ClassVar, Final, NamedTuple, TypeVar, overload

from quorate.base.common import queue_messages as messages
from quorate.client import Database, SqlConnection, Transaction, add_command
from quorate.kernel.errors import UsageError
from quorate.services.batches import PayloadBatch
from quorate.services.objects.payloads import Payloads
from quorate.services.queues.lookup import Counts, JobInfo, JobPage, _digest, find_job, list_jobs, wait_for_result
from quorate.services.queues.puts import put_command, send_put
from quorate.services.queues.worker import Handler, Worker
from quorate.services.scopes import Project, project_of
from quorate.services.telemetry import observe, traceparent
from quorate.services.tickets.calls import CommandCall, NewTicket, PutCall, line_of
from quorate.services.tickets.jobs import ticket_of
from quorate.services.tickets.sources import outbox_of, registry, wait_for_own_offers
from quorate.services.values import PAYLOAD_BYTES_MAX, Span, check_integer, check_name, decode, to_seconds

T = TypeVar("T")

ATTEMPT_COUNT_MAX: Final = 1_000_000
_LIMIT_MAX: Final = 1_000_000_000
# A running job of these queues is what continues a run or a schedule.
_SERVICE_PREFIXES: Final = ("workflow.", "schedule.")


@dataclass(frozen=True, kw_only=True)
class Limit:
    """A limit over all workers of a queue. Every attempt counts.

    The queue keeps it until a worker declares another limit, or `Limit.NONE`.

    Args:
        concurrency: At most this many jobs run at the same time.
        rate: At most this many jobs start in any span of the length `per`.
        per: See `rate`.
    """

    concurrency: int | None = None
    rate: int | None = None
    per: Span = 1
    NONE: ClassVar["Limit"]


Limit.NONE = Limit()


def _to_limit(limit: Limit | None, what: str) -> messages.Limit | None:
    if limit is None:
        return None
    if limit is Limit.NONE:
        return messages.Limit()
    if not isinstance(limit, Limit) or (limit.concurrency is None and limit.rate is None):
        raise UsageError(f"{what} must be Limit.NONE, or like Limit(concurrency=5) or Limit(rate=100), got {limit!r}")
    concurrency, rate = (
        0 if count is None else check_integer(count, f"the {name} of {what}", 1, _LIMIT_MAX)
        for name, count in (("concurrency", limit.concurrency), ("rate", limit.rate))
    )
    return messages.Limit(concurrency, rate, _to_ms(limit.per, "per", 0.001) if rate else 0)


class FailedJob(NamedTuple):
    """A dead letter: a job that was dropped or has no attempts left."""

    id: int
    payload: Any
    attempts: int
    error: str


def _to_ms(span: Span, what: str, least: float = 0.0) -> int:
    return round(to_seconds(span, what, least=least) * 1000)


class Queue:
    """Jobs that run at least once. What they write through `job.tx` is applied exactly once.

    Args:
        db: The cluster.
        name: The name of the queue.
        attempts: After this many failures a job becomes a dead letter; None for no limit.
        backoff: The wait after the first failure, and the limit up to which it doubles. Each is shortened at random by
            up to half, so that jobs that failed together do not retry together.
        keep_failed: How long dead letters are kept; None: until they are retried or discarded.
        keep_keys: How long the `key` of a finished job still prevents another put.
        capacity: A put raises QueueFull if the queue would have more unfinished jobs. This is the only setting that
            producers apply; workers apply the others.
        keep_results: How long `result` returns what a handler has returned; None stores nothing. Dead letters are kept
            at least as long.
        limit: A limit for all jobs together. None keeps the one that another worker has declared.
        group_limit: A limit for the jobs of each `group`, with the same meaning of None.
        shared: Let a worker with a PostgreSQL of its own run the jobs that have committed in another one.
    """

    def __init__(
        self,
        db: Database,
        name: str,
        *,
        attempts: int | None = 5,
        backoff: tuple[Span, Span] = (1, 600),
        keep_failed: Span | None = None,
        keep_keys: Span = "1h",
        capacity: int = messages.CAPACITY_MAX,
        keep_results: Span | None = None,
        limit: Limit | None = None,
        group_limit: Limit | None = None,
        shared: bool = False,
    ) -> None:
        if "}" in messages.split_lane(check_name(name, "the name of a queue"))[0]:
            raise UsageError(f"the name of a queue must not contain '}}', got {name!r}")
        if not isinstance(backoff, tuple | list) or len(backoff) != 2:
            raise UsageError(f"backoff must be the first and the longest wait, such as (1, 600), got {backoff!r}")
        first_ms = _to_ms(backoff[0], "the first backoff", 0.001)
        self.db = db
        self.name = name
        self._is_shared = shared
        self._payloads_by_key: dict[bytes, Payloads] = {}
        self.keep_results_ms = 0 if keep_results is None else _to_ms(keep_results, "keep_results", 1)
        limits = messages.Declared(_to_limit(limit, "limit"), _to_limit(group_limit, "group_limit"))
        self.limits = limits if limit or group_limit else None
        self.policy = messages.Policy(
            0 if attempts is None else check_integer(attempts, "attempts", 1, ATTEMPT_COUNT_MAX),
            first_ms,
            _to_ms(backoff[1], "the longest backoff", first_ms / 1000),
            max(messages.KEPT_MS if keep_failed is None else _to_ms(keep_failed, "keep_failed"), self.keep_results_ms),
            _to_ms(keep_keys, "keep_keys"),
        )
        self._capacity = check_integer(capacity, "capacity", 1, messages.CAPACITY_MAX)

    @property
    def _project(self) -> Project:
        return project_of(self.db)

    @property
    def key(self) -> bytes:
        """The key that names it in commands."""
        return messages.key_of(self._project.stored_name(self.name))

    @property
    def _plain_key(self) -> bytes:
        """The key for a ticket, which must not wait for the cluster; see `tickets/names.py`."""
        return messages.key_of(self.name)

    @property
    def payloads(self) -> Payloads:
        """The payloads and results that are stored in chunks."""
        if (key := self.key) not in self._payloads_by_key:
            self._payloads_by_key[key] = Payloads(self.db, key)
        return self._payloads_by_key[key]

    async def put(
        self,
        payload: object,
        *,
        delay: Span = 0,
        key: str | None = None,
        turn: str | None = None,
        priority: int = 0,
        group: str | None = None,
        again: bool = False,
    ) -> int:
        """Add a job and return its id.

        Args:
            payload: Any value that JSON can hold, including dataclasses. Above 1 MiB it is stored in chunks.
            delay: The job is due after this time.
            key: If a job with this key is unfinished, or finished within `keep_keys`, add nothing and return its id.
            turn: Jobs with the same turn run one at a time, in the order in which they become due.
            priority: Among the jobs that are ready, higher priorities run first.
            group: Jobs with the same group, such as the name of a customer, share the `group_limit`.
            again: Make sure that a job with this `key` begins after this call. One that waits gets this payload, and
                one that runs or has finished is followed by another.
        """
        return (await self._put_now([payload], delay, key, turn, priority, group, again=again))[0]

    async def put_many(
        self,
        payloads: Iterable[object] | AsyncIterable[object],
        *,
        delay: Span = 0,
        turn: str | None = None,
        priority: int = 0,
        group: str | None = None,
    ) -> list[int]:
        """Add up to 1,000 jobs, all or none, and return their ids. Those up to 1 MiB may have 1 MiB in total."""
        return await self._put_now(await PayloadBatch.of_any(payloads), delay, None, turn, priority, group)

    async def _put_now(self, payloads: Iterable[object], *options: Any, again: bool = False) -> list[int]:
        ids: list[int]
        with observe("queue.put", self.name):
            command = self._put(tx := self.db.transaction(), payloads, *options, again=again)
            if tx.is_empty:  # no payload is large
                ids = await send_put(self.db, command)
            else:
                tx.execute(*command)
                [ids] = await tx.commit()
        return ids

    def put_in(
        self,
        tx: Transaction | SqlConnection,
        payload: object,
        *,
        delay: Span = 0,
        key: str | None = None,
        turn: str | None = None,
        priority: int = 0,
        group: str | None = None,
        again: bool = False,
    ) -> None:
        """Add a job when a transaction is applied. If the queue is full, none of the transaction is applied."""
        if outbox := outbox_of(tx):
            call = self._call_of(delay, key, turn, priority, group, again=again)
            call.project = self._project.name_for(self.name)
            # A job may have both a key and a turn, so all jobs with either share one line.
            line = line_of(self._plain_key) if call.key or call.turn else ""
            outbox.add(NewTicket(call, PayloadBatch.encode(payload), line))
        else:
            add_command(tx, *self._put(tx, [payload], delay, key, turn, priority, group, again=again))

    def _put(
        self,
        tx: Transaction | SqlConnection,
        payloads: Iterable[object],
        delay: Span,
        key: str | None,
        turn: str | None,
        priority: int,
        group: str | None,
        *,
        again: bool = False,
    ) -> list[bytes]:
        call = self._call_of(delay, key, turn, priority, group, again=again)
        options = (call.delay_ms, call.key, call.turn, call.priority, call.traceparent)
        encoded = PayloadBatch.of(payloads)
        stored = (self.payloads.store(tx, data) if len(data) > PAYLOAD_BYTES_MAX else data for data in encoded)
        jobs = [messages.NewJob(data, *options) for data in stored]
        return put_command(self.key, messages.Put(self._capacity, jobs), call.group, is_again=again)

    def _call_of(
        self, delay: Span, key: str | None, turn: str | None, priority: int, group: str | None, *, again: bool = False
    ) -> PutCall:
        """Return the checked options of a put."""
        if again and key is None:
            raise UsageError("again=True needs a key")
        return PutCall(
            queue=self.name,
            capacity=self._capacity,
            priority=check_integer(priority, "priority", -messages.PRIORITY_MAX, messages.PRIORITY_MAX),
            delay_ms=_to_ms(delay, "delay"),
            key=_digest(key, "key"),
            turn=_digest(turn, "turn"),
            traceparent=traceparent().encode(),
            group=b"" if group is None else check_name(group, "group").encode(),
            is_again=bool(again),
        )

    @overload
    async def result(self, job_id: int, kind: type[T], *, timeout: Span | None = None) -> T: ...
    @overload
    async def result(self, job_id: int, kind: Any = Any, *, timeout: Span | None = None) -> Any: ...
    async def result(self, job_id: int, kind: Any = Any, *, timeout: Span | None = None) -> Any:
        """Wait until a job has ended, also through outages of the cluster, and return its result as a `kind`.

        Raises:
            JobFailed: It is a dead letter.
            Refused: It was cancelled or never put, or its result is not kept.
            TimeoutError: It has not ended within `timeout`, and continues.
        """
        return await wait_for_result(self, job_id, kind, None if timeout is None else to_seconds(timeout, "timeout"))

    async def job(self, job_id: int) -> JobInfo | None:
        """Return a job in any state; None if it has ended and nothing of it is kept."""
        return await find_job(self, job_id)

    async def id_of(self, key: str) -> int | None:
        """Return the id of the job that was put with a key; None if there is none, or `keep_keys` has passed."""
        await wait_for_own_offers()
        found = await self.db.get(self._key_of_id(key))
        return None if found is None else int.from_bytes(found)

    def _key_of_id(self, key: str) -> bytes:
        return messages.parts_prefix(self.key) + b"key:" + _digest(key, "key")

    async def jobs(self, state: messages.JobState, *, limit: int = 100, cursor: str | None = None) -> JobPage:
        """Return a page of the jobs in a state other than "done". Pass its `cursor` to get the next one.

        The order is not that in which they will run.
        """
        return await list_jobs(self, state, check_integer(limit, "limit", 1, messages.BATCH_COUNT_MAX), cursor)

    async def run_now(self, job_id: int) -> bool:
        """End the delay of a job, or its wait for a retry. Return whether it was delayed."""
        return bool(await self.db.execute("QUORATE.QRUNNOW", self.key, check_integer(job_id, "the id of a job", 1)))

    async def cancel(self, job: int | str, *, running: bool = False) -> bool:
        """Remove a waiting job by its id or key, and free its key. Return whether a job was cancelled.

        Args:
            job: Its id or key.
            running: Also cancel it if it runs. Its handler is cancelled, `job.tx` is refused, and it is not repeated.
        """
        command = self._cancel(self.key, job, running=running)
        ticket_id = ""
        if any(source.is_postgresql for source in registry.sources):
            ticket_id = await ticket_of(self, job if isinstance(job, int) else await self.id_of(job))
        is_cancelled = bool(await self.db.execute(*command))
        if is_cancelled and ticket_id:  # so that it stays cancelled if the cluster loses its data
            for source in registry.sources:
                source.wake([ticket_id])
        return is_cancelled

    def cancel_in(self, tx: Transaction | SqlConnection, job: int | str, *, running: bool = False) -> None:
        """Like `cancel`, when a transaction is applied."""
        if outbox := outbox_of(tx):
            key = self._plain_key
            *args, which = self._cancel(key, job, running=running)
            call = CommandCall(messages.parts_prefix(key), args, project=self._project.name_for(self.name))
            outbox.add(NewTicket(call, which, line_of(key)))
        else:
            add_command(tx, *self._cancel(self.key, job, running=running))

    def _cancel(self, key: bytes, job: int | str, *, running: bool) -> list[bytes]:
        if running and self.name.startswith(_SERVICE_PREFIXES):
            raise UsageError(f"a running job of {self.name!r} cannot be cancelled; cancel the run or end the schedule")
        which = [b"ID", b"%d" % job] if isinstance(job, int) else [b"KEY", _digest(job, "key")]
        return [b"QUORATE.QABORT" if running else b"QUORATE.QCANCEL", key, *which]

    async def pause(self) -> bool:
        """Start no more jobs until `resume`, on any worker. Puts and running jobs go on. Return whether this is new."""
        return bool(await self.db.execute("QUORATE.QPAUSE", self.key, 1))

    async def resume(self) -> bool:
        """End a pause. Return whether there was one."""
        return bool(await self.db.execute("QUORATE.QPAUSE", self.key, 0))

    async def is_paused(self) -> bool:
        """Return whether the queue starts no jobs."""
        return await self.db.get(messages.paused_key(self.key)) is not None

    async def counts(self) -> Counts:
        """Return the numbers of jobs by state."""
        counts = await self.db.executor.read([b"QUORATE.QCOUNTS", self.key], "linearizable")
        return Counts(*(counts[name.encode()] for name in Counts._fields))

    async def failed(self) -> AsyncIterator[FailedJob]:
        """Yield the dead letters, oldest first. It yields at most as many as there were at its start."""
        # Without the limit, a loop that retries jobs which fail again would never end.
        cursor, left_count = b"", (await self.counts()).failed
        while left_count > 0 and (
            page := await self.db.executor.read([b"QUORATE.QFAILED", self.key, cursor], "linearizable")
        ):
            for _, job_id, payload, attempts, error in page[:left_count]:
                data = await self.payloads.load(payload, f"the payload of job {job_id}")
                shown = decode(data, Any, "the payload", find_classes=False)
                yield FailedJob(job_id, shown, attempts, error.decode(errors="replace"))
            cursor, left_count = page[-1][0], left_count - len(page)

    async def retry(self, job_id: int) -> bool:
        """Put a dead letter at the end of the queue with all its attempts. Return whether it existed."""
        return bool(await self.db.execute("QUORATE.QRETRY", self.key, "ID", job_id))

    async def discard(self, job_id: int) -> bool:
        """Remove a dead letter. Return whether it existed."""
        return bool(await self.db.execute("QUORATE.QDISCARD", self.key, "ID", job_id))

    async def delete(self) -> None:
        """Remove the queue with all its jobs. After an error, call it again: the queue is unusable until then."""
        cursor = b""
        while cursor := await self.db.execute("QUORATE.QDELETE", self.key, cursor):
            pass

    def worker(
        self, *, concurrency: int = 20, lease: Span = 15, timeout: Span | None = None
    ) -> Callable[[Handler], Worker]:
        """Return a decorator that runs `async def handle(job: Job[T])` for jobs, until it is stopped.

        Args:
            concurrency: How many jobs this worker runs at the same time.
            lease: After this time its jobs go to other workers if this process is gone. Jobs may take longer.
            timeout: Then the handler is cancelled, and the attempt fails. A thread keeps its job until it has ended,
                or until `quorate worker` has replaced its process.
        """
        check_integer(concurrency, "concurrency", 1, messages.BATCH_COUNT_MAX)
        timeout_s = None if timeout is None else to_seconds(timeout, "timeout", least=0.001)
        return lambda handler: Worker(self, handler, concurrency, to_seconds(lease, "lease"), timeout_s)


async def queue_names(db: Database) -> list[str]:
    """Return the names of all queues that have been used."""
    stored = [messages.name_of(item.key) async for item in db.scan(messages.HEADER_PREFIX)]
    return project_of(db).visible_names(stored)
