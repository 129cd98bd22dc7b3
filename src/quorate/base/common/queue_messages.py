"""The arguments and replies of the queue commands, in MessagePack, and their limits."""

import re
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta, Raw, Struct

HEADER_PREFIX: Final = b"quorate:queues:"
"""The key that names a queue in commands is this prefix and `{name}`."""
BATCH_COUNT_MAX: Final = 1_000
"""Jobs in one command, and jobs that one worker runs at the same time."""
BATCH_BYTES_MAX: Final = 1 << 20
CAPACITY_MAX: Final = 10_000_000
PRIORITY_MAX: Final = 1_000
ERROR_BYTES_MAX: Final = 1_000
GROUP_BYTES_MAX: Final = 128
REMOTE_WORKER: Final = b"r"
"""Begins the name of a worker whose process has no node. The crash of another one is always an outage too."""
BLOB_GRACE_MS: Final = 600_000
"""How long a large payload outlasts its job, for clients that are reading it."""

# A mark (`base/payloads/marks.py`), so a reader that does not know references refuses it, whatever type it expects.
REFERENCE: Final = re.compile(rb'\[1e999,"object","([0-9a-f]{32})",([0-9]{1,12})\]')

_LANE: Final = re.compile(r"(workflow\.[^{}]+)(\{\w+\})")
_Number: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 48)]
_Label: TypeAlias = Annotated[bytes, Meta(max_length=64)]
Verdict: TypeAlias = Literal["done", "failed", "dropped", "conflict"]
JobState: TypeAlias = Literal["ready", "delayed", "blocked", "running", "failed", "done"]


def name_of(queue: bytes) -> str:
    """Return the name in the key of a queue."""
    name = queue[len(HEADER_PREFIX) + 1 : -1].decode(errors="backslashreplace")
    base, separator, lane = name.partition("}{")
    return f"{base}{{{lane}}}" if separator else name


def key_of(name: str) -> bytes:
    """Return the key of a queue."""
    base, lane = split_lane(name)
    return b"%b{%b}%b" % (HEADER_PREFIX, base.encode(), lane.encode())


def split_lane(name: str) -> tuple[str, str]:
    """Return the name of a queue without its lane, and the lane with its braces or else nothing.

    A lane is a further queue of a workflow, such as "workflow.order{v2}". Its keys have the hash tag of the workflow,
    so that one transaction can change a run and put its job.
    """
    found = _LANE.fullmatch(name)
    return (found[1], found[2]) if found else (name, "")


def paused_key(queue: bytes) -> bytes:
    """Return the key that exists while a queue starts no jobs. From format 7."""
    return parts_prefix(queue) + b"paused"


def parts_prefix(queue: bytes) -> bytes:
    """Return the prefix of all other keys of a queue."""
    return b"quorate:queue:%b:" % queue.removeprefix(HEADER_PREFIX)


def worker_tenure(queue: bytes, worker: bytes) -> bytes:
    """Return the name of a worker's tenure. A watch of this name reports when the worker should ask for jobs."""
    return parts_prefix(queue) + b"worker:" + worker


def job_key(queue: bytes, job_id: int) -> bytes:
    """Return the key of a job. A watch of it reports when the job fails or is removed, also from a bundle."""
    return b"%bjob:%d" % (parts_prefix(queue), job_id)


def result_key(queue: bytes, job_id: int) -> bytes:
    """Return the key to which a worker writes the result of a job, together with the acknowledgement."""
    return b"%bresult:%d" % (parts_prefix(queue), job_id)


def hang_key(queue: bytes, name: bytes) -> bytes:
    """Return the key with the error of a job or step that has frozen its worker; see `workers/freezes.py`."""
    return b"%bhung:%b" % (parts_prefix(queue), name)


def blob_prefix(queue: bytes) -> bytes:
    """Return the prefix of the keys of large payloads; see `services/objects/payloads.py`."""
    return parts_prefix(queue) + b"objects:"


def to_reference(blob: bytes, size_bytes: int) -> bytes:
    """Return what takes the place of a large payload."""
    return b'[1e999,"object","%b",%d]' % (blob, size_bytes)


def from_reference(payload: bytes | Raw) -> tuple[bytes, int] | None:
    """Return the blob and the size of a large payload; None if the payload is not a reference."""
    found = REFERENCE.fullmatch(payload)
    return None if found is None else (bytes(found[1]), int(found[2]))


