"""Keyspaces that are partitioned into ranges. Each range is a Raft group on some of the nodes; start at `part.py`."""
