"""Writes pieces to a cluster, so that each key appears whole or not at all.

Small keys are sorted and written in batches. For a key with several pieces, see `staging.py`.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import chain

from quorate.kernel.errors import QuorateError
from quorate.node.store import rdb
from quorate.node.transfer.cluster import Cluster, Route
from quorate.node.transfer.in_flight import InFlight
from quorate.node.transfer.keyspaces import Ordered
from quorate.node.transfer.pieces import PIECE_BYTES_MAX, Piece
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Sorter
from quorate.node.transfer.staging import Staging
from quorate.node.transfer.write_order import add_small_key, small_keys_in_order, steps_in_order

_BATCH_KEY_COUNT, _BATCH_ELEMENT_COUNT = 500, 2_000


class Loader:
    """Writes keys, and counts them.

    Args:
        cluster: The target.
        report: Gets the keys that are refused.
        replaces: Whether to overwrite existing keys. Otherwise they stay as they are.
        on_piece: Gets every piece once, written or not. It gets small keys while the cluster is busy with earlier ones.
    """

    def __init__(
        self, cluster: Cluster, report: Report, *, replaces: bool, on_piece: Callable[[Piece], None] = lambda _one: None
    ) -> None:
        self._cluster, self._report, self._replaces, self._on_piece = cluster, report, replaces, on_piece
        self.written_count = 0
        self._batch: dict[Route, list[Piece]] = {}
        self._key_count = self._element_count = self._batch_bytes = 0
        self._writes = InFlight()

    async def load(self, pieces: Iterator[Piece], share_read: Callable[[], float] | None = None) -> None:
        """Write all keys, and show progress if `share_read` is given. After an error no write is in progress."""
        read_count = small_count = 0

        def on_progress(piece_count: int) -> None:
            if share_read is not None:
                self._report.progress("copying", piece_count, unit=f"pieces of {piece.name}")

        async with self._writes:
            with Sorter() as sorter:
                for piece in pieces:
                    if not piece.is_last:
                        await self._load_large(piece, rest := self._rest_of(piece, pieces), on_progress)
                        deque(rest, maxlen=0)
                    elif piece.refusal:
                        self._on_piece(piece)
                        self._report.fail(piece.name, piece.refusal)
                    else:
                        add_small_key(sorter, piece)
                        small_count += 1
                    if (read_count := read_count + 1) % _BATCH_KEY_COUNT == 0:
                        await asyncio.sleep(0)
                    if share_read is not None:
                        self._report.progress("reading", read_count, share_read())
                for number, piece in zip(range(small_count), await small_keys_in_order(sorter), strict=True):
                    self._on_piece(piece)
                    await self._add(piece)
                    if share_read is not None:
                        self._report.progress("copying", self.written_count, number / small_count)
            self._send()

    def _rest_of(self, first: Piece, pieces: Iterator[Piece]) -> Iterator[Piece]:
        for piece in chain([first], pieces):
            self._on_piece(piece)
            yield piece
            if piece.is_last:
                return

    async def _add(self, piece: Piece) -> None:
        if refusal := piece.refusal or self._cluster.refusal(piece.name):
            self._report.fail(piece.name, refusal)
            return
        size_bytes = sum(map(rdb.element_bytes, piece.elements))
        if (
            self._key_count == _BATCH_KEY_COUNT
            or self._element_count + len(piece.elements) > _BATCH_ELEMENT_COUNT
            or self._batch_bytes + size_bytes > PIECE_BYTES_MAX
        ):
            self._send()
            await self._writes.make_room()
        self._batch.setdefault(self._cluster.route(piece.name), []).append(piece)
        self._key_count += 1
        self._element_count += len(piece.elements)
        self._batch_bytes += size_bytes

    def _send(self) -> None:
        for route, batch in self._batch.items():
            self._writes.start(self._write(route, batch))
        self._batch, self._key_count, self._element_count, self._batch_bytes = {}, 0, 0, 0

    async def _write(self, route: Route, batch: list[Piece]) -> None:
        for piece, result in zip(batch, await route.keyspace.write(batch, replaces=self._replaces), strict=True):
            if isinstance(result, QuorateError):
                self._report.fail(piece.name, str(result))
            else:
                self.written_count += result

    async def _load_large(self, first: Piece, pieces: Iterator[Piece], on_progress: Callable[[int], None]) -> None:
        self._send()
        await self._writes.make_room(0)  # sorting may take longer than their timeout
        name = first.name
        if refusal := self._cluster.refusal(name):
            self._report.fail(name, refusal)
            return
        keyspace = self._cluster.route(name).keyspace
        if not isinstance(keyspace, Ordered):
            await self._add(_joined(first, pieces, keyspace.name))
            return
        if not self._replaces and await keyspace.executor.read([b"EXISTS", name.key], "linearizable"):
            return
        with ExitStack() as stack:
            steps, staging = await steps_in_order(first, pieces, stack), Staging(self._cluster, keyspace, first)
            if not (refusal := await staging.build(steps, on_progress)):
                is_written, refusal = await staging.publish(replaces=self._replaces)
                self.written_count += is_written
            if refusal:
                self._report.fail(name, refusal)
            await staging.delete()


def _joined(first: Piece, pieces: Iterator[Piece], keyspace: str) -> Piece:
    """Return one piece for a keyspace that takes only whole values."""
    whole, size_bytes = Piece(first.name, first.kind, first.expires_ms, []), 0
    for piece in pieces:
        whole.elements += piece.elements
        size_bytes += sum(16 + rdb.element_bytes(element) for element in piece.elements)
        whole.refusal = piece.refusal or (
            f"it is too large for keyspace {keyspace}" * (size_bytes > 4 * PIECE_BYTES_MAX)
        )
        if whole.refusal:
            break
    return whole
