"""Protocols that write to all replicas of a view: primary-backup, chain replication and CRAQ.

Theory. A view lists the replicas that are in sync. An entry is committed when all of them have it on disk, so any one
of them can take over. Only a change of the view needs a majority of all voters. A witness is a voter that stores the
newest view and no entries.

A view is an entry of the log, and every primary begins with one. A node campaigns only if it is in the newest view of
its own log, and a voter refuses a candidate whose log ends before the voter's newest view. Take an entry that was
committed under a view. A majority has that view, so the winner of a later election has it too. If it is the winner's
newest view, the winner is in it and has the entry. Otherwise the winner has a later view, which follows the entry.

Terms, log repair, snapshots and changes of voters are inherited from Raft, and Raft's invariants hold.

Messages    Those of Raft, ShowView; in a chain also Forward, Ack, Resend, Renew, Lease, VersionQuery, Version.
Persists    The records of Raft. A witness keeps its view in a SnapshotMarker.
Source      Alsberg & Day 1976; Liskov et al. 1991 (witnesses); Lin et al. 2008 (PacificA); van Renesse & Schneider
            2004; Terrace & Freedman 2009. Deviations: docs/protocols/primary-backup.md and chain.md.

Chains deviate from the papers in these ways too:

- The head repeats lost entries, and repairs all nodes when the chain changes. Any replica may become the head.
- The node with the client's connection replies. It asks the tail for a log index and waits until it has applied that,
  so each key has one version.
- The reads of one iteration of the event loop share such a query. Scripts, transactions and scans conflict with every
  key.
- Conditional writes are evaluated in log order, so they are not refused while a key is being written.

A separate Raft group as the master would need a second log for the data. The price is that this package overrides
private methods of Raft. An asynchronous primary undoes early answers by loading its last checkpoint, which takes as
long as a restart.
"""

from quorate.protocols.views.chain_reads import CRAQ, Chain
from quorate.protocols.views.messages import Version, VersionQuery
from quorate.protocols.views.primary_backup import PrimaryBackup
