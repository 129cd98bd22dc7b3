"""The jobs of one queue.

States      delayed → blocked (waits for its turn) → ready or suspect → running → removed, delayed or failed.
Invariants  A job is counted in exactly one state. Unless it is blocked or running, it is in the index of that state,
            or waits in its group (`limits.py`).
            A job with a turn is in the index of turns from when it is first due until it is removed or has failed;
            all but the first job of a turn are blocked.
"""

import struct
from functools import cached_property, partial
from itertools import islice, takewhile
from typing import Annotated, Final, Literal, TypeAlias, TypeVar, get_args

import msgspec
from msgspec.structs import astuple

from quorate.base.common.backend import Change
from quorate.base.common.bodies import BodyCodec
from quorate.base.common.queue_messages import (
    BLOB_GRACE_MS,
    HEADER_PREFIX,
    KEPT_MS,
    PRIORITY_MAX,
    NewJob,
    Policy,
    blob_prefix,
    from_reference,
    parts_prefix,
    size_of,
)
from quorate.base.common.reply import CommandError, printable
from quorate.base.datatypes.values import Hash, List
from quorate.kernel import Malformed
from quorate.node.store.queues.bundles import ID_COUNT, Bundles
from quorate.node.store.queues.index import Edits, Index
from quorate.node.store.queues.limits import Groups, Limiting, Waiting
from quorate.node.store.state.space import Space

T = TypeVar("T")
State: TypeAlias = Literal["delayed", "blocked", "ready", "suspect", "running", "failed"]

FREE_LOSS_COUNT: Final = 2
"""A job may lose this many workers without blame. Then it is a suspect, and further losses are failed attempts."""
DELETING: Final = b"deleting"
"""Replaces the header while the other keys of a queue are removed."""
JOB_COST: Final = 25
"""Cost of one change of a job's state; see `KeyValueStore.spend`."""
# Longer payloads have a key of their own, so that a change of state does not copy them.
_INLINE_BYTES_MAX: Final = 1_024
_QUEUE_BYTES_MAX: Final = 200
_KEPT_BYTES_FORMAT: Final = 7
_EARLY_RANK_FORMAT: Final = 7
# Counted for a dead letter, beside its payload and its error.
_RECORD_BYTES: Final = 200
_STATES: Final[tuple[State, ...]] = get_args(State)
# Every item of an index ends with the id of its job.
_PAIR: Final = struct.Struct(">QQ")
_RANKED: Final = struct.Struct(">HQQ")


class _PlainRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A stored job of formats 1 and 2."""

    id: int
    given: NewJob
    # By the queue's clock: when it is due, or when a failed job is removed.
    due_ms: int
    state: State = "delayed"
    # Its place among the ready jobs, from its put on. With a turn, or before format 7, it is 0 until the job is due.
    rank: int = 0
    failure_count: int = 0
    # Workers that it lost without blame.
    loss_count: int = 0
    error: bytes = b""
    # Its last delivery.
    worker: bytes = b""
    step: int = 0

    @property
    def item(self) -> bytes:
        """Its item in the index of its state."""
        if self.state in ("delayed", "failed"):
            return _PAIR.pack(self.due_ms, self.id)
        return _RANKED.pack(PRIORITY_MAX - self.given.priority, self.rank, self.id)

    @property
    def turn_prefix(self) -> bytes:
        """The prefix of the items of its turn."""
        return bytes((len(self.given.turn),)) + self.given.turn


class Record(_PlainRecord):
    """A stored job."""

    group: bytes = b""


class Seat(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """What a queue knows about a worker."""

    epoch: int
    step: int = 0
    # How many jobs it waits for; 0 once it has been woken. From format 4, waking it for a share makes this negative
    # instead, and `alarm_ms` the negative time until which the share is kept.
    free_count: int = 0
    # When it will ask again for a delayed job; 0: it has no timer.
    alarm_ms: int = 0
    # The id of the suspect that it runs, or 0.
    suspect: int = 0
    is_leaving: bool = False


class _PlainHeader(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A header of formats 1 and 2."""

    counts: Annotated[dict[State, int], msgspec.Meta(min_length=len(_STATES))]
    done_count: int = 0
    last_id: int = 0
    last_rank: int = 0
    # The queue's clock, and the store's `elapsed_ms` when it was last advanced.
    now_ms: int = 0
    wall_ms: int = 0
    policy: Policy = Policy()
    # The worker whose last step is oldest comes first.
    seats: dict[bytes, Seat] = {}


