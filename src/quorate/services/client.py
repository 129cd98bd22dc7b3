"""The object that `quorate.open`, `join` and `connect` return."""

from quorate.client import Database, Lock
from quorate.services.leadership import Leadership, leader_key


class Client(Database):
    """The keys and values of a cluster, and the services that are built on them."""

    def leadership(self, name: str, candidate: str, *, lease: float = 15.0) -> Lock:
        """Wait to become the leader, and lead during the block. It is cancelled before another client can lead.

        Args:
            name: The name of the election.
            candidate: What `leader` returns while this client leads, such as its address.
            lease: Seconds after which the next candidate leads if this client is gone.
        """
        return Leadership(self, name, candidate, lease)

    async def leader(self, name: str) -> str | None:
        """Return the candidate that leads an election, or None."""
        candidate = await self.get(leader_key(name))
        return None if candidate is None else candidate.decode(errors="replace")
