"""Requests that arrive before a node belongs to a cluster. They wait for that, as they would for a leader."""

from collections import deque
from collections.abc import Callable
from functools import partial

from quorate.kernel import Instant
from quorate.node.server.config import Config
from quorate.node.server.part import Lanes, PartContext, Send
from quorate.node.server.raft_part import Replica
from quorate.node.store import Caller, Command, ReplyError


def why_unconfirmed(config: Config, first: Replica) -> str | None:
    """Return why a node that joins still holds requests after its first greeting; None if it does not.

    Only when the leader has written to it does it know whether the cluster lets strangers in (`peer_logins.py`).
    """
    may_be_edge = any(keyspace.is_multi_leader for keyspace in config.keyspaces.values())
    if config.join and not may_be_edge and not first.configuration.members:
        return "it has not been added yet; run `quorate cluster members add`"
    return None


class EarlyRequests:
    """Holds requests in their order, until `release` or the request timeout.

    Args:
        lanes: Where the requests go in the end.
        why: Returns the reason for the error of a request that has waited too long.
    """

    def __init__(self, context: PartContext, lanes: Lanes, why: Callable[[], str | None]) -> None:
        self.lanes = Lanes(*(partial(self._hold, send) for send in lanes))
        # Whether requests are refused at once, because other nodes can answer them.
        self.is_refusing = False
        self._context = context
        self._why = why
        self._is_stopped = False
        self._held: deque[tuple[Instant, Send, Command, Caller]] = deque()

    def _hold(self, send: Send, command: Command, caller: Caller) -> None:
        self._held.append((self._context.env.clock.now(), send, command, caller))
        while len(self._held) > (
            0 if self._is_stopped or self.is_refusing else self._context.config.limits.pending_count_max
        ):
            self._refuse_oldest()

    def _refuse_oldest(self) -> None:
        *_, caller = self._held.popleft()
        caller.complete(ReplyError("UNREACHABLE", f"nothing was done: {self._why() or 'the node was not ready'}"))
        caller.flush()

    def look(self) -> None:
        """Refuse the requests that have waited too long."""
        oldest = self._context.env.clock.now() - self._context.config.request_timeout
        while self._held and (self.is_refusing or self._held[0][0] < oldest):
            self._refuse_oldest()

    def release(self) -> None:
        """Pass all requests on, with those that their replies cause."""
        while self._held:
            _at, send, command, caller = self._held.popleft()
            send(command, caller)

    def stop(self) -> None:
        """Refuse all requests, also later ones."""
        self._is_stopped = True
        self.refuse_held()

    def refuse_held(self) -> None:
        """Refuse the requests that are held now."""
        while self._held:
            self._refuse_oldest()
