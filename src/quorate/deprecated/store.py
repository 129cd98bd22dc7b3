"""Old functions and methods of the store and its client."""

from typing import TYPE_CHECKING, Any

from quorate.base.env import Env
from quorate.kernel.deprecation import warn_deprecated
from quorate.node.store import Change, Command, KeyValueStore, MemoryBase, named_keys, prefix_end

if TYPE_CHECKING:
    from quorate.base.common.backend import ChangeKind


def end_of_prefix(prefix: bytes) -> bytes:
    """Return the smallest key above all keys with a prefix; empty if there is no such key."""
    return prefix_end(prefix) or b""


def transaction_keys(command: Command) -> list[bytes]:
    """Return the keys that a transaction watches or accesses; empty if it cannot be decoded."""
    return named_keys(Command(command.db, [b"QUORATE.EXEC", *command.args[1:]]))


def dirty_count(self: KeyValueStore) -> int:
    """Return how many keys have changed since the last checkpoint began."""
    return sum(len(space.dirty) for space in self.spaces)


def note_change(self: KeyValueStore, db: int, key: bytes, kind: "ChangeKind") -> None:
    """Report a change to the watcher."""
    if self.on_change is not None:
        self.on_change(Change(self.revision + 1, db, key, kind))


def replace(self: MemoryBase, meta: bytes | None, pairs: list[tuple[bytes, bytes]]) -> None:
    """Replace the whole state."""
    self.meta, self._pairs = meta, MemoryBase(meta, pairs)._pairs


def env_of(node: Any) -> Env:
    """Return an environment for a `LocalExecutor` that was given none: that of the node, or else this machine's."""
    from quorate.api.asynchronous import client_env

    warn_deprecated("LocalExecutor(node)", "LocalExecutor(node, env)")
    if not hasattr(node, "on_missed"):  # a backend of the program did not need one
        node.on_missed = {}
    return getattr(node, "env", None) or client_env()
