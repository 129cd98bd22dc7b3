"""The index of the runs of one workflow, and their counts.

A run has one entry, and one more for each attribute: an empty key that sorts by status, and then newest first. It
expires with the run. The counts are one hash.

Ended runs are counted in slots by the end of their retention, so that nothing has to uncount them. Entries and counts
are written without reading, in the transaction that changes the status, so they make no runs conflict.

The keys are below the prefix of the workflow's queue, because release 08a2ed9 reads every string below the prefix of
the runs as a run. That release does not write the index; see `repair`.
"""

import hashlib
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


def open_counts_by_version(fields: dict[bytes, bytes]) -> dict[int, int]:
    """Return the numbers of running and paused runs, given the hash of counts. Version 1 has those of no other."""
    later = {
        int(field[2:]): int(count) for field, count in fields.items() if field[:2] == b"v=" and field[2:].isdigit()
    }
    open_count = sum(int(fields.get(status.encode(), 0)) for status in LIVE)
    return {
        version: max(0, count) for version, count in sorted(({1: open_count - sum(later.values())} | later).items())
    }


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

    def prefix_of(self, status: Status, attribute: tuple[str, str] | None = None) -> bytes:
        """Return what precedes the position in the entries with a status, and with an attribute's name and value."""
        digest = attribute and hashlib.blake2b("\0".join(attribute).encode(), digest_size=16).hexdigest()
        return b"%b%b%b:" % (self._prefix, f"with:{digest}:".encode() if digest else b"", status.encode())

    def attribute_entries_of(self, info: RunInfo | None) -> list[bytes]:
        """Return the further entries that a run should have."""
        if info is None or not info.attributes:
            return []
        return [self.prefix_of(info.status, attribute) + position_of(info) for attribute in info.attributes.items()]

    def entry_of(self, info: RunInfo | None) -> bytes | None:
        """Return the entry that a run should have. None if an earlier release was the last to write the run."""
        return None if info is None or info.started_at is None else self.prefix_of(info.status) + position_of(info)

    def add(self, tx: Transaction, info: RunInfo, *expiry: str | int) -> None:
        """Add a run that has no entry. `expiry` are options of SET."""
        if entry := self.entry_of(info):
            for key in (entry, *self.attribute_entries_of(info)):
                tx.execute("SET", key, b"", *expiry)
            self._count(tx, info, 1)

    def remove(self, tx: Transaction, info: RunInfo) -> None:
        """Remove the entry of a run."""
        if entry := self.entry_of(info):
            for key in (entry, *self.attribute_entries_of(info)):
                tx.delete(key)
            self._count(tx, info, -1)

    def _count(self, tx: Transaction, info: RunInfo, change: int) -> None:
        tx.execute("HINCRBY", self.counts, _field_of(info), change)
        if info.version > 1 and not info.has_ended:
            tx.execute("HINCRBY", self.counts, f"v={info.version}", change)


def _field_of(info: RunInfo) -> str:
    if info.ended_at is None:
        return info.status
    slot_s = 1 << (max(1, int(info.keep_s / _SLOT_COUNT)).bit_length() - 1)
    return f"{info.status}:{math.ceil((info.ended_at + info.keep_s) / slot_s) * slot_s}"
