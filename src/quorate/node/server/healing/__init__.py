"""What a cluster repairs without a person: lost, damaged and slow disks, and lost machines. See decision 0048.

The procedure keeps these invariants:

- Only a majority without the node gives up its directory. The leader commits an admission, which names the new
  directory. It first checks that every group, range and leaderless keyspace has enough other copies that work. Until
  then no file of the node is moved, and its old directory may return.
- A node tells its peers of an admission before anything else. A node stores the admissions, and greets its peers again
  before it sends any other frame. It then has no link to the old directory.
- The node takes part in a log only above a floor. The floor is an entry that was proposed after the admission, and
  committed without the node. The node ignores earlier terms, and helps no log without that entry to win an election. It
  takes a range only as a snapshot that includes such an entry. By the second invariant, the old directory never has
  this entry, and never votes for a node that has it. A majority without the node has it, so what the old directory has
  promised no longer decides anything.
- A leaderless copy answers no read until it has merged the cells of a majority of the owners, or of all others.
- A spare gets a vote only by a joint change of Raft, which needs majorities of the old and the new voters. Timeouts
  only decide when that is tried. So two spares cannot take one place, and a returning machine has no majority.
- Scrubbing never costs the majority. A copy is wrong only if it differs twice from a majority of the voters at the same
  index. A damaged node continues to vote until the leader stops it, which it does only while all voters work.
"""

from quorate.node.server.healing.healer import Healer
from quorate.node.server.healing.petition import petition
from quorate.node.server.healing.replacements import Replacements
