"""Multi-leader replication: each node commits writes alone and streams them to the others."""

from quorate.protocols.multi_leader.core import MultiLeader, own_topology
from quorate.protocols.multi_leader.messages import Changes, Have
