"""Finds two committed histories in one cluster, and keeps them apart.

Raft assumes that a disk keeps its promises. A machine that is reset to a snapshot has forgotten some, and cannot know
it. With a node that was behind, it forms a majority that commits other entries at the same indexes. Raft would then
mix both histories on the intact node, or overwrite its log or state, which may be the only copy of acknowledged writes.

So each node keeps an outline of what it knows to be committed in each group and range (`outline.py`), stores it
(`outline_file.py`), and sends it first on every link and whenever a term begins (`watch.py`).

Invariants  Only two *committed* entries that exclude each other are a split. No timeout, clock or uncommitted entry is
            evidence, so an outline that is old, partial or lost can hide a split but never show a false one.
            Nodes of different histories exchange only greetings and outlines: no entry, snapshot or verdict of a scrub.
            Nothing of a split is stored. It is found again on each link, and ends when one side has another directory.
"""

from quorate.node.server.splits.watch import SplitWatch

__all__ = ["SplitWatch"]
