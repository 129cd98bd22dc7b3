"""What the parts of a coordinator know about their node."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from quorate.base.env import Clock, Env
from quorate.node.server.raft_part import Replica
from quorate.node.server.sql.statistics import SqlStatistics
from quorate.node.store import Backend, commands

HOLDER: Final = b"row writers"
"""The name under which a coordinator holds tenures. It passes to the next one with the leadership."""


@dataclass(eq=False, slots=True)
class Site:
    """One database, on the node that leads the group of its turn."""

    env: Env
    clock: Clock
    node: Backend
    replica: Replica
    name: str
    # Empty for the default keyspace.
    keyspace: str
    # The name of the tenure of writers.
    turn: bytes
    # Until this time, clients may still count on locks that an earlier coordinator has granted.
    reclaims_until: int
    statistics: SqlStatistics
    is_closed: bool = False
    # For a user and a write.
    exceeds_quota: Callable[[str, list[bytes]], bool] = lambda _user, _args: False

    @property
    def is_local(self) -> bool:
        """Whether the pages are in the group of the turn. A keyspace may also have taken them over by their prefix."""
        prefixes = (one.prefix.encode() for one in self.replica.context.config.keyspaces.values() if one.prefix)
        return not self.keyspace and not self.turn.startswith(tuple(prefixes))

    def tenure(self, name: bytes) -> tuple[dict[bytes, int], list[bytes]]:
        """Return the holders of a tenure with their epochs, and the clients that wait for it."""
        return commands.tenure_state(self.replica.state.system_space, name)
