"""Writes all keys of a cluster to a file. Each key is written as it was at one moment; the file is not a snapshot."""

from collections import Counter
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import Corrupt
from quorate.node.store import rdb
from quorate.node.transfer.cluster import SERVICE_PREFIX, SQL_PREFIX, Cluster
from quorate.node.transfer.json_lines import JsonFile, JsonWriter
from quorate.node.transfer.keyspaces import Found
from quorate.node.transfer.pieces import Digest, Name, Piece
from quorate.node.transfer.rdb_files import RdbFile, RdbWriter
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names
from quorate.node.transfer.staging import STAGING_MARK

_ATTEMPT_COUNT: Final = 5


def _fingerprint(piece: Piece, digest: Digest) -> int:
    return hash((piece.name, piece.kind, piece.expires_ms, digest.count, digest.total))


class Exporter:
    """Exports one cluster to one file."""

    def __init__(self, cluster: Cluster, report: Report, writer: RdbWriter | JsonWriter) -> None:
        self._cluster, self._report, self._writer = cluster, report, writer
        self.key_count = 0
        # The sum of the fingerprints of the keys that were written.
        self._total = 0
        self._converted_count = 0
        self._services: Counter[str] = Counter()
        self._sql_names: list[str] = []

    async def export(self) -> None:
        """Write all keys but those of services."""
        with Names() as seen:  # a scan may start again, and Redis refuses a file that has a key twice
            for place in self._cluster.keyspaces:
                async for page in self._cluster.names(place):
                    names = [name for name in page if seen.add(name) and self._is_exported(name)]
                    async for name, found in self._cluster.first_pieces(names):
                        await self._export_key(name, found)
                    self._report.progress("exporting", self.key_count)
        self._note_rest()

    def _is_exported(self, name: Name) -> bool:
        if self._cluster.is_service_key(name):
            if SQL_PREFIX in name.key and name.key.endswith(b"}:head"):
                database = name.key.partition(SQL_PREFIX)[2].removesuffix(b"}:head").decode(errors="replace")
                keyspace = self._cluster.sql_keyspace(name)
                self._sql_names.append(f"{database} --keyspace {keyspace}" if keyspace else database)
            self._services[name.key.partition(SERVICE_PREFIX)[2].partition(b":")[0].decode(errors="replace")] += 1
            return False
        if isinstance(name.place, str) and isinstance(self._writer, RdbWriter):
            self._report.fail(name, "RDB has only numbered databases; export JSON lines")
            return False
        return STAGING_MARK not in name.key

    async def _export_key(self, name: Name, found: Found | None) -> None:
        for _ in range(_ATTEMPT_COUNT):
            if found is None:
                return
            if found.piece.refusal:
                self._report.fail(name, found.piece.refusal)
                return
            digest = Digest(found.piece.kind)
            async for read in self._cluster.pieces(found):
                self._writer.add(piece := self._converted(read))
                digest.add(piece.elements)
            if piece.is_last:
                self.key_count += 1
                self._total += _fingerprint(piece, digest)
                return
            self._writer.discard()
            (found,) = await self._cluster.route(name).keyspace.read([name.key])
        self._report.fail(name, f"it is large, and changed during each of {_ATTEMPT_COUNT} reads; pause its writers")

    def _converted(self, piece: Piece) -> Piece:
        is_for_redis = piece.kind == "string" and isinstance(self._writer, RdbWriter)
        if is_for_redis and (registers := rdb.hyperloglog.old_registers(piece.elements[0])):
            self._converted_count += 1
            return replace(piece, elements=[rdb.hyperloglog.encode(registers)])
        return piece

    def _note_rest(self) -> None:
        if self._converted_count:
            self._report.say(
                f"note: {self._converted_count:,} HyperLogLogs of an earlier release were converted. They keep their "
                "counts, but Redis counts an element again if it is added again"
            )
        for name in self._sql_names:
            self._report.say(f"note: export an SQL database with: quorate sql {name} --export FILE")
        if self._services:
            counts = ", ".join(f"{name} {count:,}" for name, count in sorted(self._services.items()))
            self._report.say(f"note: the keys of services are left out ({counts}); `quorate backup` saves them")

    def check(self, file: RdbFile | JsonFile) -> None:
        """Read the finished file; raise Corrupt unless it has exactly the keys that were read from the cluster."""
        total, count, digest = 0, 0, None
        for piece in file.pieces():
            digest = digest or Digest(piece.kind)
            digest.add(piece.elements)
            if piece.is_last:
                total, count, digest = total + _fingerprint(piece, digest), count + 1, None
                self._report.progress("comparing", count, file.share)
        if (total, count) != (self._total, self.key_count):
            raise Corrupt("the file does not have the keys that were read from the cluster; it was removed")
