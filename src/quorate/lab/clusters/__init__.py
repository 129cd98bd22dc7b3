"""Clusters at core level, with the request handling of the product."""

from quorate.lab.clusters.commit import commit_cluster
from quorate.lab.clusters.liars import LIES, Liar, Lie, choose_liars
from quorate.lab.clusters.ordered import OrderedCluster, OrderedNode
from quorate.lab.clusters.registers import Change, Registers, Reply
