"""The steps of an import from a file or a running Redis: copy, compare, and perhaps follow and compare again."""

import asyncio
import contextlib
import tempfile
import threading
from collections.abc import Callable
from typing import BinaryIO, Final

from quorate.kernel.errors import Denied, Refused, UsageError
from quorate.node.transfer.cluster import Cluster
from quorate.node.transfer.comparison import DIFFERENT, EXPIRY_TOLERANCE_MS, Comparison
from quorate.node.transfer.expiries import Expiries, measure_skew
from quorate.node.transfer.follower import Follower
from quorate.node.transfer.json_lines import JsonFile
from quorate.node.transfer.loader import Loader
from quorate.node.transfer.pieces import Name, Options, Place
from quorate.node.transfer.rdb_files import RdbFile
from quorate.node.transfer.redis_source import Changes, Link, Login, receive_snapshot, scan_into
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Dates, Names

_READ_COUNT: Final = 500


def open_file(file: BinaryIO, title: str, databases: dict[int, int]) -> RdbFile | JsonFile:
    """Check a file of either format. Raise UsageError."""
    file.seek(0)
    start = file.read(16)
    if start.startswith((b"#TS:", b"file appendonly")) or (start.startswith(b"*") and b"\r\n$" in start):
        raise UsageError(
            f"{title} belongs to an append-only file; load it into Redis, and import from redis://host:port"
        )
    is_rdb = start.startswith((b"REDIS", b"VALKEY"))
    return RdbFile(file, title, databases) if is_rdb else JsonFile(file, title, databases)


