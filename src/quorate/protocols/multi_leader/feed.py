"""The feed of a leader: its keys in the order of their latest changes."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from operator import itemgetter


class Feed:
    """Numbers changes. Only the latest one of a key is kept, so an absent reader costs no space."""

    def __init__(self, sequences: Mapping[bytes, int]) -> None:
        self.sequences = dict(sequences)
        self.last = max(sequences.values(), default=0)
        # Sequence number, key, and the actor that is known to have the cell (or 0). At most half are obsolete.
        self._entries = sorted((sequence, key, 0) for key, sequence in sequences.items())

    def append(self, key: bytes, source: int) -> int:
        """Move a key to the end, and return its new sequence number. Complexity: O(1) amortised."""
        self.last += 1
        self.sequences[key] = self.last
        self._entries.append((self.last, key, source))
        if len(self._entries) > 2 * len(self.sequences):
            self._entries = [entry for entry in self._entries if self.sequences[entry[1]] == entry[0]]
        return self.last

    def since(self, after: int, reader: int) -> Iterator[tuple[int, bytes]]:
        """Yield the later sequence numbers and keys, except those whose cell came from the reader."""
        for index in range(bisect_right(self._entries, after, key=itemgetter(0)), len(self._entries)):
            sequence, key, source = self._entries[index]
            if self.sequences[key] == sequence and source != reader:
                yield sequence, key
