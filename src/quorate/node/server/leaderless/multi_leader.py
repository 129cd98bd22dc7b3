"""A multi-leader keyspace on one node. It shares commands, storage and backups with leaderless keyspaces.

It needs no agreement on members: the node has all keys from its first start, and streams to every connected peer.
"""

import asyncio

from quorate.kernel import NodeId
from quorate.kernel.errors import DiskFull, Refused
from quorate.node.server.leaderless.layout import Unwritten
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.store import Reply
from quorate.protocols.leaderless import Topology
from quorate.protocols.multi_leader import own_topology


class MultiLeaderReplica(LeaderlessReplica):
    """One leader of a keyspace."""

    def _first_topology(self) -> Topology:
        return own_topology(self.context.env.node)

    async def _save(self, taken: Unwritten) -> None:
        # A checkpoint must not be ahead of the log. Replaying the log could then revert a cell but not the cursor that
        # covers it, and no peer would send the cell again.
        wal, ordinal = self.context.wal, self._last_ordinal
        while wal.stable_ordinal < ordinal:
            if self.context.failed.done():
                return
            if wal.is_full:
                raise DiskFull("the log cannot be written")
            await asyncio.sleep(0.005)
        await super()._save(taken)

    def look(self) -> None:
        """Do nothing: the topology never changes."""

    def check_removal(self, node: NodeId) -> None:
        """Allow it: every other node has all keys."""

    async def release(self, node: NodeId) -> None:
        """Do nothing: no keys move."""

    async def _repair(self, timeout_ms: int = 0) -> Reply:
        raise Refused(f"keyspace {self.name} is multi-leader and needs no repair; its counter `backlog` shows the lag")
