"""Moves the keys of a prefix from the default keyspace into ranges.

The leader copies all rows, follows their changes, compares the copy, holds the writers briefly, and switches with one
entry. With a boundary that advances, every command, script and scan would have to work on both sides. Pages are copied
as rows, so no type needs code of its own.

Changes are noted only in memory. So a new leader compares all rows again, and frequent elections keep a move from
finishing. Writers that outrun the copy are paused. `move_in` is in the configuration, because a restored node has no
history. The groups keep refusing the moved keys, because a node may be behind the log.
"""

from quorate.node.server.moves.supervisor import Supervisor
