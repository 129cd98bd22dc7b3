"""QUORATE.WATCH: pushes key changes to connections as this node applies them."""

from collections import Counter
from collections.abc import Callable
from functools import partial

from quorate.base.common import subscriptions
from quorate.base.common.backend import KeyWatcher
from quorate.node.doors.resp.pubsub import Subscriber, Subscribers, push
from quorate.node.store import Backend, Change, ReplyError


class Watches(Subscribers[tuple[int, bytes], Subscriber]):
    """Databases and prefixes with their watchers. Subscribes to the backend only while there are any."""

    def __init__(self, backend: Backend) -> None:
        super().__init__(lambda session: session.prefixes)
        self._backend = backend
        # Length of a watched prefix → number of such prefixes.
        self._lengths: Counter[int] = Counter()
        # For the prefixes that have keys in ranges.
        self.subscriptions: dict[tuple[int, bytes], list[subscriptions.Subscription]] = {}

    def begin(self, connection: Subscriber, db: int, prefix: bytes) -> int | ReplyError:
        """Push every change from now on to a connection; return the current revision of this node. Idempotent.

        If the prefix has `subscriptions`, the watch is complete only after `start`.
        """
        if (name := (db, prefix)) not in self:
            in_ranges = subscriptions.subscribe(self._backend, db, prefix, partial(self._on_subscribed, name))
            if isinstance(in_ranges, ReplyError):
                return in_ranges
            if in_ranges:
                self.subscriptions[name] = in_ranges
            self._lengths[len(prefix)] += 1
        self.add(connection, name)
        return self._backend.watch(KeyWatcher(self._on_change, self._covers))

    async def start(self, name: tuple[int, bytes]) -> None:
        """Wait until the changes of a prefix in ranges are pushed too. Raise Unreachable."""
        for subscription in self.subscriptions.get(name, ()):
            await subscription.start()

    def _on_subscribed(self, name: tuple[int, bytes], change: Change | None) -> None:
        watchers = self.get(name, {})
        if change is not None:
            push(watchers, [b"quorate.change", name[1], change.kind.encode(), change.key, change.revision, change.db])
            return
        for connection in list(watchers):
            self.remove(connection, name)  # now, so that a new watch does not join the failed subscription
            connection.abort()

    def remove(self, connection: Subscriber, name: tuple[int, bytes]) -> None:
        """Stop pushing changes of a prefix to a connection. Idempotent."""
        was_watched = name in self
        super().remove(connection, name)
        if was_watched and name not in self:
            for subscription in self.subscriptions.pop(name, ()):
                subscription.end()
            length = len(name[1])
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]
        if not self:
            self._backend.unwatch(KeyWatcher(self._on_change, self._covers))

    def _covers(self, db: int, key: bytes) -> bool:
        for length in self._lengths:  # noqa: SIM110  (a generator would cost as much as the write)
            if (db, key[:length]) in self:
                return True
        return False

    def _on_change(self, change: Change) -> None:
        """Push a change to all connections that watch a matching prefix.

        Complexity: O(different lengths of watched prefixes) per change.
        """
        if change.removed_keys is not None:
            self._on_flush(change, change.removed_keys)
            return
        for length in list(self._lengths):
            prefix = change.key[:length]
            if len(prefix) == length and (watchers := self.get((change.db, prefix))):
                kind = change.kind.encode()
                push(watchers, [b"quorate.change", prefix, kind, change.key, change.revision, change.db])

    def _on_flush(self, change: Change, removed_keys: Callable[[bytes], list[bytes] | None]) -> None:
        """Push the removed keys of each prefix. If they are too many, close its connections, which then read again."""
        for db, prefix in [name for name in self if name[0] == change.db]:
            keys = removed_keys(prefix)
            if keys is None:
                for connection in list(self.get((db, prefix), ())):
                    connection.abort()
            for key in keys or ():
                push(self.get((db, prefix), {}), [b"quorate.change", prefix, b"delete", key, change.revision, db])
