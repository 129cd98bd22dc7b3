"""Session guarantees for connections on the Redis port, which do not pass tokens themselves.

A connection's next write replaces exactly the values that it has read. If the keyspace declares it, its next read is
not older than its last one. The number of keys is bounded; a forgotten key can cause siblings, but never a lost value.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import Final

CALLERS_MAX: Final = 10_000
KEYS_MAX: Final = 1_000


class Kept:
    """Tokens by connection and key. Complexity: O(1) for everything."""

    def __init__(self) -> None:
        # Connection → key → (what a write replaces, what a read must include); least recently used first.
        self._callers: OrderedDict[Hashable, OrderedDict[bytes, tuple[bytes, bytes]]] = OrderedDict()

    def context(self, caller: Hashable, key: bytes) -> bytes:
        """Return the token that a connection's next write replaces, or an empty one."""
        return self._find(caller, key)[0]

    def at_least(self, caller: Hashable, key: bytes) -> bytes:
        """Return the token that a connection's next read must include, or an empty one."""
        return self._find(caller, key)[1]

    def note(self, caller: Hashable, key: bytes, token: bytes, *, is_known: bool) -> None:
        """Remember what a connection has read or written.

        Args:
            caller: the connection.
            key: that was read or written.
            token: of the cell at that time.
            is_known: whether the connection has read all values of the token, so that its next write may replace them.
        """
        keys = self._callers.get(caller)
        if keys is None:
            keys = self._callers[caller] = OrderedDict()
            if len(self._callers) > CALLERS_MAX:
                self._callers.popitem(last=False)
        else:
            self._callers.move_to_end(caller)
        context = token if is_known else keys.get(key, (b"", b""))[0]
        keys[key] = (context, token)
        keys.move_to_end(key)
        if len(keys) > KEYS_MAX:
            keys.popitem(last=False)

    def _find(self, caller: Hashable, key: bytes) -> tuple[bytes, bytes]:
        keys = self._callers.get(caller)
        return keys.get(key, (b"", b"")) if keys is not None else (b"", b"")