class Importer:
    """Imports into one cluster."""

    def __init__(self, cluster: Cluster, report: Report, options: Options) -> None:
        self._cluster, self._report, self._options = cluster, report, options
        # How far the clock of the target is ahead of that of a running source.
        self._shift_ms = 0
        # Gets the expiry times of the copy, if a follower needs them.
        self._dates: Dates | None = None

    async def import_file(self, file: RdbFile | JsonFile, others: Names | None = None) -> None:
        """Copy and compare all keys but those of etcd. `others` gets the keys that only the target has."""
        if self._options.prunes:
            await self._check_pruning()
        different = "the target has changed it since" if self._options.replaces else DIFFERENT
        await self._compare(file, others, different, copies=True)

    def _places(self) -> list[Place]:
        return [*self._options.databases.values()] or [one for one in self._cluster.keyspaces if isinstance(one, int)]

    async def _copy(self, file: RdbFile | JsonFile, comparison: Comparison) -> None:
        loader = Loader(self._cluster, self._report, replaces=self._options.replaces, on_piece=comparison.note)
        await loader.load(self._dates.noting(file.pieces()) if self._dates else file.pieces(), lambda: file.share)
        self._report.say(f"wrote {loader.written_count:,} keys")

    async def _read(self, file: RdbFile | JsonFile, comparison: Comparison) -> None:
        for number, piece in enumerate(file.pieces()):
            comparison.note(piece)
            if number % _READ_COUNT == 0 or not piece.is_last:
                self._report.progress("reading", comparison.noted_count, file.share)
                await asyncio.sleep(0)

    async def _compare(self, file: RdbFile | JsonFile, others: Names | None, different: str, *, copies: bool) -> None:
        report, prunes = self._report, copies and self._options.prunes
        with contextlib.ExitStack() as stack:
            seen = stack.enter_context(Names()) if others is not None or prunes else None
            comparison = stack.enter_context(contextlib.closing(Comparison(self._cluster, report, seen, different)))
            await (self._copy if copies else self._read)(file, comparison)
            await comparison.compare()
            if isinstance(file, RdbFile):
                file.report_rest(report)
            expired = f"; {comparison.expired_count:,} have expired" if comparison.expired_count else ""
            report.say(f"compared: {comparison.equal_count:,} keys are equal in source and target{expired}")
            if prunes:
                deleted_count = 0
                async for names in comparison.others(self._places()):
                    await self._cluster.delete(names)
                    deleted_count += len(names)
                report.say(f"deleted {deleted_count:,} keys that the source does not have")
            elif others is not None:
                await self._list_others(comparison, others)

    async def _list_others(self, comparison: Comparison, others: Names) -> None:
        try:
            async for names in comparison.others(self._places()):
                for name in names:
                    others.add(name)
        except Denied:
            self._report.say("note: this user may not list all keys, so those that only the target has are not found")

    async def _check_pruning(self) -> None:
        for place in self._places():
            try:
                async with contextlib.aclosing(self._cluster.names(place)) as pages:
                    await anext(pages, None)
            except Denied as cause:
                raise Denied(f"--prune needs a user who may list all keys; nothing was written ({cause})") from cause

    async def _snapshot(self, login: Login, file: BinaryIO) -> RdbFile:
        with contextlib.closing(await Link.open(login)) as link:
            try:
                await receive_snapshot(link, file, self._report, follows=False)
            except Refused as cause:
                self._report.say(f"note: {cause}; reading key by key, which is not a snapshot")
                await scan_into(link, file, self._report, self._options.databases)
        return RdbFile(file, f"the snapshot of {login.address}", self._options.databases, self._shift_ms)

    async def _compare_clocks(self, login: Login) -> None:
        with contextlib.closing(await Link.open(login)) as link:
            try:
                self._shift_ms = (await measure_skew(link, self._cluster)).shift_ms
            except Refused as cause:
                self._report.say(f"note: expiry times are right only if the clocks agree, which is not known: {cause}")
        if self._shift_ms:
            span = f"{abs(self._shift_ms) / 1_000:,.1f} seconds {'behind' if self._shift_ms > 0 else 'ahead'}"
            self._report.say(f"note: the clock of the source is {span}; keys keep their remaining time")

    async def _check_clocks(self, login: Login) -> None:
        with contextlib.closing(await Link.open(login)) as link, contextlib.suppress(Refused):
            if not (await measure_skew(link, self._cluster)).allows(self._shift_ms, EXPIRY_TOLERANCE_MS):
                self._report.fail("expiry times", "a clock was set during the import; repeat it with --replace")

    async def _require_whole_source(self, login: Login) -> None:
        fields: dict[bytes, bytes] = {}
        with contextlib.closing(await Link.open(login)) as link, contextlib.suppress(Refused):
            fields = await link.info(b"cluster")
        if fields.get(b"cluster_enabled") != b"1":
            return
        if not self._options.is_one_shard or self._options.prunes:
            raise UsageError(
                f"{login.address} is one node of a Redis Cluster, so it has only some keys; import each primary with "
                "--one-shard, and without --prune"
            )

    async def import_server(self, login: Login) -> None:
        """Copy and compare a snapshot of a server."""
        await self._require_whole_source(login)
        await self._compare_clocks(login)
        with tempfile.TemporaryFile() as file, Names() as others:
            await self.import_file(await self._snapshot(login, file), others)
            self._report.note_others(others)
        await self._check_clocks(login)

    async def follow_server(self, login: Login, stop: threading.Event, on_following: Callable[[], None]) -> None:
        """Copy a snapshot, apply changes until `stop` is set, and compare with a new snapshot."""
        report, databases = self._report, self._options.databases
        await self._require_whole_source(login)
        await self._compare_clocks(login)
        with Names() as kept, Dates() as dates:
            self._dates, expiries = dates, Expiries(dates, self._shift_ms)
            async with contextlib.AsyncExitStack() as stack:
                replica = stack.enter_context(contextlib.closing(await Link.open(login)))
                with tempfile.TemporaryFile() as file:
                    changes = Changes(replica, await receive_snapshot(replica, file, report, follows=True))
                    stack.callback(changes.backlog.close)
                    receiver = asyncio.create_task(changes.receive())
                    stack.push_async_callback(_end, receiver)
                    snapshot = RdbFile(file, f"the snapshot of {login.address}", databases, self._shift_ms)
                    await self.import_file(snapshot, kept)
                self._report.note_others(kept)
                for name in report.failed:
                    if await self._cluster.has(name):
                        kept.add(name)
                link = stack.enter_context(contextlib.closing(await Link.open(login)))
                follower = Follower(self._cluster, report, changes, link, self._options, kept, expiries=expiries)
                follower.db = snapshot.reader.selected_db
                on_following()
                await follower.follow(stop, receiver)
            report.say("all changes are applied; comparing with a new snapshot")
            report.begin_again()
            with tempfile.TemporaryFile() as file, Names() as others:
                different = "source and target differ; was one of them changed after the end?"
                await self._compare(await self._snapshot(login, file), others, different, copies=False)
                for name in others:
                    if name not in kept and not await self._is_expiring(name):
                        report.fail(name, "only the target has it; was one of them changed after the end?")
        await self._check_clocks(login)

    async def _is_expiring(self, name: Name) -> bool:
        """Return whether a key is gone or about to expire. The source may have removed it a moment earlier."""
        keyspace = self._cluster.route(name).keyspace
        ((_name, found),) = [one async for one in self._cluster.first_pieces([name])]
        return found is None or 0 < found.piece.expires_ms <= keyspace.read_ms + EXPIRY_TOLERANCE_MS


async def _end(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
