"""The subscriptions on this node. Messages published on other nodes arrive through the backend."""

import asyncio
from collections.abc import Callable, Collection
from typing import Protocol, TypeVar

from quorate.node.doors.resp.accounts import Account
from quorate.node.doors.resp.output import Output
from quorate.node.doors.resp.session import Name, Session
from quorate.node.doors.resp.wire import DoorReply, Push, encode
from quorate.node.store import SHARD_MARK, Change, Glob


class Subscriber(Protocol):
    """A connection that receives messages."""

    account: Account
    output: Output
    transport: asyncio.Transport | None

    def get_session(self) -> Session:
        """Return the session, which lists the subscriptions."""

    def flush_soon(self) -> None:
        """Flush at the end of this event loop iteration."""

    def abort(self) -> None:
        """Close immediately."""


S = TypeVar("S", bound=Subscriber)


class Subscribers(dict[Name, dict[S, None]]):
    """Names of one kind, each with its subscribers in the order of subscription.

    Invariants: this registry and the sessions list the same names; every name has a subscriber.
    """

    def __init__(self, names_of: Callable[[Session], dict[Name, None]]) -> None:
        """Create a registry; `names_of` returns the names of this kind in a session."""
        super().__init__()
        self._names_of: Callable[[Session], dict[Name, None]] = names_of

    def add(self, connection: S, name: Name) -> None:
        """Add a subscriber to a name. Idempotent."""
        session = connection.get_session()
        session.add_name(self._names_of(session), name, None)
        self.setdefault(name, {})[connection] = None

    def remove(self, connection: S, name: Name) -> None:
        """Remove a subscriber from a name. Idempotent."""
        session = connection.get_session()
        session.remove_name(self._names_of(session), name)
        subscribers = self.get(name, {})
        subscribers.pop(connection, None)
        if not subscribers:
            self.pop(name, None)

    def names(self, connection: S) -> list[Name]:
        """Return the names of a subscriber, in the order of subscription."""
        return list(self._names_of(connection.get_session()))

    def leave(self, connection: S) -> None:
        """Remove a subscriber from all names."""
        for name in self.names(connection):
            self.remove(connection, name)


class Patterns(Subscribers[bytes, Subscriber]):
    """Patterns, compiled when the first client subscribes."""

    def __init__(self) -> None:
        super().__init__(lambda session: session.patterns)
        self.globs: dict[bytes, Glob] = {}
        # The sum of their weights, which each message may cost.
        self.weight = 0

    def add(self, connection: Subscriber, name: bytes) -> None:
        """Add a subscriber to a pattern. Idempotent."""
        if name not in self:
            self.globs[name] = Glob(name)
            self.weight += self.globs[name].weight
        super().add(connection, name)

    def remove(self, connection: Subscriber, name: bytes) -> None:
        """Remove a subscriber from a pattern. Idempotent."""
        super().remove(connection, name)
        if name not in self and name in self.globs:
            self.weight -= self.globs.pop(name).weight


class PubSub:
    """Channels, patterns and shard channels with their subscribers."""

    def __init__(self) -> None:
        self.channels: Subscribers[bytes, Subscriber] = Subscribers(lambda session: session.channels)
        self.patterns = Patterns()
        self.shard_channels: Subscribers[bytes, Subscriber] = Subscribers(lambda session: session.shard_channels)
        # Messages delivered to subscribers since the start.
        self.delivered_count = 0

    def leave(self, connection: Subscriber) -> None:
        """Remove all subscriptions of a connection."""
        for kind in (self.channels, self.patterns, self.shard_channels):
            kind.leave(connection)

    def deliver(self, channel: bytes, payload: bytes, change: Change | None = None) -> int:
        """Deliver a message to the subscribers on this node; return their number.

        A message about a change reaches only those that may read its key.

        Complexity: O(subscribers + patterns); the message is encoded once per RESP version and pattern.
        """
        if channel.startswith(SHARD_MARK):
            channel = channel[len(SHARD_MARK) :]
            count = push(self.shard_channels.get(channel, {}), [b"smessage", channel, payload])
        else:
            count = push(self.channels.get(channel, {}), [b"message", channel, payload], change)
            for pattern, subscribers in self.patterns.items():
                if self.patterns.globs[pattern].matches_cheaply(channel):
                    count += push(subscribers, [b"pmessage", pattern, channel, payload], change)
        self.delivered_count += count
        return count


def push(subscribers: Collection[Subscriber], items: list[DoorReply], change: Change | None = None) -> int:
    """Send a message to all given connections; return their number."""
    message = Push(items)
    encoded: dict[int, bytes] = {}
    for connection in subscribers:
        if change is not None and not connection.account.may_see(change):
            continue
        protocol = connection.output.protocol
        if protocol not in encoded:
            encoded[protocol] = encode(message, protocol)
        connection.output.push(encoded[protocol])
        connection.flush_soon()
    return len(subscribers)
