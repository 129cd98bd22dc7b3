"""Client-side caching: tells clients which of the keys that they have read have changed.

A key is registered before its read starts, and an invalidation follows the replies to all requests in flight. So a
client never receives an old value after the invalidation for it.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from quorate.base.common.backend import KeyWatcher
from quorate.node.doors.resp.parser import Request
from quorate.node.doors.resp.pipeline import Pipeline
from quorate.node.doors.resp.pubsub import Subscriber, Subscribers, push
from quorate.node.doors.resp.settings import Settings
from quorate.node.doors.resp.wire import DoorReply, Push
from quorate.node.store import Backend, Change, CommandSpec, keys_of

_CHANNEL: Final = b"__redis__:invalidate"
# Invalidations that wait for the replies to one client. With more, it is disconnected.
_WAITING_COUNT_MAX: Final = 100_000


class CachingClient(Subscriber, Protocol):
    """A connection that reads keys, or receives invalidations."""

    id: int
    db: int
    pipeline: Pipeline

    @property
    def is_closing(self) -> bool:
        """Whether the connection accepts no more requests."""

    def reply(self, reply: DoorReply) -> None:
        """Send a reply after those to the requests in flight."""


@dataclass(slots=True)
class TrackingMode:
    """The options of CLIENT TRACKING ON."""

    # In lower case: bcast, optin, optout, noloop.
    flags: list[bytes]
    # Id of the connection that receives the invalidations; 0: this one.
    redirect: int = 0
    # Whether CLIENT CACHING has reversed the default for the next command or transaction.
    is_reversed: bool = False


class Tracking:
    """The tracking clients of a node. Subscribes to the backend only while there are any."""

    def __init__(self, backend: Backend, settings: Settings, connections: Mapping[int, CachingClient]) -> None:
        self._backend, self._settings, self._connections = backend, settings, connections
        self.modes: dict[CachingClient, TrackingMode] = {}
        self.keys: Subscribers[bytes, CachingClient] = Subscribers(lambda session: session.tracked)
        self.prefixes: Subscribers[bytes, CachingClient] = Subscribers(lambda session: session.tracked)
        self._prefix_lengths: Counter[int] = Counter()

    def begin(self, connection: CachingClient, mode: TrackingMode, prefixes: list[bytes]) -> None:
        """Start tracking, or add new prefixes."""
        self.modes[connection] = mode
        connection.get_session().is_tracking = True
        for prefix in prefixes:
            self.prefixes.add(connection, prefix)
        self._prefix_lengths.update(map(len, prefixes))
        self._backend.watch(KeyWatcher(self._on_change, self._covers))
        self._backend.on_missed[self.invalidate_all] = None

    def leave(self, connection: CachingClient) -> None:
        """Stop tracking. Idempotent."""
        mode = self.modes.pop(connection, None)
        if mode is None:
            return
        connection.get_session().is_tracking = False
        if b"bcast" in mode.flags:
            self._prefix_lengths -= Counter(map(len, self.prefixes.names(connection)))
            self.prefixes.leave(connection)
        self.keys.leave(connection)
        if not self.modes:
            self._backend.unwatch(KeyWatcher(self._on_change, self._covers))

    def note(self, connection: CachingClient, request: Request, spec: CommandSpec) -> None:
        """Register the keys that a request is about to read."""
        mode, session = self.modes[connection], connection.get_session()
        if b"bcast" in mode.flags or (b"optin" in mode.flags) != mode.is_reversed:
            return
        if session.tracked and session.kept_name_bytes > self._settings.config.kept_name_bytes_max:
            self.keys.leave(connection)
            self._invalidate(connection, None)
        for _, args, one in session.queue or [(connection.db, request, spec)]:
            if one.is_readonly or one.name.startswith("eval"):
                for key in keys_of(one, args):
                    self.keys.add(connection, key)

    def note_started(self, connection: CachingClient, spec: CommandSpec) -> None:
        """End the effect of CLIENT CACHING."""
        if connection in self.modes and spec.name not in ("client", "multi"):
            self.modes[connection].is_reversed = False

    def invalidate_all(self) -> None:
        """Make all clients empty their caches, because this node may have missed changes."""
        for connection in list(self.modes):
            self._invalidate(connection, None)

    def target_of(self, connection: CachingClient) -> CachingClient | None:
        """Return the connection that receives the invalidations of a client; None if it has ended."""
        target = self._connections.get(self.modes[connection].redirect or connection.id)
        return None if target is None or (target.is_closing and target is not connection) else target

    def _covers(self, _db: int, key: bytes) -> bool:
        for length in self._prefix_lengths:
            if key[:length] in self.prefixes:
                return True
        return key in self.keys

    def _on_change(self, change: Change) -> None:
        key = change.key
        if change.db >= self._settings.database_count or change.is_signal:
            return
        if change.kind == "flush":
            self.invalidate_all()
            return
        connections = dict(self.keys.get(key, {}))
        for connection in connections:
            self.keys.remove(connection, key)
        for length in self._prefix_lengths:
            connections |= self.prefixes.get(key[:length], {})
        for connection in connections:
            if connection.account.may_see(change):
                self._invalidate(connection, [key])

    def _invalidate(self, connection: CachingClient, keys: list[bytes] | None) -> None:
        target = self.target_of(connection)
        is_redirected = target is not None and self.modes[connection].redirect != 0
        items: list[DoorReply] = [b"invalidate", keys]
        if target is None:
            target, items = connection, [b"tracking-redir-broken", self.modes[connection].redirect]
        session = target.get_session()
        if target.output.protocol == 2:
            if not (is_redirected and session.is_resp2_subscriber):
                return
            items = [b"message", _CHANNEL, keys]
        if target.pipeline.count == 0 or session.is_muted or session.is_skipping:
            push({target: None}, items)
        elif len(target.pipeline.hooks or ()) < _WAITING_COUNT_MAX:
            target.reply(Push(items))
        else:
            target.abort()