class Header(_PlainHeader):
    """The state of a queue without its jobs."""

    limiting: Limiting | None = None


_HEADERS: Final = BodyCodec(Header)
_RECORDS: Final = BodyCodec(Record)
_BUNDLES: Final = BodyCodec(dict[int, Record])
_PLAIN_HEADERS: Final = BodyCodec(_PlainHeader)
_PLAIN_RECORDS: Final = BodyCodec(_PlainRecord)


def _encode_plain(value: Header | Record) -> bytes:
    """Leave out the last field, which formats 1 and 2 do not have."""
    return _RECORDS.encode(astuple(value)[:-1])


def _read_header(space: Space, data: bytes) -> Header:
    if space.store.format >= 3:
        return unpack(space, _HEADERS, data, "the stored queue")
    return Header(*astuple(unpack(space, _PLAIN_HEADERS, data, "the stored queue")))


def unpack(space: Space, codec: BodyCodec[T], data: bytes, what: str) -> T:
    """Decode an argument or a stored value. Raise CommandError if it is invalid."""
    try:
        return codec.decode(data, space.store.format)
    except Malformed as cause:
        raise CommandError("ERR", f"{what} is missing or invalid") from cause


def due_end(now_ms: int) -> bytes:
    """Return the item below which delayed and failed jobs are due, at a time of the queue's clock."""
    return _PAIR.pack(now_ms + 1, 0)


def check_queue(key: bytes) -> None:
    """Raise CommandError unless a key names a queue."""
    if not key.startswith(HEADER_PREFIX + b"{") or not key.endswith(b"}") or len(key) > _QUEUE_BYTES_MAX:
        raise CommandError("ERR", f"a queue must be named like 'quorate:queues:{{mail}}', got {printable(key)!r}")


