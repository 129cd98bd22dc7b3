"""Remembers which keys were removed, so that WATCH notices that an absent key was created and removed again."""

from typing import Final
from zlib import crc32

_BUCKET_COUNT: Final = 1024
# Stands for all buckets that are not listed.
_OTHERS: Final = -1


class Removals(dict[int, int]):
    """The highest version of all removed keys, by bucket; a key belongs to the bucket of its checksum.

    If a key was absent at some revision, its versions since then are higher. So if it was removed since, so is the
    version of its bucket. Another key in the same bucket can have the same effect; an EXEC then fails although the
    watched key has not changed.
    """

    def note(self, key: bytes, version: int) -> None:
        """Record that a key with this version was removed."""
        if not self.has_since(key, version):
            self[crc32(key) % _BUCKET_COUNT] = version

    def note_all(self, revision: int) -> None:
        """Record that all keys of a database were removed, none of them changed after this revision."""
        self.clear()
        self[_OTHERS] = revision

    def merge(self, other: dict[int, int]) -> None:
        """Add the removals of another table."""
        own_floor = self.get(_OTHERS, 0)
        other_floor = other.get(_OTHERS, 0)
        for bucket in self | other:
            self[bucket] = max(self.get(bucket, own_floor), other.get(bucket, other_floor))

    def has_since(self, key: bytes, revision: int) -> bool:
        """Return whether a key that was absent at a revision may have been created and removed since."""
        return self.get(crc32(key) % _BUCKET_COUNT, self.get(_OTHERS, 0)) > revision
