"""Multi-leader replication: each node commits writes alone and streams them to the others.

Every node is a leaderless store of its own with a feed of changes, so the nodes of one site can conflict too. Hints
would expire while a site is offline, and a Raft group for each site would need members and snapshots of its own.
"""

from quorate.protocols.multi_leader.core import MultiLeader, own_topology
from quorate.protocols.multi_leader.messages import Changes, Have
