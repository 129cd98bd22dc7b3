"""Writes pieces to a cluster, so that each key appears whole or not at all.

Small keys are sorted and written in batches. A key with several pieces is built under another name and then renamed.
That name is the same in every run, so a repeated import overwrites what an interrupted one has left; otherwise it
expires.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import chain, count
from typing import Final

from xxhash import xxh3_64_hexdigest

from quorate.api.transfer.cluster import KEY_BYTES_MAX, Cluster, Route
from quorate.api.transfer.in_flight import InFlight
from quorate.api.transfer.keyspaces import Ordered, load_command
from quorate.api.transfer.pieces import PIECE_BYTES_MAX, Name, Piece
from quorate.api.transfer.report import Report
from quorate.api.transfer.scratch import Sorter
from quorate.api.transfer.write_order import Step, add_small_key, small_keys_in_order, steps_in_order
from quorate.kernel.errors import QuorateError
from quorate.store import rdb

STAGING_MARK: Final = b"\0quorate-import:"
_STAGING_MS: Final = 24 * 3_600_000
_BATCH_KEY_COUNT, _BATCH_ELEMENT_COUNT = 500, 2_000


def _staging_key(cluster: Cluster, name: Name) -> bytes:
    """Return the key under which a large value is built. It has the same beginning and the same group."""
    start = name.key[: KEY_BYTES_MAX - 48] + STAGING_MARK + xxh3_64_hexdigest(name.key).encode()
    keys, group = (b"%b%x" % (start, number) for number in count()), cluster.route(name).group
    return next(key for key in keys if cluster.route(Name(name.place, key)).group == group)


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

        def on_progress() -> None:
            if share_read is not None:
                self._report.progress("reading", read_count, share_read())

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
                    on_progress()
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

    async def _load_large(self, first: Piece, pieces: Iterator[Piece], on_progress: Callable[[], None]) -> None:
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
            steps, staging = await steps_in_order(first, pieces, stack), _staging_key(self._cluster, name)
            if refusal := await self._build(keyspace, staging, steps, on_progress):
                self._report.fail(name, refusal)
            await keyspace.delete([staging])

    async def _build(
        self, keyspace: Ordered, staging: bytes, steps: Iterator[Step], on_progress: Callable[[], None]
    ) -> str:
        """Write the pieces of a key and rename it; return why that failed, or an empty string."""
        for mode, piece in steps:
            if piece.refusal:
                return piece.refusal
            expires_ms = keyspace.executor.env.clock.wall_ns() // 1_000_000 + _STAGING_MS
            (reply,) = await keyspace.run([load_command(staging, mode, piece, expires_ms)])
            if reply != 1:
                return str(reply or "its unfinished copy was deleted, evicted or has expired")
            on_progress()
        expiry = [b"PEXPIREAT", staging, b"%d" % piece.expires_ms] if piece.expires_ms else [b"PERSIST", staging]
        # If the key has expired meanwhile, there is nothing to rename. The comparison finds every other failure.
        _, reply = await keyspace.run([expiry, [b"RENAME" if self._replaces else b"RENAMENX", staging, piece.name.key]])
        self.written_count += reply in (1, b"OK")
        return ""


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
