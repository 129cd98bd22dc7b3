"""Applies the changes of a running Redis to a cluster.

Most commands are simply run again. That does not work for one that the cluster lacks or refuses, whose keys have
different routes, or whose result depends on the time. Its keys become *stale*: further commands skip them, and make
their other keys stale too. A stale key is then copied again with DUMP. The copy is newer than the commands that are
still waiting, so it comes with its offset, and commands up to that offset skip the key as well.

The cluster expires keys by itself, possibly before it gets a command that uses them or extends their life. All keys of
such a command become stale too; see `Expiries`.
"""

import asyncio
import tempfile
import threading
from typing import Any, Final, NamedTuple

import hiredis

from quorate.kernel.errors import QuorateError, Refused, Unreachable
from quorate.node.store import COMMANDS, keys_of
from quorate.node.transfer.cluster import Cluster, Route
from quorate.node.transfer.comparison import DIFFERENT
from quorate.node.transfer.expiries import Expiries, Guarded
from quorate.node.transfer.keyspaces import Ordered
from quorate.node.transfer.loader import Loader
from quorate.node.transfer.pieces import Name, Options
from quorate.node.transfer.rdb_files import RdbFile, RdbWriter
from quorate.node.transfer.redis_source import Changes, Link, dump_keys
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names

_WITHOUT_EFFECT: Final = (b"PING", b"MULTI", b"EXEC", b"REPLCONF", b"PUBLISH", b"SPUBLISH", b"SCRIPT", b"FUNCTION")
_NOT_REPEATED: Final = frozenset(
    b"EXPIRE EXPIREAT PEXPIRE SETEX PSETEX GETEX EVAL EVALSHA RESTORE SORT PFADD PFCOUNT PFMERGE COPY MOVE "
    b"GETSET GEORADIUS GEORADIUSBYMEMBER".split()
)
_BATCH_COUNT: Final = 500
_COPIED_COUNT: Final = 100
_STALE_COUNT_MAX: Final = 10_000
_POLL_S: Final = 0.1


class _Change(NamedTuple):
    guarded: Guarded
    # With the databases of the source.
    names: list[Name]