def size_of(payload: bytes) -> int:
    """Return the size of a payload, or of the one that it refers to."""
    return reference[1] if (reference := from_reference(payload)) else len(payload)


class NewJob(Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A job to put."""

    payload: Annotated[bytes, Meta(max_length=BATCH_BYTES_MAX)]
    delay_ms: _Number = 0
    # Digests of the deduplication key and of the ordering key; empty for none.
    key: _Label = b""
    turn: _Label = b""
    priority: Annotated[int, Meta(ge=-PRIORITY_MAX, le=PRIORITY_MAX)] = 0
    traceparent: _Label = b""


class Put(Struct, array_like=True, forbid_unknown_fields=True):
    """Jobs to put, unless the queue would then have more than `capacity` unfinished jobs."""

    capacity: Annotated[int, Meta(ge=1, le=CAPACITY_MAX)]
    jobs: Annotated[list[NewJob], Meta(max_length=BATCH_COUNT_MAX)]


KEPT_MS: Final = 1 << 47
"""As `keep_failed_ms`: until someone retries or discards the job."""


class Policy(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What happens to jobs that have run."""

    # 0: no limit.
    attempt_count: _Number = 0
    backoff_ms_min: _Number = 0
    backoff_ms_max: _Number = 0
    keep_failed_ms: _Number = 0
    keep_keys_ms: _Number = 0


class Outcome(Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """How a delivery ended. A job, a worker and the step in which the worker took the job identify a delivery."""

    id: _Number
    step: _Number
    verdict: Verdict
    error: Annotated[bytes, Meta(max_length=ERROR_BYTES_MAX)] = b""


class Step(Struct, array_like=True, forbid_unknown_fields=True):
    """A worker reports outcomes and asks for jobs."""

    worker: _Label
    epoch: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]  # a restore continues above the time in microseconds
    # Grows with every request, from 1.
    number: _Number
    # The last step whose reply arrived. The worker has never seen the jobs of later steps.
    answered: _Number
    policy: Policy
    outcomes: Annotated[list[Outcome], Meta(max_length=BATCH_COUNT_MAX)]
    free_count: Annotated[int, Meta(ge=0, le=BATCH_COUNT_MAX)]
    # The worker stops on purpose, so the end of its tenure does not count against its jobs.
    is_last: bool = False


class Delivery(Struct, array_like=True, gc=False):
    """A job for a worker."""

    id: int
    attempt: int
    payload: bytes
    traceparent: bytes


class Taken(Struct, array_like=True):
    """The reply to a step."""

    deliveries: list[Delivery]
    # When to ask again; None: when the queue wakes the worker.
    wait_ms: int | None
    # The leader's wall clock, ms since 1970.
    wall_ms: int


class Limit(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """How many jobs may run at the same time, and start in any period. 0: no limit."""

    concurrency: _Number = 0
    rate: _Number = 0
    per_ms: _Number = 0


class Limits(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The limits over all workers: for the whole queue, and for each group."""

    queue: Limit = Limit()
    group: Limit = Limit()


class Declared(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The limits that a worker sets. None leaves a limit as it is."""

    queue: Limit | None = None
    group: Limit | None = None


class TakenWithNotes(Taken):
    """The reply to a step. From format 3; older workers ignore the additional fields."""

    # The running jobs of the worker that were cancelled.
    cancelled: list[int] = []
    # The limits of the queue, if the worker has not declared all of them.
    undeclared: Limits | None = None
    # Of the store before the step. The step has answered all calls of the worker up to this revision.
    revision: int = 0


class TakenWithFirsts(TakenWithNotes):
    """The reply to a step. From format 4."""

    # Delivered jobs that no worker has had before. It lists only those with a key.
    first_ids: list[int] = []


class TakenWithHold(TakenWithFirsts):
    """The reply to a step. From format 7."""

    # Whether the cluster is a restored copy that delivers no jobs.
    is_held: bool = False


class Found(Struct, array_like=True):
    """A job that was looked up."""

    id: int
    state: JobState
    payload: bytes = b""
    attempt_count: int = 0
    error: bytes = b""
    priority: int = 0
    group: bytes = b""
    # When a delayed job is due, ms since 1970.
    due_ms: int | None = None
    result: bytes = b""


class Page(Struct, array_like=True):
    """Some jobs of one state."""

    jobs: list[Found]
    # Where the next page begins; empty at the end.
    cursor: bytes
