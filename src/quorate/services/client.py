"""The object that `quorate.open`, `join` and `connect` return."""

from quorate.client import Database, Lock
from quorate.services.leadership import Leadership, leader_key
from quorate.services.queues.queue import Queue
from quorate.services.values import Span


class Client(Database):
    """The keys and values of a cluster, and the services that are built on them."""

    def queue(
        self,
        name: str,
        *,
        attempts: int | None = 5,
        backoff: tuple[Span, Span] = (1, 600),
        keep_failed: Span = "7d",
        keep_keys: Span = "1h",
        capacity: int = 10_000_000,
    ) -> Queue:
        """Return a durable job queue; see `Queue`."""
        return Queue(
            self,
            name,
            attempts=attempts,
            backoff=backoff,
            keep_failed=keep_failed,
            keep_keys=keep_keys,
            capacity=capacity,
        )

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
