"""Checks that the pieces of a group's log belong to one history.

Each piece ends with the checksum of its last entry, and a writer continues only from an entry that its cluster has. So
two clusters that have continued the same piece leave pieces that overlap and disagree. Earlier releases could write
those. Only pieces that overlap are read here, and one writer leaves none.
"""

from collections.abc import Sequence
from itertools import takewhile
from zlib import crc32

from msgspec.msgpack import decode

from quorate.kernel.errors import Corrupt
from quorate.node.backups.repository import Image, Repository, Segment, is_group, to_date
from quorate.protocols.ordering import Entry


def require_one_history(repository: Repository, pieces: Sequence[Image | Segment]) -> None:
    """Raise Corrupt if two pieces of a part, which are sorted by position, have different entries at an index."""
    earlier: list[Image | Segment] = []
    for piece in pieces:
        if isinstance(piece, Segment) and is_group(piece.part):
            _require_agreement(repository, earlier, piece)
        earlier.append(piece)


def _require_agreement(repository: Repository, earlier: list[Image | Segment], segment: Segment) -> None:
    if not segment.row_count:
        return
    overlapping = list(takewhile(lambda one: one.position > segment.since, reversed(earlier)))
    own = _checksums(repository, segment) if overlapping else {}
    for other in reversed(overlapping):
        for index, checksum in _checksums(repository, other).items():
            if checksum and own.get(index, checksum) != checksum:
                raise Corrupt(
                    f"two clusters have written the log of {segment.part}: it has different entries at index {index}, "
                    f"archived from {to_date(min(other.time_us, segment.time_us))}. Create a backup of the right "
                    "cluster, or restore with --before-index or --backup"
                )


def _checksums(repository: Repository, piece: Image | Segment) -> dict[int, int]:
    """Return the checksums of entries by index, as in `exports.Opened`."""
    if isinstance(piece, Image) or not piece.row_count:
        return {piece.position: piece.checksum}
    rows = repository.rows([piece], piece.since)
    return {index: 1 + crc32(decode(data or b"", type=Entry).payload) for index, (_key, _time, data) in rows}
