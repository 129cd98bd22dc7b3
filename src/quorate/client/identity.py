"""The cluster that a client has joined.

If all nodes lose their data, another cluster answers at the same addresses. Its counters, locks and versions contradict
what the program has seen, so a client stays with the first cluster that it meets. It follows only to a cluster that was
restored from a backup: an operator has chosen that, and its revisions and fencing tokens continue above the old ones.
"""

import logging
from typing import Any

from quorate.base.env import Address
from quorate.kernel.errors import ConnectionLost, IndefiniteError, QuorateError, Unreachable

log = logging.getLogger("quorate.client")


def cluster_id_in(greeting: Any) -> bytes:
    """Return the id in a reply to HELLO; empty if the node is in no cluster yet. Clusters before format 4 have "0"."""
    found: bytes = greeting.get(b"cluster_id", b"0") if isinstance(greeting, dict) else b"0"
    return found


class ClusterIdentity:
    """The id of the cluster, shared by all connections of a client and of its siblings."""

    def __init__(self) -> None:
        self._id = b""
        self._former_ids: set[bytes] = set()
        # Why the last node that answered was refused; None if it was accepted.
        self._refusal: str | None = None
        self._is_reported = False

    def check(self, address: Address | None, cluster_id: bytes) -> None:
        """Remember the first id, and raise Unreachable for a node without that id."""
        self._id = self._id or cluster_id
        if cluster_id != self._id and cluster_id.startswith(b"restored-") and cluster_id not in self._former_ids:
            log.warning("the cluster at %s was restored from a backup; later writes are gone", address)
            self._former_ids.add(self._id)
            self._id = cluster_id
        if cluster_id == self._id:
            self._refusal, self._is_reported = None, False
            return
        found = f"belongs to the cluster with the id {cluster_id.decode()}" if cluster_id else "is in no cluster"
        self._refusal = (
            f"this client joined the cluster with the id {self._id.decode()}, but the node at {address} {found}, as "
            "after a loss of data. To use another cluster, restart the program"
        )
        raise Unreachable(self._refusal)

    def explain(self, failure: QuorateError) -> QuorateError:
        """Return the error of a request that gives up. Its last attempt may have gone to a node that is merely down."""
        if self._refusal is None:
            return failure
        if not self._is_reported:  # workers take the error for an outage, and wait without a word
            self._is_reported = True
            log.error("requests fail and workers wait until the data is back or restored: %s", self._refusal)
        if isinstance(failure, IndefiniteError):
            return ConnectionLost(f"{failure}; {self._refusal}")
        return Unreachable(self._refusal)
