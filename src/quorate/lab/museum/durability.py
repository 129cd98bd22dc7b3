"""Bugs of durability: data is treated as stable before it is, or damage is ignored."""

import asyncio
from functools import partial
from typing import Any

from quorate.kernel import LogIndex, NodeId
from quorate.kernel.errors import StorageError
from quorate.lab.museum.bug import Bug, add, exhibit
from quorate.node.replication import Hello
from quorate.node.server import Replica
from quorate.node.server.founding import Founding
from quorate.node.server.members import Members
from quorate.node.storage import DiskBase, WriteAheadLog
from quorate.node.storage.blocks import BLOCK_HEADER_BYTES, BlockHeader, content_of
from quorate.node.storage.extent import ExtentFile
from quorate.protocols.ordering import Compact

_exhibit = partial(exhibit, layer="storage", level="loop")

BLACKOUTS = {
    "aims": {"black out": 0.6, "cut a follower, then isolate the leader": 0.6, "cut a voter, then its candidate": 0.4},
    "node_count": 3,
    "down_max": 3,
    "lease_reads": False,
}


@_exhibit(
    name="no-fsync",
    story="""The log is written but never synced.
Everything is fast, but whole clusters lose data when the power fails.""",
    source="PostgreSQL with fsync=off, Redis with appendfsync no",
    caught_by=("divergence", "invariant", "not linearizable", "node stopped"),
    conditions=BLACKOUTS,
    seeds_max=20,
)
class NoFsync(WriteAheadLog):
    """Reports written data as stable."""

    def _sync_inline(self) -> bool:
        self._become_stable(self._written_ordinal)
        return True

    async def _sync_in_background(self, ordinal: int) -> None:
        await asyncio.sleep(0)
        self._task = None
        self._become_stable(ordinal)
        self.flush()


@_exhibit(
    name="ack-before-sync",
    story="""The log reports a block as stable when its sync starts, not when it ends.
A power cut in between loses acknowledged data.""",
    source="group commit that tells its waiters at the wrong end",
    caught_by=("divergence", "invariant", "not linearizable", "node stopped"),
    conditions=BLACKOUTS | {"sync_min_us": 4_000, "sync_max_us": 12_000},
    first_seed=3,
    seeds_max=60,
)
class AckBeforeSync(WriteAheadLog):
    """Reports success before the sync."""

    def _sync_inline(self) -> bool:
        self._task = asyncio.get_running_loop().create_task(self._sync_in_background(self._written_ordinal))
        return True

    async def _sync_in_background(self, ordinal: int) -> None:
        self._become_stable(ordinal)
        try:
            await self._open_file().sync()
        except StorageError as cause:
            self._task = None
            self._fail(cause)
            return
        self._task = None
        self.flush()


@_exhibit(
    name="sync-error-ignored",
    story="""fsync fails and the error is only logged. The pages look clean, and the log continues as if they were
stored. The next power cut shows that they were not.""",
    source="PostgreSQL 'fsyncgate' 2018; Rebello et al. 2020",
    caught_by=("divergence", "invariant", "not linearizable", "node stopped"),
    first_seed=3,
    conditions=BLACKOUTS | {"sync_error": 0.03},
    seeds_max=60,
)
class SyncErrorIgnored(WriteAheadLog):
    """Treats a failed sync as a successful one."""

    def _sync_inline(self) -> bool:
        try:
            self._open_file().sync_now()
        except StorageError:
            self.recovery = self.recovery
        self._become_stable(self._written_ordinal)
        return True

    async def _sync_in_background(self, ordinal: int) -> None:
        try:
            await self._open_file().sync()
        except StorageError:
            self.recovery = self.recovery
        self._task = None
        self._become_stable(ordinal)
        self.flush()


def _unchecked(data: bytes, offset: int, header: BlockHeader) -> bytes | None:
    """Return the content of a block without looking at its checksum."""
    begin = offset + BLOCK_HEADER_BYTES
    content = data[begin : begin + header.content_bytes]
    return content if len(content) == header.content_bytes else None


