"""PBFT: 3f+1 nodes agree on an order although f of them behave arbitrarily.

The primary of a view assigns a sequence number to each block. A node votes for only one block per view and number, and
any two quorums share an honest node, so at most one block is *prepared*. A block is decided when a quorum reports that
it has seen it prepared. Every later quorum contains an honest one of those nodes, whose certificate forces the next
primary to keep the block.

Messages    PrePrepare, Prepare, Commit, ViewChange, NewView, and those of `byzantine.Ledger`.
Persists    The view, the blocks that it voted for, and prepared certificates, each before the vote that depends on it.
Source      Castro & Liskov 1999, "Practical Byzantine Fault Tolerance" (sections cited as §n).
Deviations  See docs/protocols/pbft.md.
"""

from quorate.protocols.pbft.core import PBFT
from quorate.protocols.pbft.messages import NewView, Prepare, PrePrepare, ViewChange