class Follower:
    """Follows a server from the position of a snapshot that was imported.

    Args:
        cluster: The target.
        report: Gets the keys that cannot be copied, and the state of the follower.
        changes: The commands after the snapshot.
        link: Another connection to the server.
        options: Those of the import.
        kept: Keys of the target that are not copies. They are changed only if the options allow it.
        expiries: Those of the snapshot.
    """

    def __init__(
        self,
        cluster: Cluster,
        report: Report,
        changes: Changes,
        link: Link,
        options: Options,
        kept: Names,
        *,
        expiries: Expiries,
    ) -> None:
        self._cluster, self._report, self._changes, self._link = cluster, report, changes, link
        self._databases, self._replaces, self._kept = options.databases, options.replaces, kept
        self._expiries = expiries
        self.db = 0
        self._parser = hiredis.Reader()
        # The commands of a transaction whose end has not arrived. They are after the offset.
        self._held: list[list[bytes]] = []
        self._offset = changes.applied_offset
        self._stale: dict[Name, None] = {}
        # Key → the offset at which it was copied, while that is ahead.
        self._copied: dict[Name, int] = {}
        self._batch: dict[Route, list[_Change]] = {}
        self._batch_count = 0

    async def follow(self, stop: threading.Event, receiver: asyncio.Task[None]) -> None:
        """Apply changes until `stop` is set, and then those that the server has made so far."""
        clock, was_behind = self._cluster.executor.env.clock, True
        while True:
            is_last, started_at = stop.is_set(), clock.now()
            goal = int((await self._link.info(b"replication"))[b"master_repl_offset"])
            # A copy may be ahead of the goal. The last round passes it, so that the target is one state of the source.
            while self._offset < max([goal, *(self._copied.values() if is_last else ())]) or self._stale:
                if self._offset >= goal and self._stale:
                    await self._copy_stale()
                elif data := self._changes.backlog.take():
                    await self._apply(data)
                    self._report.progress("following", max(0, goal - self._offset), unit="bytes behind")
                elif receiver.done():
                    receiver.result()
                else:
                    await asyncio.sleep(0.01)
            self._changes.applied_offset = self._offset
            self._copied = {name: offset for name, offset in self._copied.items() if offset > self._offset}
            if is_last:
                return
            lag_s = (clock.now() - started_at) / 1e9
            if was_behind and lag_s < 1:
                self._report.caught_up()
            elif not was_behind and lag_s > 5:
                self._report.say(f"behind by {lag_s:.0f} seconds")
            was_behind = lag_s >= 1 if was_behind else lag_s > 5
            await asyncio.sleep(_POLL_S)

    def _in_target(self, name: Name) -> Name:
        return Name(self._databases.get(int(name.place), name.place), name.key)

    def _is_wanted(self, name: Name) -> bool:
        """Return whether a key is kept up to date. Name it if that is a problem."""
        if self._databases and name.place not in self._databases:
            return False
        target = self._in_target(name)
        if self._replaces and target in self._kept:
            self._kept.discard(target)
            self._stale[name] = None
        if refusal := self._cluster.refusal(target) or (DIFFERENT if target in self._kept else ""):
            self._report.fail(target, refusal)
        return not refusal

    async def _apply(self, data: bytes) -> None:
        self._parser.feed(data)
        while (args := self._next_command()) is not None:
            args[0] = args[0].upper()
            self._held.append(args)
            # A transaction stays in one batch, so that a killed follower does not leave a key without its EXPIRE.
            if self._held[0][0] == b"MULTI" and args[0] != b"EXEC" and len(self._held) < _BATCH_COUNT:
                continue
            for held in self._held:
                await self._take(held)
            self._held.clear()
            if len(self._stale) >= _STALE_COUNT_MAX:
                await self._copy_stale()
            elif self._batch_count >= _BATCH_COUNT:
                await self._send()
        await self._send()

    async def _take(self, args: list[bytes]) -> None:
        self._offset += len(b"*%d\r\n" % len(args)) + sum(len(arg) + len(str(len(arg))) + 5 for arg in args)
        if args[0] == b"SELECT":
            self.db = int(args[1])
        elif args[0] in (b"FLUSHDB", b"FLUSHALL"):
            await self._flush(is_all=args[0] == b"FLUSHALL")
        elif args[0] in (b"DEL", b"UNLINK", b"MSET"):  # each key has its own route
            step = 2 if args[0] == b"MSET" else 1
            for place in range(1, len(args), step):
                await self._add([args[0], *args[place : place + step]])
                if self._batch_count >= 2 * _BATCH_COUNT:
                    await self._send()
        elif args[0] not in _WITHOUT_EFFECT:
            await self._add(args)

    def _next_command(self) -> list[bytes] | None:
        try:
            args: Any = self._parser.gets()
        except hiredis.ProtocolError:
            args = None
        if args is not False and not (isinstance(args, list) and args and all(type(arg) is bytes for arg in args)):
            raise Unreachable(f"{self._link.login.title} has sent something that is not a command")
        return args or None

    async def _names_in(self, args: list[bytes]) -> list[Name]:
        if args[0] == b"SWAPDB":
            raise Refused("the source has run SWAPDB, which cannot be followed")
        if args[0] == b"MOVE":
            return [Name(self.db, args[1]), Name(int(args[2]), args[1])]
        if args[0] == b"COPY":
            other = [int(args[place + 1]) for place in range(3, len(args) - 1) if args[place].upper() == b"DB"]
            return [Name([self.db, *other][-1], args[2])]
        if (spec := COMMANDS.get(args[0])) is not None:
            return [Name(self.db, key) for key in keys_of(spec, args)]
        try:
            return [Name(self.db, key) for key in await self._link.ask(b"COMMAND", b"GETKEYS", *args)]
        except Refused as cause:
            if "no key arguments" not in str(cause):
                raise
        self._report.say(f"note: the source has run {args[0].decode(errors='replace')}, which is not repeated")
        return []

    async def _add(self, args: list[bytes]) -> None:
        names = await self._names_in(args)
        wanted = [name for name in names if self._is_wanted(name) and self._copied.get(name, 0) < self._offset]
        routes = {self._cluster.route(self._in_target(name)) for name in wanted}
        is_repeatable = args[0] in COMMANDS and args[0] not in _NOT_REPEATED and len(wanted) == len(names)
        # The target does not have the true value of a key that could not be copied.
        if any(name in self._stale or self._in_target(name) in self._report.failed for name in wanted):
            is_repeatable = False
        if (
            is_repeatable
            and len(routes) == 1
            and (route := routes.pop()).keyspace.is_ordered
            and (guarded := self._expiries.guard(args, list(map(self._in_target, names))))
        ):
            self._batch.setdefault(route, []).append(_Change(guarded, names))
            self._batch_count += 1
        else:
            self._stale.update(dict.fromkeys(wanted))

    async def _send(self) -> None:
        batch, self._batch, self._batch_count = self._batch, {}, 0
        for route, changes in batch.items():
            assert isinstance(route.keyspace, Ordered), "only such commands are collected"
            wrong: dict[Name, None] = {}
            results = await route.keyspace.run_units([one.guarded.commands for one in changes])
            for (guarded, names), replies in zip(changes, results, strict=True):
                has_failed = any(isinstance(reply, QuorateError) for reply in replies)
                if has_failed or not all(replies[: guarded.check_count]) or any(name in wrong for name in names):
                    wrong.update(dict.fromkeys(names))
            self._stale.update(wrong)

    async def _copy_stale(self) -> None:
        await self._send()
        stale, self._stale = list(self._stale), {}
        for db in dict.fromkeys(int(name.place) for name in stale):
            names = [name for name in stale if name.place == db]
            for start in range(0, len(names), _COPIED_COUNT):
                await self._copy(db, names[start : start + _COPIED_COUNT])

    async def _copy(self, db: int, names: list[Name]) -> None:
        with tempfile.TemporaryFile() as file:
            writer = RdbWriter(file)
            offsets = await dump_keys(self._link, db, [name.key for name in names], writer, is_placed=True)
            writer.finish()
            self._copied.update(zip(names, offsets, strict=True))
            # Deleting them first also covers the keys that no longer exist, or can no longer be copied.
            await self._cluster.delete(targets := list(map(self._in_target, names)))
            for name in targets:
                self._report.failed.discard(name)
                self._expiries.dates.put(name, 0)
            pieces = RdbFile(file, self._link.login.title, self._databases, self._expiries.shift_ms).pieces()
            await Loader(self._cluster, self._report, replaces=True).load(self._expiries.dates.noting(pieces))

    async def _flush(self, *, is_all: bool) -> None:
        await self._send()
        for db in self._databases or [place for place in self._cluster.keyspaces if isinstance(place, int)]:
            if is_all or db == self.db:
                async for page in self._cluster.names(self._databases.get(db, db)):
                    own = (name for name in page if not self._cluster.is_spared(name) and name not in self._kept)
                    await self._cluster.delete(
                        one for one in own if self._copied.get(Name(db, one.key), 0) < self._offset
                    )
