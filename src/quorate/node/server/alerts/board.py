"""Board: the nodes send each other their problems, so that each has the list that `quorate status` prints.

It uses only the links, so it works without a majority. Version 0.6.0 ignores these frames, and sends none.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from quorate.base.common.backend import NodeInfo, Problem
from quorate.base.common.problems import Release, joined, of_releases
from quorate.base.common.releases import OLDEST_PEER
from quorate.kernel import Codec, Instant, NodeId, seconds
from quorate.node.replication import Kind
from quorate.node.server.node import Node
from quorate.version import __version__

_NOTICE_AGE_MAX: Final = seconds(30)


class Notice(msgspec.Struct, frozen=True):
    """The frame `Kind.PROBLEMS`."""

    problems: list[Problem] = []
    # Whether the sender has a majority, and sees PostgreSQL commit if the cluster runs one.
    is_alive: bool = False
    # For each address of [alerts] that its file has: whether its last call has failed.
    has_failed: dict[str, bool] = {}
    # The `Ledger.told` of the sender.
    told: dict[str, list[str]] = {}
    # Whether the cluster is a restored copy, which a witness cannot read itself.
    is_of_copy: bool = False


_NOTICES: Final[Codec[Notice]] = Codec(Notice)


class Board:
    """The part of one node. It knows of no peer until `post` is called regularly."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._notices: dict[NodeId, tuple[Notice, Instant]] = {}
        self._is_used = False

    def post(self, notice: Notice) -> None:
        """Send the state of this node to its peers."""
        node = self._node
        if node.config.audit:  # its nodes do not trust each other
            return
        if not self._is_used:
            self._is_used = True
            node.links.on_frame(Kind.PROBLEMS, self._on_notice)
        payload = _NOTICES.encode(notice)
        for peer in node.links.peer_directories():
            node.links.send(peer, Kind.PROBLEMS, payload)

    def _on_notice(self, sender: NodeId, payload: bytes) -> None:
        self._notices[sender] = _NOTICES.decode(payload), self._node.env.clock.now()

    def notices(self) -> dict[NodeId, Notice]:
        """Return the last one of each peer that is connected."""
        since, links = self._node.env.clock.now() - _NOTICE_AGE_MAX, self._node.links
        return {peer: notice for peer, (notice, at) in self._notices.items() if at > since and links.is_up(peer)}

    def of_peers(self) -> dict[NodeId, list[Problem]]:
        """Return the problems of each peer that is connected."""
        return {peer: notice.problems for peer, notice in self.notices().items()}

    def problems(self, info: NodeInfo, own: list[Problem]) -> list[Problem]:
        """Return those of all connected nodes, given the status and the problems of this one."""
        by_node = self.of_peers() | {info.node: own}
        return [*of_releases(list(self._releases(info))), *joined(sorted(by_node.items()))]

    def _releases(self, info: NodeInfo) -> Iterator[Release]:
        if not self._is_used:
            return
        links = self._node.links
        yield Release(
            info.node, __version__, info.format_max, None if info.role in ("witness", "edge") else info.format
        )
        for peer in info.peers:
            if peer.reachable and (condition := links.conditions.get(peer.node)):
                yield Release(peer.node, condition.release or "{}.{}".format(*OLDEST_PEER), info.format_max)
