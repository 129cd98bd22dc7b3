"""The index of the runs of one workflow, and their counts.

A run has one entry: an empty key that sorts by status, and then newest first. It expires with the run. The counts are
one hash. Ended runs are counted in slots by the end of their retention, so that nothing has to uncount them. Both are
written without reading, in the transaction that changes the status, so they make no runs conflict.

The keys are below the prefix of the workflow's queue, because release 08a2ed9 reads every string below the prefix of
the runs as a run. That release does not write the index; see `repair`.
"""

import math
from collections.abc import Iterator
from typing import Final, get_args

from quorate.client import Transaction
from quorate.services.workflows.history import RunInfo, Status

STATUSES: Final[tuple[Status, ...]] = get_args(Status)
LIVE: Final[tuple[Status, ...]] = ("running", "paused")
_MS_MAX: Final = 10**15 - 1
# A run is counted for longer than it is kept, by up to the inverse of this number, or by a second.
_SLOT_COUNT: Final = 64


def position_at(time_ms: int) -> bytes:
    """Return the lower bound of the positions of all runs that started at this time or earlier."""
    return b"%015d" % (_MS_MAX - min(max(time_ms, 0), _MS_MAX))


def position_of(info: RunInfo) -> bytes:
    """Return the place of a run in the order of the runs of all workflows."""
    address = info.address
    return position_at(round((info.started_at or 0) * 1000)) + f"{{{address.workflow}}}{address.id}".encode()


def run_id_at(position: bytes) -> str:
    """Return the id in a position."""
    return position.partition(b"}")[2].decode()


def run_counts_key(workflow: str) -> bytes:
    """Return the key of the hash of counts."""
    return Index(workflow).counts


def count_runs(fields: dict[bytes, bytes], now: float) -> dict[Status, int]:
    """Return the numbers of runs by status, given the hash of counts."""
    sums = dict.fromkeys(STATUSES, 0)
    expired = set(expired_slots(fields, now))
    for field, count in fields.items():
        status = field.partition(b":")[0].decode(errors="replace")
        if status in sums and field not in expired and count.removeprefix(b"-").isdigit():
            sums[status] += int(count[:19])
    return {status: max(count, 0) for status, count in sums.items()}


def expired_slots(fields: dict[bytes, bytes], now: float) -> Iterator[bytes]:
    """Yield the fields that count only runs whose retention has ended."""
    for field in fields:
        if (end := field.partition(b":")[2][:19]).isdigit() and int(end) <= now:
            yield field


class Index:
    """The keys of the index of one workflow."""

    def __init__(self, workflow: str) -> None:
        self._prefix = f"quorate:queue:{{workflow.{workflow}}}:runs:".encode()
        # Also holds the state of the repair, in the fields "cursor" and "complete".
        self.counts = self._prefix + b"counts"

    def prefix_of(self, status: Status) -> bytes:
        """Return what the entries with a status have in front of their position."""
        return b"%b%b:" % (self._prefix, status.encode())

    def entry_of(self, info: RunInfo | None) -> bytes | None:
        """Return the entry that a run should have. None if an earlier release was the last to write the run."""
        return None if info is None or info.started_at is None else self.prefix_of(info.status) + position_of(info)

    def add(self, tx: Transaction, info: RunInfo, *expiry: str | int) -> None:
        """Add a run that has no entry. `expiry` are options of SET."""
        if entry := self.entry_of(info):
            tx.execute("SET", entry, b"", *expiry)
            tx.execute("HINCRBY", self.counts, _field_of(info), 1)

    def remove(self, tx: Transaction, info: RunInfo) -> None:
        """Remove the entry of a run."""
        if entry := self.entry_of(info):
            tx.delete(entry)
            tx.execute("HINCRBY", self.counts, _field_of(info), -1)


def _field_of(info: RunInfo) -> str:
    if info.ended_at is None:
        return info.status
    slot_s = 1 << (max(1, int(info.keep_s / _SLOT_COUNT)).bit_length() - 1)
    return f"{info.status}:{math.ceil((info.ended_at + info.keep_s) / slot_s) * slot_s}"