add(
    Bug(
        name="torn-tail-taken-as-whole",
        story="""The log is read without verifying checksums: any block of the right length is accepted.
A block torn by a power cut is replayed as it is: holes, zeros, half an entry.""",
        source="Alagappan et al. 2018, protocol-aware recovery",
        layer="storage",
        caught_by=("divergence", "invariant", "not linearizable", "node stopped", "exception"),
        first_seed=7,
        level="loop",
        plants=((content_of, _unchecked),),
        conditions=BLACKOUTS
        | {
            "large_values": True,
            "has_chores": True,
            "sync_min_us": 2_000,
            "sync_max_us": 9_000,
            "aims": {
                "black out": 0.6,
                "cut the power of a proposing leader": 0.8,
                "cut the power of a follower that takes entries": 0.8,
            },
        },
        seeds_max=200,
    )
)


@_exhibit(
    name="log-cut-before-checkpoint",
    story="""The log is truncated before the checkpoint that replaces it is written.
After a crash in between, both are missing.""",
    source="ALICE (Pillai et al. 2014): ordering of updates in eleven applications",
    layer="server",
    caught_by=("divergence", "invariant", "node stopped", "not linearizable", "exception", "no progress"),
    conditions={
        "checkpoint_entry_count": 15,
        "trailing_entry_count": 0,
        "aims": {"cut the power during a checkpoint": 0.5, "crash during a checkpoint": 0.5},
    },
    seeds_max=30,
)
class LogCutBeforeCheckpoint(Replica):
    """Truncates the log first."""

    async def checkpoint(self) -> LogIndex:
        """Truncate the log, then make the state durable."""
        index = self.state.applied_index
        if index > self._checkpointed_index:
            self.host.call(Compact(index))
            self._release()
            await asyncio.sleep(0.005)
        return await super().checkpoint()


@_exhibit(
    name="checkpoint-without-sync",
    story="""A checkpoint is written to a new file and renamed over the old one, without a sync before the rename.
After a power cut the file has the new name but not the content.""",
    source="the ext4 rename debate of 2009; ALICE (Pillai et al. 2014)",
    caught_by=("node stopped", "divergence", "invariant", "exception"),
    conditions={
        "checkpoint_entry_count": 15,
        "aims": {"cut the power during a checkpoint": 0.8, "black out": 0.2},
        "node_count": 3,
        "down_max": 3,
    },
    seeds_max=30,
)
class CheckpointWithoutSync(DiskBase):
    """Renames a file before its content is stable."""

    async def _write(self, meta: bytes | None, pairs: Any) -> None:
        disk = self._disk
        self._disk = _Hasty(disk)
        try:
            await super()._write(meta, pairs)
        finally:
            self._disk = disk


class _Hasty:
    """A disk that skips the sync of files."""

    def __init__(self, disk: Any) -> None:
        self._disk = disk

    def open(self, name: str, *, create: bool = False) -> Any:
        """Open a file that is never synced."""
        return _HastyFile(self._disk.open(name, create=create))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)


class _HastyFile:
    """A file whose sync does nothing."""

    def __init__(self, file: Any) -> None:
        self._file = file

    async def sync(self) -> None:
        """Do nothing."""
        await asyncio.sleep(0)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


DISK_FAULTS = {"has_disk_faults": True, "node_count": 3, "aims": {}}


@_exhibit(
    name="log-end-only-in-the-log",
    story="""Only the log says where the log ends, so a lost tail looks like a torn write.
The node votes without entries that it has acknowledged, and the new leader removes them from the intact disks.""",
    source="Alagappan et al. 2018, Protocol-Aware Recovery for Consensus-Based Storage",
    caught_by=("lost write", "invariant"),
    conditions=DISK_FAULTS,
    first_seed=3,
)
class NoExtent(ExtentFile):
    """Records nothing."""

    def write(self, first_segment: int, last_segment: int, stable_ordinal: int) -> None:
        """Do nothing."""


class _TrustingFounding(Founding):
    def _check(self, hello: Hello) -> None:
        """Accept every peer."""


class _TrustingMembers(Members):
    def _directory_of(self, node: NodeId) -> int:
        return self._links.peer_directories().get(node, self._links.directory)

    def check_directory(self, node: NodeId, directory: int) -> None:
        """Accept every directory."""


add(
    Bug(
        name="emptied-node-votes",
        story="""A node with an empty directory takes part under its old id, as if it were new.
It has forgotten its votes and entries, so a majority with it may lack acknowledged writes.""",
        source="Raft assumes that stable storage is never lost",
        layer="server",
        caught_by=("lost write", "invariant"),
        level="loop",
        plants=((Founding, _TrustingFounding), (Members, _TrustingMembers)),
        conditions=DISK_FAULTS,
    )
)
