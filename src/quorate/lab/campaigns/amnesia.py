"""The invariant of disk faults: a node that has forgotten anything from its log has no link without an admission.

A lost write needs an unlucky election too, so the histories of clients would show such a node only rarely.
"""

from quorate.kernel import NodeId
from quorate.lab.campaigns.options import Failed
from quorate.node.server import Node
from quorate.races.cluster.cluster import SimCluster


class AmnesiaCheck:
    """Compares each start of a node with its earlier runs."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        # The latest run of each node that had forgotten nothing, and the process of its latest run.
        self._sound: dict[NodeId, Node] = {}
        self._processes: dict[int, object] = {}
        self._failure: Failed | None = None
        cluster.on_started = self._on_started

    def has_recovered(self, node: int) -> bool:
        """Return whether the running process of a node has completed its start."""
        return self._processes.get(node) is self._cluster.host_of(NodeId(node)).incarnation

    def check_invariants(self) -> None:
        """Raise Failed if a node has had a link after it forgot something."""
        if self._failure is not None:
            raise self._failure

    def _on_started(self, node: Node) -> None:
        number = node.env.node
        self._processes[number] = self._cluster.host_of(number).incarnation
        before = self._sound.get(number, node).wal
        recovered = max((segment.last_ordinal for segment in node.wal.recovery.segments), default=0)
        if before is node.wal or (before.directory == node.wal.directory and before.stable_ordinal <= recovered):
            self._sound[number] = node
            return

        def on_found(peer: NodeId) -> None:
            if before.directory != node.wal.directory and node.context.admission_of(number):
                self._sound[number] = node
                return
            self._failure = Failed(
                "lost write",
                f"node {number} had synced {before.stable_ordinal} frames of its log and has kept {recovered}, "
                f"but it has a link to node {peer}",
            )

        node.links.on_found(on_found)
