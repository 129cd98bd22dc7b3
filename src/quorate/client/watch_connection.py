"""One connection that carries all watches of a client."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from quorate.base.env import restarted
from quorate.client.executor import KeyChange
from quorate.client.wire import Connection
from quorate.kernel.errors import ConnectionLost, QuorateError

Listener: TypeAlias = Callable[[KeyChange | None], None]

_PROBE_INTERVAL_S: Final = 5.0
_PROBE: Final = [b"QUORATE.READ", b"LINEARIZABLE", b"EXISTS", b"-"]
_LAST_REVISION: Final = b"%d" % (1 << 62)


class WatchConnection:
    """Passes pushed changes to the listeners of their prefix. When the connection ends, all of them get None."""

    def __init__(self, connection: Connection, timeout_s: float) -> None:
        self.connection = connection
        self._timeout_s = timeout_s
        self._listeners: dict[bytes, list[Listener]] = {}
        self._probes = asyncio.create_task(self._probe(), name="probe the node of the watches")
        connection.on_push, connection.on_lost = self._on_push, self._on_lost

    async def watch(self, prefix: bytes, listener: Listener) -> Callable[[], None]:
        """Call a listener for every change after this call returns. Return a function that ends the watch."""
        if not self.connection.is_open:
            raise ConnectionLost("the connection broke before the watch began")
        listeners = self._listeners.setdefault(prefix, [])
        listeners.append(listener)

        def end() -> None:
            if listener in listeners:
                listeners.remove(listener)
                if not listeners and self.connection.is_open:
                    del self._listeners[prefix]
                    self.connection.send([b"QUORATE.UNWATCH", prefix])

        try:
            await self.connection.request([b"QUORATE.WATCH", prefix], self._timeout_s)
        except BaseException:
            end()
            raise
        return end

    async def can_catch_up(self, prefix: bytes) -> bool:
        """Return False if a watched prefix has keys in ranges, whose changes reach this node at a later time."""
        # Only for those does a node say that changes after any revision may have been missed.
        reply = await self.connection.request([b"QUORATE.WATCH", prefix, _LAST_REVISION], self._timeout_s)
        return not reply[b"missed"]

    async def catch_up(self, prefix: bytes) -> None:
        """Return when the listeners of a prefix with a hash tag have all changes from before this call.

        The node answers a linearizable read when it has applied those changes, and it pushes each as it applies it.
        If that fails, the connection is closed, so that the next one can choose another node.
        """
        try:
            await self.connection.request([b"QUORATE.READ", b"LINEARIZABLE", b"EXISTS", prefix], self._timeout_s)
        except QuorateError:
            self.connection.close()
            raise

    def leave_parent(self) -> None:
        """End all watches after fork(), without touching the socket."""
        self.connection.is_open = False
        with contextlib.suppress(RuntimeError):  # the parent's loop is closed
            self._on_lost()

    def _on_push(self, items: list[Any]) -> None:
        if items and items[0] == b"quorate.change":
            _, prefix, kind, key, revision, _db = items
            for listener in list(self._listeners.get(prefix, ())):
                listener(KeyChange(key, kind.decode(), revision))

    def _on_lost(self) -> None:
        self._probes.cancel()
        lost, self._listeners = self._listeners, {}
        for listener in [one for listeners in lost.values() for one in listeners]:
            listener(None)

    @restarted
    async def _probe(self) -> None:
        """Close the connection if its node is unreachable, removed or without a majority, and so sends no changes."""
        while self.connection.is_open:
            await asyncio.sleep(_PROBE_INTERVAL_S)
            try:
                await self.connection.request(_PROBE, self._timeout_s)
            except QuorateError:
                self.connection.close()
