"""Clusters at core level, with the request handling of the product."""

from quorate.lab.clusters.commit import commit_cluster
from quorate.lab.clusters.ordered import OrderedCluster, OrderedNode
from quorate.lab.clusters.registers import Change, Registers, Reply

__all__ = ["Change", "OrderedCluster", "OrderedNode", "Registers", "Reply", "commit_cluster"]