class Jobs:
    """A queue during one command. A command that changes it begins with `advance` and ends with `save`."""

    def __init__(self, space: Space, key: bytes) -> None:
        check_queue(key)
        self.space = space
        self.key = key
        self.prefix = parts_prefix(key)
        data = space.value(key, bytes)
        if data == DELETING:
            raise CommandError("ERR", f"{printable(key)!r} is being deleted; if that was interrupted, delete it again")
        self.header = _read_header(space, data) if data else Header(dict.fromkeys(_STATES, 0))
        self._encode = _RECORDS.encode if space.store.format >= 3 else _encode_plain
        self._lists = Edits(space, self.prefix, List)
        self.indexes: dict[str, Index] = {
            state: Index(self._lists, state.encode()) for state in ("delayed", "ready", "suspect", "failed")
        }
        self.turns = Index(self._lists, b"turns")
        # Worker → ids of its jobs.
        self.running = Edits(space, self.prefix + b"running:", Hash)
        self.bundles = Bundles(space, self.prefix, partial(unpack, space, _BUNDLES, what="a bundle"), _BUNDLES.encode)

    @cached_property
    def groups(self) -> Groups:
        """The limits and groups. From the first use on, the header has `limiting`."""
        limiting = self.header.limiting = self.header.limiting or Limiting()
        return Groups(self.space, self.prefix, self._lists, self.indexes, limiting, self._waiting_state)

    def _waiting_state(self, item: bytes) -> Waiting:
        return "suspect" if self.at(item).state == "suspect" else "ready"

    def save(self) -> None:
        """Store the header and the indexes."""
        self._lists.save()
        self.running.save()
        self.bundles.save()
        self.space.put(self.key, self._encode(self.header))

    def advance(self, job_count_max: int) -> None:
        """Advance the clock, admit due jobs, and remove failed jobs after their retention."""
        header, wall_ms = self.header, self.space.store.elapsed_ms
        since, before_ms, after_ms = self.space.store.log_time.confirmed
        if header.wall_ms <= before_ms < after_ms:
            self._spare_provisional(since, after_ms - before_ms)
        header.now_ms += max(0, wall_ms - header.wall_ms)
        header.wall_ms = wall_ms
        for item in self._due("delayed", job_count_max):
            self.admit(self.detach(self.at(item)))
        for item in self._due("failed", job_count_max):
            self.remove(self.detach(self.at(item)))

    def _note_provisional(self, job_id: int) -> None:
        """Record the first delayed job that is put while the stamps are provisional."""
        since, key = self.space.store.log_time.provisional_since, self.prefix + b"provisional"
        if since is not None and not self.space.value(key, bytes).startswith(since.to_bytes(8)):
            self.space.put(key, _PAIR.pack(since, job_id))

    def _spare_provisional(self, since: int, step_ms: int) -> None:
        """Postpone the jobs that were put after the clock had jumped: they have not waited for the time of the jump."""
        key = self.prefix + b"provisional"
        noted = self.space.value(key, bytes)
        if noted.startswith(since.to_bytes(8)):
            for job_id in range(int.from_bytes(noted[8:16]), self.header.last_id + 1):
                if (job := self.find(job_id)) is not None and job.state == "delayed":
                    self.detach(job).due_ms += step_ms
                    self.attach(job, "delayed")
        self.space.delete(key)

    def _due(self, state: State, count_max: int) -> list[bytes]:
        if not self.header.counts[state]:
            return []
        return list(islice(takewhile(due_end(self.header.now_ms).__gt__, self.indexes[state].items()), count_max))

    def next_due_ms(self) -> int | None:
        """Return when the first delayed job is due, or None."""
        item = self.indexes["delayed"].first() if self.header.counts["delayed"] else None
        return None if item is None else int.from_bytes(item[:8])

    def find(self, job_id: int) -> Record | None:
        """Return a job, or None."""
        if (job := self.bundles[job_id // ID_COUNT].get(job_id)) is not None:
            return job
        data = self.space.value(b"%bjob:%d" % (self.prefix, job_id), bytes)
        if not data:
            return None
        if self.space.store.format >= 3:
            return unpack(self.space, _RECORDS, data, "a stored job")
        return Record(*astuple(unpack(self.space, _PLAIN_RECORDS, data, "a stored job")))

    def at(self, item: bytes) -> Record:
        """Return the job of an item of an index."""
        job = self.find(int.from_bytes(item[-8:]))
        if job is None:
            raise CommandError("ERR", f"a client has deleted keys of {printable(self.key)!r}; delete the queue")
        return job

    def id_of(self, key: bytes) -> int:
        """Return the id of the job that was put with a deduplication key, or 0."""
        return int.from_bytes(self.space.value(self.prefix + b"key:" + key, bytes)[:8])

    def payload(self, job: Record) -> bytes:
        """Return the payload of a job."""
        return job.given.payload or self.space.value(self._payload_key(job), bytes)

    def _payload_key(self, job: Record) -> bytes:
        return b"%bpayload:%d" % (self.prefix, job.id)

    def detach(self, job: Record) -> Record:
        """Take a job out of its state and return it. The caller gives it another state or removes it."""
        self.space.store.element_count += JOB_COST
        self.header.counts[job.state] -= 1
        if job.state == "failed":
            self._count_kept(job, -1)
        if job.group and job.state == "running":
            self.groups.end(job.group)
        elif job.group and job.state in ("ready", "suspect"):
            self.groups.remove(job.group, job.item, job.state)
        elif job.state in self.indexes:
            self.indexes[job.state].remove(job.item)
        return job

    def attach(self, job: Record, state: State) -> None:
        """Store a new or detached job in a state."""
        self.space.store.element_count += JOB_COST
        job.state = state
        self.header.counts[state] += 1
        if state == "failed":
            self._count_kept(job, 1)
        if job.group and state == "running":
            self.groups.start(job.group, self.header.now_ms)
        elif job.group and state in ("ready", "suspect"):
            self.groups.add(job.group, job.item, state)
        elif state in self.indexes:
            self.indexes[state].add(job.item)
        self._write(job)

    @property
    def kept_bytes(self) -> int:
        """The size of the dead letters that do not expire. Those from before format 7 are missing."""
        return int.from_bytes(self.space.value(self.prefix + b"kept", bytes)[:8]) if self.header.counts["failed"] else 0

    def _count_kept(self, job: Record, sign: int) -> None:
        if self.space.store.format < _KEPT_BYTES_FORMAT:
            return
        size_bytes = size_of(self.payload(job)) + len(job.error) + _RECORD_BYTES if job.due_ms >= KEPT_MS else 0
        if self.header.counts["failed"] and (total_bytes := self.kept_bytes + sign * size_bytes) > 0:
            self.space.put(self.prefix + b"kept", total_bytes.to_bytes(8))
        else:
            self.space.delete(self.prefix + b"kept")

    def _write(self, job: Record) -> None:
        if job.id in (bundle := self.bundles[number := job.id // ID_COUNT]):
            self.bundles.changed[number] = None
            if job.state in ("ready", "running"):
                return
            del bundle[job.id]
        self.space.put(b"%bjob:%d" % (self.prefix, job.id), self._encode(job))

    def put(self, given: NewJob, group: bytes = b"") -> int:
        """Add a job and return its id; or the id of the earlier job with its key."""
        if given.key and (earlier := self.id_of(given.key)):
            return earlier
        self.header.last_id += 1
        job = Record(self.header.last_id, given, self.header.now_ms + given.delay_ms, group=group)
        if given.key:
            self.space.put(self.prefix + b"key:" + given.key, job.id.to_bytes(8))
        self._store_payload(job)
        if not given.turn and self.space.store.format >= _EARLY_RANK_FORMAT:  # a later bulk must not pass it
            job.rank = self.header.last_rank = self.header.last_rank + 1
        # A job must not overtake a job of its turn that is due but not admitted yet.
        if given.delay_ms or (given.turn and self._due("delayed", 1)):
            self._note_provisional(job.id)
            self.attach(job, "delayed")
        else:
            self.admit(job)
        return job.id

    def _store_payload(self, job: Record) -> None:
        self._keep_blob(job, 0)
        if len(job.given.payload) > _INLINE_BYTES_MAX:
            self.space.put(self._payload_key(job), job.given.payload)
            job.given.payload = b""

    def _drop_payload(self, job: Record) -> None:
        if not job.given.payload:
            self.space.delete(self._payload_key(job))
        self._keep_blob(job, self.space.store.time_ms + BLOB_GRACE_MS)

    def put_again(self, given: NewJob, group: bytes) -> int:
        """Return the id of a job with this key and payload that has yet to begin. From format 4."""
        given.turn = given.turn or b"=" + given.key[:32]
        earlier = self.find(self.id_of(given.key))
        if earlier is not None and earlier.given.key and earlier.state != "running":
            self._drop_payload(earlier)
            earlier.given.payload = given.payload
            self._store_payload(earlier)
            self._write(earlier)
            return earlier.id
        if earlier is not None and earlier.state == "running":  # it passes its key on, and has the turn until its end
            earlier.given.key = b""
            if not earlier.given.turn and not self.turns.first(bytes((len(given.turn),)) + given.turn):
                earlier.given.turn = given.turn
                self.turns.add(earlier.turn_prefix + _PAIR.pack(earlier.rank, earlier.id))
            self._write(earlier)
        self.space.delete(self.prefix + b"key:" + given.key)
        return self.put(given, group)

    def put_bundled(self, jobs: list[NewJob]) -> range:
        """Add jobs for which `may_bundle` holds, and return their ids."""
        header, bundles = self.header, self.bundles
        ids = range(header.last_id + 1, header.last_id + 1 + len(jobs))
        ranks = range(header.last_rank + 1, header.last_rank + 1 + len(jobs))
        for job_id, given, rank in zip(ids, jobs, ranks, strict=True):
            bundles[job_id // ID_COUNT][job_id] = Record(job_id, given, header.now_ms, "ready", rank)
        bundles.changed |= dict.fromkeys(range(ids[0] // ID_COUNT, ids[-1] // ID_COUNT + 1))
        self.indexes["ready"].extend(list(map(partial(_RANKED.pack, PRIORITY_MAX - jobs[0].priority), ranks, ids)))
        header.last_id, header.last_rank = ids[-1], ranks[-1]
        header.counts["ready"] += len(jobs)
        self.space.store.element_count += JOB_COST * len(jobs)
        return ids

    def admit(self, job: Record) -> None:
        """Offer a detached job to the workers, unless it must wait for its turn."""
        is_suspect = job.loss_count == FREE_LOSS_COUNT and self.header.policy.attempt_count
        state: State = "suspect" if is_suspect else "ready"
        if not job.rank:
            job.rank = self.header.last_rank = self.header.last_rank + 1
            if job.given.turn:
                if self.turns.first(job.turn_prefix):
                    state = "blocked"
                self.turns.add(job.turn_prefix + _PAIR.pack(job.rank, job.id))
        self.attach(job, state)

    def make_due(self, job: Record) -> None:
        """Like `admit`, but the job does not overtake one of its turn that is due and not admitted yet."""
        if job.given.turn and not job.rank and self.space.store.format >= 3 and self._due("delayed", 1):
            job.due_ms = self.header.now_ms
            self.attach(job, "delayed")
        else:
            self.admit(job)

    def postpone(self, job: Record, delay_ms: int) -> None:
        """Delay a detached job by a random time between half and all of `delay_ms`. It keeps its turn."""
        job.due_ms = self.header.now_ms + delay_ms - self.space.store.stream().below(delay_ms // 2 + 1)
        self.attach(job, "delayed")

    def fail(self, job: Record, error: bytes, *, is_final: bool = False) -> None:
        """Count a failed attempt of a detached job. Retry it later, or keep it as a dead letter."""
        policy = self.header.policy
        job.failure_count += 1
        job.error = error
        if is_final or 0 < policy.attempt_count <= job.failure_count:
            self._release(job, policy.keep_keys_ms)
            job.due_ms = self.header.now_ms + policy.keep_failed_ms
            self.attach(job, "failed")
        else:
            self.postpone(job, min(policy.backoff_ms_min << min(job.failure_count - 1, 48), policy.backoff_ms_max))

    def remove(self, job: Record, keep_key_ms: int = 0) -> None:
        """Remove a detached job."""
        if self.bundles[number := job.id // ID_COUNT].pop(job.id, None) is not None:
            self.bundles.changed[number] = None
            self._report_removal(job)
            return
        self._release(job, keep_key_ms)
        self.space.remove(b"%bjob:%d" % (self.prefix, job.id))
        self._drop_payload(job)

    def _report_removal(self, job: Record) -> None:
        """Wake the clients that wait for the end of a job that had no key of its own."""
        if (store := self.space.store).on_change is not None:
            store.on_change(Change(store.revision + 1, self.space.db, b"%bjob:%d" % (self.prefix, job.id), "delete"))

    def _keep_blob(self, job: Record, expires_ms: int) -> None:
        """If a job has a large payload, set the end of its lease; 0: never. Clients collect it after that."""
        if (reference := from_reference(job.given.payload)) and self.space.store.format >= 3:
            key = blob_prefix(self.key) + b"until:" + reference[0]
            if self.space.value(key, bytes):
                self.space.put(key, b"job", expires_ms)  # so a commit that is sent twice cannot put a second job

    def _release(self, job: Record, keep_key_ms: int) -> None:
        """Pass a job's turn on, and begin the retention of its deduplication key."""
        if job.given.turn and job.rank:
            self.turns.remove(job.turn_prefix + _PAIR.pack(job.rank, job.id))
            if job.state != "blocked" and (following := self.turns.first(job.turn_prefix)):
                self.admit(self.detach(self.at(following)))
        if job.given.key:
            key = self.prefix + b"key:" + job.given.key
            if keep_key_ms:
                self.space.put(key, job.id.to_bytes(8), self.space.store.time_ms + keep_key_ms)
            else:
                self.space.delete(key)
        job.rank, job.given.key = 0, b""
