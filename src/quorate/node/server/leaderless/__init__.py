"""Leaderless keyspaces on one node: the replica, its topology, repair and backup.

Raft agrees on the topology, because gossip would allow two topologies with one version. Each node starts with the last
one that it has stored, so that it serves without a majority.
"""
