"""Compares the keys of a source with those of a cluster."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from quorate.node.store import rdb
from quorate.node.transfer.cluster import Cluster
from quorate.node.transfer.in_flight import InFlight
from quorate.node.transfer.keyspaces import Found
from quorate.node.transfer.pieces import Digest, Name, Piece, Place
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names, Sorter

_BATCH_COUNT: Final = 500
# An expiry that a server reports as a remaining time is less exact than a date.
EXPIRY_TOLERANCE_MS: Final = 1_000
DIFFERENT: Final = "the target has other data under this key and keeps it; --replace overwrites it"


class _Expected(msgspec.Struct, array_like=True, gc=False):
    name: Name
    kind: rdb.Kind
    expires_ms: int
    summary: bytes


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Expected).decode


class Comparison:
    """Names every key of a source that the cluster does not have with the same value and expiry.

    Args:
        cluster: The target.
        report: Gets the keys that differ.
        seen: Gets all keys of the source that have not expired, if `others` is needed.
        different: The reason that is given for a key with another value.
    """

    def __init__(self, cluster: Cluster, report: Report, seen: Names | None, different: str = DIFFERENT) -> None:
        self._cluster, self._report, self._seen, self._different = cluster, report, seen, different
        self.noted_count = self.equal_count = self.expired_count = 0
        self._sorter, self._rows = Sorter(), list[tuple[bytes, bytes]]()
        # Of a key with further pieces.
        self._digest: Digest | None = None

    def close(self) -> None:
        """Remove the temporary file."""
        self._sorter.close()

    def note(self, piece: Piece) -> None:
        """Add the next piece of the source. The pieces of a key follow each other."""
        digest, self._digest = self._digest or Digest(piece.kind), None
        digest.add(piece.elements)
        if not piece.is_last:
            self._digest = digest
        elif refusal := piece.refusal or self._cluster.refusal(piece.name):
            self._fail(piece.name, refusal)
        else:
            expected = _Expected(piece.name, piece.kind, piece.expires_ms, digest.summary())
            self._rows.append((piece.name.key, _encode(expected)))
            self.noted_count += 1
            if len(self._rows) == _BATCH_COUNT:
                self._sorter.extend(self._rows)
                self._rows.clear()

    async def compare(self) -> None:
        """Compare all noted keys, in the order in which the cluster stores them."""
        self._sorter.extend(self._rows)
        rows = map(_decode, await asyncio.to_thread(self._sorter.sorted))
        async with InFlight() as reads:
            batch: dict[Name, _Expected] = {}
            for number, expected in enumerate(self._distinct(rows)):
                if len(batch) == _BATCH_COUNT:
                    reads.start(self._compare(batch))
                    await reads.make_room()
                    batch = {}
                    self._report.progress("comparing", self.equal_count, number / self.noted_count)
                batch[expected.name] = expected
            reads.start(self._compare(batch))

    def _distinct(self, rows: Iterator[_Expected]) -> Iterator[_Expected]:
        """Yield each of the sorted keys once. A file may have a key twice, and so may a scan of a server."""
        for _key, group in groupby(rows, attrgetter("name.key")):
            found: dict[Name, _Expected | None] = {}
            for one in group:
                first = found.setdefault(one.name, one)
                if first is not None and (first.kind, first.summary) != (one.kind, one.summary):
                    found[one.name] = None
                    self._fail(one.name, "the source has it twice with different values; at most one was copied")
            yield from filter(None, found.values())

    def _fail(self, name: Name, reason: str) -> None:
        self._report.fail(name, reason)
        if self._seen is not None:
            self._seen.add(name)

    async def _compare(self, batch: dict[Name, _Expected]) -> None:
        async for name, found in self._cluster.first_pieces(batch):
            expected = batch[name]
            if found is not None and await self._is_equal(found, expected):
                self.equal_count += 1
                self._report.take_back(name)
                if self._seen is not None:
                    self._seen.add(name)
            elif 0 < expected.expires_ms <= self._now_ms(name) + (EXPIRY_TOLERANCE_MS if found is None else 0):
                self.expired_count += 1
            else:
                self._fail(
                    name, "the target does not have it" if found is None else found.piece.refusal or self._different
                )

    def _now_ms(self, name: Name) -> int:
        keyspace = self._cluster.route(name).keyspace
        return keyspace.read_ms if keyspace.is_ordered else keyspace.executor.env.clock.wall_ns() // 1_000_000

    async def _is_equal(self, found: Found, expected: _Expected) -> bool:
        first = found.piece
        if first.kind != expected.kind or abs(first.expires_ms - expected.expires_ms) > EXPIRY_TOLERANCE_MS:
            return False
        digest, is_complete = Digest(first.kind), False
        async for piece in self._cluster.pieces(found):
            digest.add(piece.elements)
            is_complete = piece.is_last
        return is_complete and digest.summary() == expected.summary

    async def others(self, places: Iterable[Place]) -> AsyncIterator[list[Name]]:
        """Yield, in pages, the keys in some places that the source does not have."""
        assert self._seen is not None, "the keys of the source were collected"
        for place in places:
            async for page in self._cluster.names(place):
                yield [name for name in page if not self._cluster.is_spared(name) and name not in self._seen]
