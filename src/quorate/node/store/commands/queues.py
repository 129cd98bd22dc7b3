"""The commands of job queues. `queues/messages.py` defines their bodies."""

import contextlib
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from quorate.base.common.bodies import BodyCodec
from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.queue_messages import (
    BATCH_BYTES_MAX,
    BATCH_COUNT_MAX,
    GROUP_BYTES_MAX,
    HEADER_PREFIX,
    Declared,
    Outcome,
    Put,
    Step,
    name_of,
    parts_prefix,
)
from quorate.base.common.reply import OK, CommandError, Reply, printable
from quorate.node.store.command import family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.queues.bundles import may_bundle
from quorate.node.store.queues.dispatch import Dispatch
from quorate.node.store.queues.index import COUNTED_PAGE_COUNT_MAX
from quorate.node.store.queues.jobs import DELETING, JOB_COST, Jobs, check_queue, unpack
from quorate.node.store.queues.listing import check_log_time, count_jobs, list_jobs, look_up
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space

command = family("service")

_REPORTED_COUNT_MAX: Final = 100
_PUTS: Final = BodyCodec(Put)
_STEPS: Final = BodyCodec(Step)
_LIMITS: Final = BodyCodec(Declared)


def _checked_put(queue: Jobs, args: list[bytes]) -> Put:
    put, counts = unpack(queue.space, _PUTS, args[2], "the list of jobs"), queue.header.counts
    if sum(counts.values()) - counts["failed"] + len(put.jobs) > put.capacity:
        raise CommandError(
            "QUEUEFULL", f"{printable(queue.key)!r} may have at most {put.capacity} unfinished jobs; nothing was done"
        )
    if queue.kept_bytes > queue.space.store.limits.undone_bytes_max:
        raise CommandError(
            "QUEUEFULL",
            f"{printable(queue.key)!r} keeps too many dead letters; retry or discard them; nothing was done",
        )
    return put


def _checked_ack(queue: Dispatch, args: list[bytes]) -> Outcome:
    outcome = Outcome(integer(args[3]), integer(args[4]), "done")
    if (job := queue.delivered(args[2], outcome)) is None:
        raise CommandError("FENCED", f"this delivery of job {outcome.id} has already ended; nothing was done")
    if queue.is_cancelled(job):
        raise CommandError("FENCED", f"job {outcome.id} was cancelled; nothing was done")
    return outcome


@command("QUORATE.QPUT queue body: adds jobs, all or none; returns their ids", 3, "write denyoom", ONE)
@command("QUORATE.QGROUPPUT queue body group: adds jobs to a group", 4, "write denyoom", ONE, since=3)
@command(
    "QUORATE.QPUTAGAIN queue body group: adds jobs unless their keys wait",
    4,
    "write denyoom",
    ONE,
    since=4,
    is_again=True,
)
def _put(space: Space, args: list[bytes], *, is_again: bool = False) -> Reply:
    queue, group = Dispatch(space, args[1]), b"".join(args[3:])
    if len(group) > GROUP_BYTES_MAX:
        raise CommandError("ERR", f"a group may have at most {GROUP_BYTES_MAX} bytes, got {len(group)}")
    put = _checked_put(queue, args)
    queue.advance(2 * len(put.jobs))
    is_bundled = space.store.format >= 3 and not group and may_bundle(put.jobs)
    add = queue.put_again if is_again else queue.put
    ids: list[Reply] = list(queue.put_bundled(put.jobs) if is_bundled else (add(job, group) for job in put.jobs))
    queue.save()
    return ids


@command("QUORATE.QSTEP queue body: reports the outcomes of a worker's jobs and takes more", 3, "write", ONE)
@command("QUORATE.QLIMITSTEP queue body limits: a step within limits over all workers", 4, "write", ONE, since=3)
def _step(space: Space, args: list[bytes]) -> Reply:
    queue = Dispatch(space, args[1])
    limits = unpack(space, _LIMITS, args[3], "the limits") if len(args) > 3 else None
    taken = queue.step(unpack(space, _STEPS, args[2], "the step"), limits)
    queue.save()
    return msgspec.msgpack.encode(taken)


@command("QUORATE.QACK queue worker id step: finishes a job; if it cannot, its transaction fails", 5, "write", ONE)
def _ack(space: Space, args: list[bytes]) -> Reply:
    queue = Dispatch(space, args[1])
    outcome = _checked_ack(queue, args)
    queue.advance(0)
    queue.settle(args[2], outcome)
    queue.save()
    return OK


@command("QUORATE.QLEAVE queue worker: returns the jobs of a worker whose tenure has ended", 3, "write", ONE)
@command("QUORATE.QEXCUSE queue worker: the same after an outage", 3, "write", ONE, since=4, is_unheard=True)
def _leave(space: Space, args: list[bytes], *, is_unheard: bool = False) -> Reply:
    queue = Dispatch(space, args[1])
    if args[2] in queue.header.seats:
        queue.advance(0)
        queue.leave(args[2], is_unheard=is_unheard)
        queue.save()
    return OK


