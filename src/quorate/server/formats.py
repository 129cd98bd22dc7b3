"""Formats: which replicated commands a cluster may use, and therefore which versions may be its members.

A cluster begins with the newest format of the version that created it. Like the first members, this initial format is
not in the log: founders store it in their directories, and a node that joins takes it from its first peer. Nodes with
different initial formats would apply the same log differently, so they refuse each other. Only `finalize` raises the
format, through the log of each group. Until then a new version writes nothing that the old one cannot read.

Source: the cluster version of CockroachDB.
"""

import logging
from collections.abc import Callable, Mapping

from quorate.kernel import FORMAT, GroupId, NodeId
from quorate.kernel.errors import Refused
from quorate.replication import Links, Versions
from quorate.server.raft_part import Replica
from quorate.server.raft_recovery import SYSTEM_DB
from quorate.store import RAISE_FORMAT, Answer, Command

log = logging.getLogger("quorate.formats")


class Formats:
    """The format of the cluster, as one node knows it."""

    def __init__(self, links: Links, groups: Mapping[GroupId, Replica]) -> None:
        # The format before the first log entry; 0 until a node that joins has met a member.
        self.initial = FORMAT
        # The highest format that any group has reached here. Peers and later runs must support it.
        self.required = FORMAT
        # Makes both durable before it returns.
        self.save: Callable[[int, int], None] = lambda _initial, _required: None
        self._links = links
        self._groups = groups
        links.versions = lambda: Versions(FORMAT, self.initial, self.required)
        links.check_versions = self._check_peer

    @property
    def current(self) -> int:
        """The format that all groups have reached on this node."""
        return min(group.state.format for group in self._groups.values())

    def start(self) -> None:
        """Follow the states of the groups. Call it before they apply entries."""
        for group in self._groups.values():
            group.state.set_initial_format(self.initial or 1)
            group.state.on_format = self._require
            self._require(group.state.format)

    def _require(self, number: int) -> None:
        if number > self.required:
            self.save(self.initial, number)
            self.required = number
            self._links.close_older_than(number)
            log.info("the cluster now has format %d; older versions can no longer run in it", number)

    def _check_peer(self, node: NodeId, peer: Versions) -> str | None:
        """Return why a peer is refused."""
        own = self._links.env.node
        for old, newest, required in ((node, peer.newest, self.required), (own, FORMAT, peer.required)):
            if newest < required:
                return f"the cluster has format {required}, but node {old} supports only {newest}; upgrade that node"
        if not self.initial:
            if not peer.initial:
                return f"neither node {own} nor node {node} has been added to the cluster yet"
            self.save(peer.initial, peer.required)
            self.initial, self.required = peer.initial, peer.required
            self.start()
        if peer.initial not in (0, self.initial):
            return (
                f"the cluster of node {own} was created with format {self.initial}, that of node {node} with "
                f"{peer.initial}; add the newer node with an empty directory and join = true"
            )
        return None

    async def finalize(self) -> int:
        """Raise the cluster to the newest format, and return it. After an indefinite error, call it again."""
        for group in self._groups.values():
            if group.state.format < FORMAT:
                self._require_upgraded_members()
                answer = Answer()
                group.group.write(Command(SYSTEM_DB, [RAISE_FORMAT, b"%d" % FORMAT]), answer)
                await answer.result()
        return FORMAT

    def _require_upgraded_members(self) -> None:
        members = {node for group in self._groups.values() for node in group.configuration.members}
        for node in sorted(members.union(self._links.peer_directories()) - {self._links.env.node}):
            if not self._links.is_up(node):
                raise Refused(f"node {node} is not reachable, so its version is unknown; start it or remove it")
            if self._links.version_of(node) < FORMAT:
                raise Refused(f"node {node} does not support format {FORMAT}; upgrade it first")
