"""Found by the simulator: the sync of a new segment's header failed, and the restarted node still read that header from
the page cache. It never wrote the header again, so the next power cut left a log that was called damaged.
"""

import asyncio
import copy
import itertools

import pytest

from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import SyncFailed
from quorate.node.storage import WriteAheadLog, wal
from quorate.node.storage.blocks import BLOCK_HEADER_BYTES, encode_frame
from quorate.sim.choices import Choices
from quorate.sim.disk import PAGE_BYTES, DiskPolicy, SimDisk

GROUP = GroupId(1)


class SteppingFile:
    def __init__(self, disk, name, inode):
        self.disk, self.name, self.inode = disk, name, inode

    def size_bytes(self):
        return len(self.inode.cache)

    def read(self, offset, byte_count):
        return self.disk.device.read(self.name, self.inode, offset, byte_count)

    def write(self, offset, data):
        self.disk.device.write(self.name, self.inode, offset, data)
        self.disk.on_step()

    def truncate(self, size_bytes):
        self.disk.device.truncate(self.inode, size_bytes)
        self.disk.on_step()

    def sync_now(self):
        device = self.disk.device
        self.disk.sync(lambda: device.finish_sync(self.name, self.inode, device.snapshot(self.inode)))

    async def sync(self):
        await asyncio.sleep(0)
        self.sync_now()

    def close(self):
        pass


class SteppingDisk:
    """The simulator's disk, with a call after each change. The sync with the given number fails."""

    def __init__(self, device, on_step=lambda: None, failing_sync=None):
        self.device, self.on_step, self.failing_sync = device, on_step, failing_sync
        self.sync_count = 0
        self.names = device.names

    def open(self, name, *, create=False):
        return SteppingFile(self, name, self.device.open(name, create=create))

    def remove(self, name):
        self.device.remove(name)
        self.on_step()

    def sync_names(self):
        self.sync(self.device.sync_names)

    def sync(self, work):
        self.sync_count += 1
        self.device.is_failing = self.sync_count == self.failing_sync
        try:
            work()
        finally:
            self.device.is_failing = False
            self.on_step()

    def free_bytes(self):
        return self.device.free_bytes


async def open_log(disk):
    return await WriteAheadLog.open(
        disk, node=NodeId(1), cluster="c", segment_bytes_max=2 * PAGE_BYTES, may_record_start=lambda: True
    )


async def run_process(disk, block_count, acknowledged):
    """Write blocks and idle marks until a sync fails, and end without closing the log, as a killed process does."""
    try:
        log = await open_log(disk)
    except SyncFailed:
        return
    failures = []
    log.on_failed, log.on_stable = failures.append, acknowledged.append
    overhead_bytes = BLOCK_HEADER_BYTES + sum(map(len, encode_frame(GROUP, 1, [b""])))
    for _ in range(block_count):
        # The mark after this block lies in two pages, so that the next block does not write all of it again.
        record_bytes = (-log.segments[-1].end_offset - overhead_bytes - BLOCK_HEADER_BYTES // 2) % PAGE_BYTES
        ordinal = log.append(GROUP, [b"x" * record_bytes])
        log.flush()
        for _ in range(20):
            await asyncio.sleep(0)
        if not failures:
            log.release(GROUP, ordinal)
            log._timer.cancel()
            log._on_timer()
        for _ in range(20):
            await asyncio.sleep(0)
        if failures:
            break
    if log._timer is not None:
        log._timer.cancel()


async def check_power_cuts(failing_sync):
    """Cut the power of a copy of the disk after each step of two processes; return whether a sync has failed."""
    device, acknowledged, copies = SimDisk(Choices(1).stream("disk"), policy=DiskPolicy()), [0], []

    def on_step():
        copies.append((copy.deepcopy(device, {id(device._dice): None}), max(acknowledged)))

    first = SteppingDisk(device, on_step, failing_sync)
    await run_process(first, 6, acknowledged)
    has_failed = first.sync_count >= failing_sync
    if has_failed:
        del copies[:-1]  # the run without a failure checks the earlier steps
    await run_process(SteppingDisk(device, on_step), 4, acknowledged)
    for step, (disk, ordinal) in enumerate(copies):
        disk._dice = Choices(1_000 * failing_sync + step).stream("disk")
        disk.power_cut()
        log = await open_log(SteppingDisk(disk))
        assert log.stable_ordinal >= ordinal, (failing_sync, step)
        await log.close()
    return has_failed


@pytest.mark.slow
@pytest.mark.parametrize("slow_sync_s", [10, -1], ids=["inline", "in the background"])
def test_a_power_cut_at_any_step_leaves_a_whole_log_also_after_any_failed_sync(monkeypatch, slow_sync_s):
    monkeypatch.setattr(wal, "ROLL_SYNC_S_MAX", slow_sync_s)
    monkeypatch.setattr(wal, "INLINE_SYNC_S_MAX", slow_sync_s)

    for failing_sync in itertools.count(1):
        if not asyncio.run(check_power_cuts(failing_sync)):
            break

    assert failing_sync > 20, "the first process has begun and removed a segment"
