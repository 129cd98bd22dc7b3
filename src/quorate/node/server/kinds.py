"""The kinds of parts besides Raft groups: each is a subclass of `KeyspacePart`, and a line in `KEYSPACE_PARTS`.

What a kind can guarantee is in `config/feasibility.py`.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from quorate.kernel import GroupId
from quorate.node.server.config import group_of, is_in_ranges, is_leaderless
from quorate.node.server.leaderless.layout import settle
from quorate.node.server.leaderless.multi_leader import MultiLeaderReplica
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.part import KeyspacePart, PartContext
from quorate.node.server.ranges.copies import Copies
from quorate.node.server.ranges.part import RangesPart
from quorate.node.storage import Base

KEYSPACE_PARTS: Final[Mapping[str, type[KeyspacePart]]] = {
    "leaderless": LeaderlessReplica,
    "multi-leader": MultiLeaderReplica,
    "ranges": RangesPart,
}
"""`Keyspace.kind` → the part that holds such a keyspace. Other keyspaces share the Raft groups."""


def open_keyspaces(context: PartContext, make_base: Callable[[GroupId], Base]) -> Iterator[KeyspacePart]:
    """Open the parts of all declared keyspaces that do not share the Raft groups, in the order of their names."""
    for name, keyspace in sorted(context.config.keyspaces.items()):
        kind = KEYSPACE_PARTS.get(keyspace.kind)
        if kind is not None:
            yield kind(context, name, keyspace, make_base(group_of(name, keyspace.kind)))


async def settle_undeclared(context: PartContext, make_base: Callable[[GroupId], Base]) -> None:
    """Move log records of undeclared keyspaces to their state files, so that old log files can be deleted."""
    for group in context.wal.recovered_groups():
        if is_leaderless(group) or is_in_ranges(group):
            base = make_base(group)
            try:
                if is_in_ranges(group):
                    await Copies(base, context.wal, group).checkpoint()
                else:
                    await settle(base, context.wal, group)
            finally:
                base.close()