@command("QUORATE.QCANCEL queue ID id | KEY digest: removes a waiting job", 4, "write", ONE, action="cancel")
@command("QUORATE.QABORT queue ID id | KEY digest: ends an unfinished job", 4, "write", ONE, action="abort", since=3)
@command("QUORATE.QDISCARD queue ID id: removes a failed job", 4, "write", ONE, action="discard")
@command("QUORATE.QRETRY queue ID id: gives a failed job all its attempts again", 4, "write", ONE, action="retry")
def _change(space: Space, args: list[bytes], *, action: str) -> Reply:
    queue, by = Dispatch(space, args[1]), args[2].upper()
    if by not in (b"ID", b"KEY"):
        raise syntax_error()
    job = queue.find(integer(args[3]) if by == b"ID" else queue.id_of(args[3]))
    if job is not None and job.state == "running" and action == "abort":
        queue.cancel_delivery(job)
        queue.save()
        return 1
    if job is None or job.state == "running" or (job.state == "failed") == (action in ("cancel", "abort")):
        return 0
    queue.advance(0)
    queue.detach(job)
    if action == "retry":
        job.failure_count = job.loss_count = 0
        queue.make_due(job)
    else:
        queue.remove(job)
    queue.save()
    return 1


@command("QUORATE.QRUNNOW queue id: makes a delayed job due", 3, "write", ONE, since=3)
def _run_now(space: Space, args: list[bytes]) -> Reply:
    queue = Dispatch(space, args[1])
    if queue.find(job_id := integer(args[2])) is None:
        return 0
    queue.advance(0)
    job = queue.at(job_id.to_bytes(8))  # only now, because `advance` may change when it is due
    is_delayed = job.state == "delayed" and job.due_ms > queue.header.now_ms
    if is_delayed:
        queue.make_due(queue.detach(job))
    queue.save()
    return int(is_delayed)


@command("QUORATE.QPAUSE queue 0|1: lets jobs start, or not; returns whether that is new", 3, "write", ONE, since=7)
def _pause(space: Space, args: list[bytes]) -> Reply:
    if args[2] not in (b"0", b"1"):
        raise syntax_error()
    queue = Dispatch(space, args[1])
    if queue.is_paused == (args[2] == b"1"):
        return 0
    queue.advance(0)
    queue.set_paused(is_paused=args[2] == b"1")
    queue.save()
    return 1


@command("QUORATE.QDELETE queue cursor: removes some keys of a queue; returns the next cursor", 3, "write", ONE)
def _delete(space: Space, args: list[bytes]) -> Reply:
    _, queue, cursor = args
    check_queue(queue)
    if cursor and space.value(queue, bytes) != DELETING:
        return b""  # another client has completed the deletion
    prefix = parts_prefix(queue)
    space.put(queue, DELETING)
    size_bytes = 0
    for key in list(islice(keys_in_order(space, max(prefix, cursor), prefix_end(prefix)), BATCH_COUNT_MAX)):
        entry = space.find(key)
        size_bytes += len(entry.value) if entry else 0
        space.delete(key)
        space.store.element_count += JOB_COST
        cursor = key + b"\0"
        if size_bytes >= BATCH_BYTES_MAX:
            break
    if cursor != args[2]:
        return cursor
    space.delete(queue)
    return b""


@command("QUORATE.QFAILED queue cursor: returns next cursor, id, payload, attempts and error", 3, "readonly", ONE)
def _failed(space: Space, args: list[bytes]) -> Reply:
    queue, size_bytes = Jobs(space, args[1]), 0
    page: list[Reply] = []
    for item in islice(queue.indexes["failed"].items(args[2]), BATCH_COUNT_MAX):
        job = queue.at(item)
        payload = queue.payload(job)
        page.append([item + b"\0", job.id, payload, job.failure_count + job.loss_count, job.error])
        size_bytes += len(payload)
        if size_bytes >= BATCH_BYTES_MAX:
            break
    space.store.spend(JOB_COST * len(page))
    return page


@command("QUORATE.QJOB queue id: returns a job or its result", 3, "readonly", ONE, since=3)
def _job(space: Space, args: list[bytes]) -> Reply:
    return msgspec.msgpack.encode(look_up(Jobs(space, args[1]), integer(args[2])))


@command("QUORATE.QJOBS queue state cursor count: returns a page of jobs", 5, "readonly", ONE, since=3)
def _jobs(space: Space, args: list[bytes]) -> Reply:
    return msgspec.msgpack.encode(list_jobs(Jobs(space, args[1]), args[2], args[3], max(1, integer(args[4]))))


@command("QUORATE.QCOUNTS queue: returns the numbers of jobs by state, and of workers", 2, "readonly", ONE)
def _counts(space: Space, args: list[bytes]) -> Reply:
    queue, store = Jobs(space, args[1]), space.store
    if store.format >= 3:
        store.spend(LOOKED_UP * min(queue.header.counts["delayed"], COUNTED_PAGE_COUNT_MAX))
    check_log_time(queue)
    return {name.encode(): count for name, count in count_jobs(queue, store.time_ms).items()}


def queue_counts(
    space: Space, wall_ms: int = 0, *, keys: list[bytes] | None = None
) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield the names and counts of the first queues of a database, and of its first workflows, for metrics.

    Args:
        space: The database.
        wall_ms: The time at which jobs must be due to count as ready, in ms since 1970; 0: that of the last entry.
        keys: Count the queues with these keys instead.
    """
    time_ms = max(space.store.time_ms, wall_ms and wall_ms + space.store.log_time.offset_ms)
    # Workflows have a share of their own, so that other queues cannot hide their paused runs.
    prefixes = (HEADER_PREFIX, HEADER_PREFIX + b"{workflow.")
    shares = (islice(keys_in_order(space, prefix, prefix_end(prefix)), _REPORTED_COUNT_MAX) for prefix in prefixes)
    for key in dict.fromkeys(key for share in shares for key in share) if keys is None else keys:
        with contextlib.suppress(CommandError):  # clients can write anything to such a key
            yield name_of(key), count_jobs(Jobs(space, key), time_ms)
