"""Copies WAL from the servers to the repository, in order and without a gap."""

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Final

from quorate.node.backups.postgresql.archive import timeline_of_file
from quorate.node.backups.postgresql.formats import WalPiece
from quorate.node.backups.postgresql.primary import Primary, Span
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.postgresql.wal_spool import WalSpool
from quorate.node.backups.repository import Repository
from quorate.node.backups.waiting import in_thread
from quorate.postgresql.positions import History
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES

PIECE_BYTES: Final = SEGMENT_BYTES // 2
# One upload of a piece to S3 takes about 0.25 s, so these carry 200 MB/s: four times the peak that we design for.
_UPLOAD_COUNT: Final = 6
# More than the uploads in progress hold.
_BEHIND_BYTES: Final = 128 << 20


def spans_of(history: History, start_lsn: int, end_lsn: int) -> Iterator[Span]:
    """Cut WAL at fixed places, so that two writers give whole pieces the same names."""
    while start_lsn < end_lsn:
        next_lsn = min(end_lsn, start_lsn - start_lsn % PIECE_BYTES + PIECE_BYTES)
        yield Span(timeline_of_file(history, start_lsn), start_lsn, next_lsn)
        start_lsn = next_lsn


class WalWriter:
    """Files the WAL of one history under the number of a backup, from a position on; with a spool, only there."""

    def __init__(
        self, repository: Repository, number: int, history: History, lsn: int, spool: WalSpool | None = None
    ) -> None:
        self.history = history
        # All WAL from the first position up to this one is stored. It advances with each piece.
        self.lsn = lsn
        self._wanted_lsn = lsn
        self._repository, self._number, self._spool = repository, number, spool

    @property
    def is_behind(self) -> bool:
        """Whether it needs the whole link to the repository."""
        return self._wanted_lsn - self.lsn > _BEHIND_BYTES

    async def extend(self, primary: Primary, end_lsn: int) -> None:
        """Store the WAL up to a position. Raise HistoryCollected if the servers have removed some of it."""
        if self.lsn >= end_lsn:
            return
        self._wanted_lsn, is_unwanted = end_lsn, threading.Event()
        try:
            await in_thread(self._store, primary, end_lsn, is_unwanted)
        finally:
            is_unwanted.set()
            self._wanted_lsn = self.lsn

    def _store(self, primary: Primary, end_lsn: int, is_unwanted: threading.Event) -> None:
        def upload(part: tuple[Span, bytes]) -> int:
            span, content = part
            piece = WalPiece(self._number, *primary.system, *span, self._repository.format)
            (self._spool or self._repository).write(str(piece), content)
            return span.end_lsn

        with closing(primary.read_spans(spans_of(self.history, self.lsn, end_lsn))) as parts:
            for lsn in in_threads(upload, parts, _UPLOAD_COUNT):
                self.lsn = max(self.lsn, lsn)
                if is_unwanted.is_set():
                    return
