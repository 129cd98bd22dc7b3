"""Writes pieces to a cluster, so that each key appears whole or not at all.

Small keys are sorted and written in batches. A key with several pieces is built under another name and then renamed.
That name is the same in every run, so a repeated import overwrites what an interrupted one has left; otherwise it
expires.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from typing import Final

from xxhash import xxh3_64_hexdigest

from quorate.api.transfer.cluster import KEY_BYTES_MAX, Cluster, Route
from quorate.api.transfer.keyspaces import Ordered, load_command
from quorate.api.transfer.pieces import PIECE_BYTES_MAX, Name, Piece
from quorate.api.transfer.report import Report
from quorate.api.transfer.scratch import Sorter
from quorate.api.transfer.write_order import add_small_key, members_in_order, small_keys_in_order
from quorate.kernel.errors import QuorateError
from quorate.store import rdb

STAGING_MARK: Final = b"\0quorate-import:"
_STAGING_MS: Final = 24 * 3_600_000
_BATCH_KEY_COUNT, _BATCH_ELEMENT_COUNT = 500, 2_000
_BATCHES_IN_FLIGHT: Final = 4


def _staging_key(cluster: Cluster, name: Name) -> bytes:
    """Return the key under which a large value is built. It has the same beginning and the same group."""
    start = name.key[: KEY_BYTES_MAX - 48] + STAGING_MARK + xxh3_64_hexdigest(name.key).encode()
    keys, group = (b"%b%x" % (start, number) for number in count()), cluster.route(name).group
    return next(key for key in keys if cluster.route(Name(name.place, key)).group == group)


def _rest_of(first: Piece, pieces: Iterator[Piece]) -> Iterator[Piece]:
    yield (piece := first)
    while not piece.is_last:
        yield (piece := next(pieces))


class Loader:
    """Writes keys, and counts them.

    Args:
        cluster: The target.
        report: Gets the keys that are refused.
        replaces: Whether to overwrite existing keys. Otherwise they stay as they are.
    """

    def __init__(self, cluster: Cluster, report: Report, *, replaces: bool) -> None:
        self._cluster, self._report, self._replaces = cluster, report, replaces
        self.written_count = 0
        self._batch: dict[Route, list[Piece]] = {}
        self._key_count = self._element_count = self._batch_bytes = 0
        self._writes: deque[asyncio.Task[None]] = deque()

    async def load(self, pieces: Iterator[Piece], share_read: Callable[[], float] | None = None) -> None:
        """Write all keys, and show progress if `share_read` is given. After an error no write is in progress."""
        read_count = small_count = 0

        def on_progress() -> None:
            if share_read is not None:
                self._report.progress("reading", read_count, share_read())

        try:
            with Sorter() as sorter:
                for piece in pieces:
                    if not piece.is_last:
                        await self._load_large(piece, rest := _rest_of(piece, pieces), on_progress)
                        deque(rest, maxlen=0)
                    elif piece.refusal:
                        self._report.fail(piece.name, piece.refusal)
                    else:
                        add_small_key(sorter, piece)
                        small_count += 1
                    if (read_count := read_count + 1) % _BATCH_KEY_COUNT == 0:
                        await asyncio.sleep(0)
                    on_progress()
                for number, piece in enumerate(await small_keys_in_order(sorter)):
                    await self._add(piece)
                    if share_read is not None:
                        self._report.progress("copying", self.written_count, number / small_count)
            await self._send(waiting_count=0)
        finally:
            for write in self._writes:
                write.cancel()
            await asyncio.gather(*self._writes, return_exceptions=True)
            self._writes.clear()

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
            await self._send(waiting_count=_BATCHES_IN_FLIGHT - 1)
        self._batch.setdefault(self._cluster.route(piece.name), []).append(piece)
        self._key_count += 1
        self._element_count += len(piece.elements)
        self._batch_bytes += size_bytes

    async def _send(self, *, waiting_count: int) -> None:
        self._writes += [asyncio.create_task(self._write(route, batch)) for route, batch in self._batch.items()]
        self._batch, self._key_count, self._element_count, self._batch_bytes = {}, 0, 0, 0
        while len(self._writes) > waiting_count:
            await self._writes.popleft()

    async def _write(self, route: Route, batch: list[Piece]) -> None:
        for piece, result in zip(batch, await route.keyspace.write(batch, replaces=self._replaces), strict=True):
            if isinstance(result, QuorateError):
                self._report.fail(piece.name, str(result))
            else:
                self.written_count += result

    async def _load_large(self, first: Piece, pieces: Iterator[Piece], on_progress: Callable[[], None]) -> None:
        await self._send(waiting_count=0)  # sorting may take longer than their timeout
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
            if first.kind in ("set", "hash", "zset"):
                pieces = await members_in_order(first, pieces, stack)
            staging = _staging_key(self._cluster, name)
            if refusal := await self._build(keyspace, staging, pieces, on_progress):
                self._report.fail(name, refusal)
            await keyspace.delete([staging])

    async def _build(
        self, keyspace: Ordered, staging: bytes, pieces: Iterator[Piece], on_progress: Callable[[], None]
    ) -> str:
        """Write the pieces of a key and rename it; return why that failed, or an empty string."""
        for number, piece in enumerate(pieces):
            if piece.refusal:
                return piece.refusal
            expires_ms = keyspace.executor.env.clock.wall_ns() // 1_000_000 + _STAGING_MS
            (reply,) = await keyspace.run(
                [load_command(staging, b"APPEND" if number else b"REPLACE", piece, expires_ms)]
            )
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
