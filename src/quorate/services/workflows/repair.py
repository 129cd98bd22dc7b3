"""Adds to the index what release 08a2ed9 has written.

That release stores a run without `started_at`, and leaves its entry as it is. So a sweep compares runs and entries in
steps of one page, and stores its cursor. Workers and readers of lists make these steps. All repairs are transactions
that read what they correct, so any number of processes may sweep at once.
"""

import asyncio
import contextlib
from typing import Any, Final

import msgspec

from quorate.base.common.keys import prefix_end
from quorate.client import Transaction
from quorate.client.store_time import store_time_ms
from quorate.kernel.errors import Denied, DiskFull
from quorate.services.workflows.history import RunInfo, Status
from quorate.services.workflows.index import LIVE, expired_slots, run_id_at
from quorate.services.workflows.records import Records, to_events, to_info

SWEEP_KEY_COUNT: Final = 256
CANNOT_WRITE: Final = (Denied, DiskFull)


async def _with_times(records: Records, info: RunInfo, unknown_start: float) -> tuple[RunInfo, int]:
    """Return a run with its times, and when it expires in milliseconds since 1970 (negative: never)."""
    run_id = info.address.id
    first, expiry_ms = await asyncio.gather(
        records.read(b"LINDEX", records.key(run_id, "history"), 0),
        records.read(b"PEXPIRETIME", records.key(run_id, "run")),
    )
    if info.started_at is None:
        ended_at = round(expiry_ms / 1000 - info.keep_s, 3) if expiry_ms > 0 else None
        started_at = (first and to_events([first])[0].at) or ended_at or unknown_start
        info = msgspec.structs.replace(info, started_at=started_at, ended_at=ended_at)
    return info, expiry_ms


async def adopt(records: Records, run_id: str) -> RunInfo | None:
    """Give a run its times and its entry, unless it has them. Return its state."""

    async def add(tx: Transaction) -> RunInfo | None:
        if (stored := await records.info(run_id, tx)) is None:
            return None
        info, expiry_ms = await _with_times(records, stored, records.now())
        if info is not stored:
            tx.execute("SET", records.key(run_id, "run"), msgspec.json.encode(info), "KEEPTTL")
        if (entry := records.index.entry_of(info)) and await tx.get(entry) is None:
            records.index.add(tx, info, *(("PXAT", expiry_ms) if expiry_ms > 0 else ()))
        return info

    return await records.db.run(add)


async def correct(records: Records, status: Status, position: bytes) -> None:
    """Remove an entry if it does not describe its run, and give that run the right one."""
    entry, run_id = records.index.prefix_of(status) + position, run_id_at(position)

    async def remove(tx: Transaction) -> None:
        if await tx.get(entry) is not None and records.index.entry_of(await records.info(run_id, tx)) != entry:
            tx.delete(entry)
            if status in LIVE:
                tx.execute("HINCRBY", records.index.counts, status, -1)

    await records.db.run(remove)
    await adopt(records, run_id)


async def drop_if_wrong(records: Records, prefix: bytes, position: bytes) -> None:
    """Remove the entry for an attribute if it does not describe its run. Release 0.6.0 leaves such entries."""

    async def remove(tx: Transaction) -> None:
        if prefix + position not in records.index.attribute_entries_of(await records.info(run_id_at(position), tx)):
            tx.delete(prefix + position)

    await records.db.run(remove)


class Sweep:
    """Compares the runs of one workflow with its index."""

    def __init__(self, records: Records) -> None:
        self._records = records
        # Runs without an entry that this client may not add.
        self.unlisted: list[RunInfo] = []

    async def run(self, *, is_whole: bool = False) -> None:
        """Make steps until one finds nothing wrong. The first sweep of a workflow, and a whole one, read all runs."""
        records, key = self._records, self._records.index.counts
        state = await records.read(b"HGETALL", key)
        cursor, is_complete = (b"", False) if is_whole else (state.get(b"cursor", b""), b"complete" in state)
        while True:
            start = cursor
            cursor, run_count, fault_count = await self._step(start)
            is_first_end = not cursor and not is_complete and bool(run_count or start)
            with contextlib.suppress(*CANNOT_WRITE):
                if (cursor != start or is_first_end) and not self.unlisted:
                    await records.db.execute("HSET", key, "cursor", cursor, *(("complete", 1) * is_first_end))
            if not cursor or (is_complete and not fault_count):
                break
        if any(expired_slots(state, records.now())):
            with contextlib.suppress(*CANNOT_WRITE):
                now_ms = await store_time_ms(records.db, key + b":")  # this client's clock may be ahead
                if expired := list(expired_slots(state, now_ms / 1000)):
                    await records.db.execute("HDEL", key, *expired)

    async def _step(self, cursor: bytes) -> tuple[bytes, int, int]:
        """Check a page of keys. Return the next cursor (empty at the end), and the numbers of runs and of faults."""
        records, left_count = self._records, SWEEP_KEY_COUNT
        run_count = fault_count = 0
        # In the order of the keys. Entries of ended runs stay right, and expire.
        parts: list[tuple[bytes, Status | None]] = [(records.index.prefix_of(each), each) for each in sorted(LIVE)]
        for prefix, status in (*parts, (records.prefix.encode(), None)):
            if cursor >= (end := prefix_end(prefix) or b""):
                continue
            rows = await records.read(b"QUORATE.SCAN", max(cursor, prefix), end, left_count)
            if status is None:
                run_count = len(rows)
                fault_count += await self._check_runs(rows)
            else:
                fault_count += await self._check_entries(status, [row[0].removeprefix(prefix) for row in rows])
            if not (left_count := left_count - len(rows)):
                return rows[-1][0] + b"\0", run_count, fault_count
        return b"", run_count, fault_count

    async def _check_entries(self, status: Status, positions: list[bytes]) -> int:
        records = self._records
        infos = await records.infos([run_id_at(position) for position in positions])
        wrong = [
            position
            for position, info in zip(positions, infos, strict=True)
            if records.index.entry_of(info) != records.index.prefix_of(status) + position
        ]
        with contextlib.suppress(*CANNOT_WRITE):
            await asyncio.gather(*(correct(records, status, position) for position in wrong))
        return len(wrong)

    async def _check_runs(self, rows: list[Any]) -> int:
        records = self._records
        infos = [to_info(value) for _, value, _ in rows if value is not None]  # the other keys are collections
        entries = [entry for info in infos if (entry := records.index.entry_of(info))]
        versions = await records.read(b"QUORATE.VERSIONS", *entries) if entries else []
        found = {entry for entry, version in zip(entries, versions, strict=True) if version > 0}
        missing = [info for info in infos if records.index.entry_of(info) not in found]
        try:
            await asyncio.gather(*(adopt(records, info.address.id) for info in missing))
        except CANNOT_WRITE:
            timed = await asyncio.gather(*(_with_times(records, info, 0.0) for info in missing))
            self.unlisted += [info for info, _ in timed]
        return len(missing)
