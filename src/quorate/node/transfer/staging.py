"""Builds a key with several pieces under another name and then renames it, so that it appears whole or not at all.

The name ends with a random part, so two imports never write into one copy. Each first deletes the other copies of its
key, which are usually those of an interrupted import.

`--prune` deletes such a leftover too. Otherwise it expires after a day, or under a `volatile` eviction policy no sooner
than its key would. An unfinished sorted set looks like a hash.
"""

import re
from collections.abc import Callable, Iterator
from itertools import count
from typing import Final

from xxhash import xxh3_64_hexdigest

from quorate.kernel.errors import Denied
from quorate.node.store import prefix_end
from quorate.node.transfer.cluster import KEY_BYTES_MAX, Cluster
from quorate.node.transfer.keyspaces import Ordered, load_command
from quorate.node.transfer.pieces import Name, Piece
from quorate.node.transfer.write_order import Step

STAGING_MARK: Final = b"\0quorate-import:"
_KEPT_MS: Final = 24 * 3_600_000
_LOST: Final = "its unfinished copy is gone: either it does not fit within maxmemory, or another import has deleted it"
_OTHER_COUNT_MAX: Final = b"100"
_EVICTS_VOLATILE: Final = re.compile(rb"^maxmemory:[1-9].*^maxmemory_policy:volatile", re.DOTALL | re.MULTILINE)


def staging_prefix(key: bytes) -> bytes:
    """Return the beginning of the names of a key's copies. It begins as the key does, so it is in its keyspace."""
    return key[: KEY_BYTES_MAX - 48] + STAGING_MARK + xxh3_64_hexdigest(key).encode()


class Staging:
    """The copy of one key, whose first piece is given."""

    def __init__(self, cluster: Cluster, keyspace: Ordered, first: Piece) -> None:
        self._keyspace, self._key, self._expires_ms = keyspace, first.name.key, first.expires_ms
        self._prefix, group = staging_prefix(self._key), cluster.route(first.name).group
        names = (b"%b%x" % (self._prefix, number) for number in count(keyspace.executor.rng.getrandbits(60)))
        self._name = next(one for one in names if cluster.route(Name(first.name.place, one)).group == group)

    async def _evicts_only_expiring_keys(self) -> bool:
        try:
            info = await self._keyspace.executor.send([b"INFO", b"memory"], is_write=False)
        except Denied:
            return False
        return bool(_EVICTS_VOLATILE.search(info))

    async def build(self, steps: Iterator[Step], on_progress: Callable[[int], None]) -> str:
        """Write the copy; return why that failed, or an empty string."""
        keyspace, clock = self._keyspace, self._keyspace.executor.env.clock
        listing = [b"QUORATE.SCAN", self._prefix, prefix_end(self._prefix) or b"", _OTHER_COUNT_MAX]
        for other, *_ in await keyspace.executor.read(listing, "linearizable"):
            await keyspace.delete([other])
        # The copy expires in case the import is interrupted, but it must not be evicted before the key would be.
        is_like_key = await self._evicts_only_expiring_keys()
        for number, (mode, piece) in enumerate(steps, 1):
            if piece.refusal:
                return piece.refusal
            expires_ms = clock.wall_ns() // 1_000_000 + _KEPT_MS
            if is_like_key:
                expires_ms = self._expires_ms and max(expires_ms, self._expires_ms)
            (reply,) = await keyspace.run([load_command(self._name, mode, piece, expires_ms)])
            if reply != 1:
                return str(reply or _LOST)
            on_progress(number)
        return ""

    async def publish(self, *, replaces: bool) -> tuple[bool, str]:
        """Rename the finished copy; return whether the key was written, and the reason if the copy was gone."""
        expiry = [b"PEXPIREAT", self._name, b"%d" % self._expires_ms] if self._expires_ms else [b"PERSIST", self._name]
        # If the key has expired meanwhile, there is nothing to rename. The comparison finds every other failure.
        rename = [b"RENAME" if replaces else b"RENAMENX", self._name, self._key]
        was_set, reply = await self._keyspace.run([expiry, rename])
        is_lost = "no such key" in str(reply) and not (self._expires_ms and was_set)
        return reply in (1, b"OK"), _LOST if is_lost else ""

    async def delete(self) -> None:
        """Remove the copy if it is still there."""
        await self._keyspace.delete([self._name])
