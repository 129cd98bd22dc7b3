"""PBFT: 3f+1 nodes agree on an order although f of them behave arbitrarily.

The primary of a view assigns a sequence number to each block. A node votes for only one block per view and number, and
any two quorums share an honest node, so at most one block is *prepared*. A block is decided when a quorum reports that
it has seen it prepared. Every later quorum contains an honest one of those nodes, whose certificate forces the next
primary to keep the block.

Messages    PrePrepare, Prepare, Commit, ViewChange, NewView, and those of `byzantine.Ledger`.
Persists    The view, the blocks that it voted for, and prepared certificates, each before the vote that depends on it.
Source      Castro & Liskov 1999, "Practical Byzantine Fault Tolerance" (sections cited as §n).

It deviates from the paper in these ways:

- A quorum has ⌈(n+f+1)/2⌉ nodes, so that sizes other than 3f + 1 are safe.
- Votes and certificates are persisted, so a restart is not one of the f faults.
- There are no MACs, tentative execution or optimised reads. Reads go through the log.
- A NewView contains only the ViewChanges, from which every node computes the blocks.
- A node that is behind, or has left a view alone, gets blocks with their commit certificates.
- The timeout starts at twice `election_timeout_ms` and doubles at most three times. Each stable checkpoint halves it.

`crypto` has §2, `byzantine/ledger.py` has §4.1 and §4.3, and `core.py` has §4.2, §4.4 and §4.5.

Limits:

- The nodes are the paper's clients, and answer from their own state. Each has one request of up to 2 MiB in flight. A
  larger command is never proposed, and delays later ones until it times out.
- A checkpoint covers a hash chain of blocks, not the state. The option `checkpoint` is its interval, 16 by default.

The nodes of `quorate lab sim --liars` collude, run two copies of their machine for different peers, stay silent, replay
messages, forge names, and sign altered fields. They do not alter snapshots.
"""

from quorate.protocols.pbft.core import PBFT
from quorate.protocols.pbft.messages import NewView, Prepare, PrePrepare, ViewChange
