"""The locks of a large transaction, in 13 bytes each instead of about 400.

A key is first granted as any other, so waits, deadlocks and the validation of snapshots need nothing new. Then it moves
into a *pack*, where only its hash and its mode remain. Two keys with one hash can make a writer wait without need, but
never allow it to pass. The hashes do not leave this process.

A packed key cannot be released alone. A pack counts for as long as its transaction has the ordinary lock
`messages.pack_key`, so a rollback to a savepoint releases thousands of rows with one key.
"""

import struct
from collections import defaultdict
from typing import Final

from quorate.sqlbase.core import messages

_HASH: Final = struct.Struct("<q")
# A hash, a mode, and the number of a pack.
_ENTRY: Final = struct.Struct("<qBI")
_BUCKET_COUNT: Final = 1 << 14


class PackedLocks:
    """Those of one transaction, whose ordinary locks are `held`."""

    def __init__(self, held: messages.Keys) -> None:
        # It includes the entries of released packs, which stay until the transaction ends.
        self.count = 0
        self._held = held
        self._buckets: defaultdict[int, bytearray] = defaultdict(bytearray)

    def add(self, pack: int, keys: messages.Keys) -> None:
        """Put some keys into a pack."""
        assert messages.pack_key(pack) in self._held, "the pack counts from now on"
        for code, mode in zip(map(hash, keys), keys.values(), strict=True):
            self._buckets[code % _BUCKET_COUNT] += _ENTRY.pack(code, mode, pack)
        self.count += len(keys)

    def mode_of(self, key: str) -> int:
        """Return the highest mode that a key has in a pack that still counts, or 0."""
        bucket = self._buckets.get(hash(key) % _BUCKET_COUNT, b"")
        wanted = _HASH.pack(hash(key))
        highest = 0
        offset = -1
        while (offset := bucket.find(wanted, offset + 1)) >= 0:
            if offset % _ENTRY.size == 0:
                _, mode, pack = _ENTRY.unpack_from(bucket, offset)
                if mode > highest and messages.pack_key(pack) in self._held:
                    highest = mode
        return highest

    def check_invariants(self) -> None:
        """Assert that the count is right, and that the transaction is open."""
        assert sum(map(len, self._buckets.values())) == self.count * _ENTRY.size, "each entry is counted"
        assert messages.DATABASE in self._held, "packs end with their transaction"
