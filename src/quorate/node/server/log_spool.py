"""LogSpool: the compacted entries of a Raft group that a peer still needs, in a temporary file of the leader.

A large snapshot can take longer than many checkpoints, so the entries after it do not fit into the heap. The leader
moves them here before it compacts its log. When the peer has installed the snapshot, Raft finds that it needs compacted
entries and asks for another one; the peer gets these entries instead, until it has reached the log in memory.

They are sent as ordinary `AppendEntries` of the current term. That is safe, because they are committed and therefore
part of the log of every leader. The file has no name and is never synced, so it does not outlive the process.
"""

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.base.env import File
from quorate.kernel import GroupId, LogIndex, Malformed, NodeId, marks, seconds
from quorate.kernel.errors import StorageError
from quorate.node.replication import FrameReader, Hold, Kind, LogHolds, frame
from quorate.node.server.part import PartContext
from quorate.protocols.raft import MESSAGES, AppendEntries, Leader, Raft

log = logging.getLogger("quorate.snapshots")

_BLOCK_BYTES: Final = 512 << 10
_POLL_S: Final = 0.005
# A block is sent again after this time, and once more for each `_BLOCK_BYTES` in it.
_RESEND_AFTER: Final = seconds(1)


class _Block(NamedTuple):
    last_index: LogIndex
    offset: int
    size_bytes: int


class LogSpool:
    """The spooled entries of one group. Invariant: the blocks have no gaps, and begin at or before all older holds."""

    def __init__(self, context: PartContext, group: GroupId, raft: Raft, holds: LogHolds) -> None:
        self.size_bytes = 0
        self._context = context
        self._group = group
        self._raft = raft
        self._holds = holds
        self._file: File | None = None
        self._blocks: list[_Block] = []
        self._sending: dict[NodeId, asyncio.Task[None]] = {}

    def clear(self) -> None:
        """Free the file."""
        if self._file is not None:
            with suppress(StorageError, OSError):
                self._file.truncate(0)
            self._file.close()
        self._file, self._blocks, self.size_bytes = None, [], 0

    def stop(self) -> None:
        """End all holds and all sending."""
        self._holds.release_before(self._raft.log.last_index + 1)
        for task in self._sending.values():
            task.cancel()

    async def save(self, index: LogIndex, bytes_max: int) -> None:
        """Save the held entries up to an index, before they are compacted. End the holds if that is not possible."""
        start = self._holds.lowest(index)
        if self._blocks and start <= self._blocks[-1].last_index:
            start = self._blocks[-1].last_index
        else:
            self.clear()
        try:
            while start < index and self._holds and self._raft.log.base_index <= start:
                start = self._add_block(start)
                if self.size_bytes > bytes_max:
                    self._holds.give_up_before(index, bytes_max)
                    return
                await asyncio.sleep(0)
        except (StorageError, OSError) as cause:
            log.warning("group %d: cannot keep the log for a node that is catching up: %s", self._group, cause)
        if start < index:
            self._holds.release_before(index)

    def _add_block(self, prev_index: LogIndex) -> LogIndex:
        raft, disk = self._raft, self._context.env.disk
        entries, _size_bytes = raft.log.slice_bytes(LogIndex(prev_index + 1), _BLOCK_BYTES)
        entries = entries[: raft.commit_index - prev_index]
        message = AppendEntries(raft.term, prev_index, raft.log.term_at(prev_index) or 0, entries, entries[-1].index, 0)
        data = frame(Kind.SPOOLED, MESSAGES.encode(message))
        if self._file is None:
            self._file = disk.open(f"spool-{self._group}", create=True)
            disk.remove(f"spool-{self._group}")
        self._file.write(self.size_bytes, data)
        self._blocks.append(_Block(entries[-1].index, self.size_bytes, len(data)))
        self.size_bytes += len(data)
        return entries[-1].index

    def maybe_send(self, to: NodeId, on_end: Callable[[], None]) -> bool:
        """Start to send the entries to a peer that has installed a snapshot; return False if it needs a new one."""
        if to not in self._sending:
            hold = self._holds.reached_by(to)
            if hold is None or not self._blocks or hold.index >= self._blocks[-1].last_index:
                return False
            self._sending[to] = self._context.env.background.spawn(self._send(hold, on_end), name=f"spool to {to}")
        return True

    async def _send(self, hold: Hold, on_end: Callable[[], None]) -> None:
        raft, clock, peer = self._raft, self._context.env.clock, hold.peer
        log.info("group %d: sending node %d the entries after index %d from disk", self._group, peer, hold.index)
        sent_index, resend_at = 0, 0
        try:
            while isinstance(raft.role, Leader) and clock.now() < hold.until:
                reached = max(hold.index, raft.match_index_of(peer))
                if raft.match_index_of(peer) >= raft.log.base_index:
                    marks.hit("snapshots: caught up from the spool")
                    break
                place = bisect_right(self._blocks, reached, key=lambda block: block.last_index)
                if place == len(self._blocks):
                    hold.release()
                elif reached >= sent_index or clock.now() > resend_at:
                    block = self._blocks[place]
                    self._send_block(peer, block)
                    sent_index = block.last_index
                    resend_at = clock.now() + _RESEND_AFTER * (1 + block.size_bytes // _BLOCK_BYTES)
                await asyncio.sleep(_POLL_S)
        except (StorageError, OSError, Malformed) as cause:
            log.warning("group %d: cannot read the log that was kept for node %d: %s", self._group, peer, cause)
            hold.release()
        finally:
            del self._sending[peer]
            on_end()

    def _send_block(self, to: NodeId, block: _Block) -> None:
        assert self._file is not None, "blocks are in a file"
        frames = FrameReader().feed(self._file.read(block.offset, block.size_bytes))
        old = MESSAGES.decode(frames[0][1]) if frames else None
        if not isinstance(old, AppendEntries):
            raise Malformed("a block is damaged")
        message = AppendEntries(self._raft.term, old.prev_index, old.prev_term, old.entries, old.commit_index, 0)
        self._context.links.send(to, Kind.SPOOLED, self._group.to_bytes(4) + MESSAGES.encode(message))
