"""QUORATE.BACKUP: streams the state and the committed log of a node's parts to a backup program.

    DESCRIBE                   → `Description`. The node keeps its newest entries for the next two minutes
    OPEN history part [since]  → `Opened`: a view of a part's state, or of its log after a position
    CUT history [ALL]          → a time: all groups have decided the joint commits up to it (see `store/decisions.py`).
                                 With ALL, it is after all acknowledged commits, which costs an entry in each range
    OPEN history part AT time  → `Opened`: a view of a keyspace in ranges at such a time
    WRITER history …           see `backup_writer`
    POSTGRESQL, INDEXES        see `backup_postgresql`
    READ handle                → the next chunks of a view (see `storage.chunks`); empty at the end
    KEEP keyspace time         keeps a time of a keyspace in ranges readable for two minutes
    DONE history (name ms)*    stores the times that all nodes report as metrics. With the name `backup:archived`, the
                                 value is a JSON object: the position up to which each part is archived
    SPANS history json         stores the `RestorableSpans` of PostgreSQL for the status

A part is `group.N` or `keyspace.NAME`. A position is a log index, or a commit time in a keyspace in ranges.
The history is a random name that a cluster gets with its first backup and loses in a restore.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import chain
from types import SimpleNamespace
from typing import Any, Final, cast
from zlib import crc32

import msgspec
from msgspec.msgpack import encode

from quorate.base.common.backup_spans import SPANS_KEY
from quorate.base.common.caller import reply_to
from quorate.base.common.restore_tests import RESTORE_DURATION
from quorate.client import LocalExecutor, RangeKeyspace
from quorate.kernel import GroupId, Instant, seconds
from quorate.kernel.errors import Conflict, HistoryCollected, Refused, StorageError, TooLarge, Unreachable
from quorate.node.replication import stamp_of
from quorate.node.server.backup_postgresql import LogIndexes as LogIndexes  # noqa: PLC0414  (part of this protocol)
from quorate.node.server.backup_postgresql import PostgresqlServers as PostgresqlServers  # noqa: PLC0414
from quorate.node.server.backup_postgresql import describe_servers, read_indexes, served_system_id
from quorate.node.server.backup_writer import Place as Place  # noqa: PLC0414  (part of this protocol)
from quorate.node.server.backup_writer import Writer as Writer  # noqa: PLC0414
from quorate.node.server.backup_writer import run_writer
from quorate.node.server.config import Keyspace, Site
from quorate.node.server.formats import Formats
from quorate.node.server.founding import stored_cluster_id as stored_cluster_id  # noqa: PLC0414  (for stopped nodes)
from quorate.node.server.founding import stored_founders as stored_founders  # noqa: PLC0414  (for stopped nodes)
from quorate.node.server.members import Members
from quorate.node.server.memory import trailing_bytes_max
from quorate.node.server.part import KeyspacePart, Part
from quorate.node.server.raft_part import Replica
from quorate.node.server.raft_recovery import BACKUP_TIMES, SYSTEM_DB
from quorate.node.server.ranges.part import RangesPart
from quorate.node.server.unarchived import Unarchived, memory_of
from quorate.node.storage import chunks_of
from quorate.node.store import OK, Backend, Caller, Command, Reply, decisions, leaderless, log_time, range_calls
from quorate.protocols.ordering import Entry

VIEW_CLOSED: Final = "the node has closed the view of this backup; start it again"
"""A backup knows this error by its text, which is the same in all releases."""

_HISTORY: Final = b"backup:history"
_ARCHIVED: Final = b"backup:archived"
_CHUNK_BYTES: Final = 256 << 10
_VIEW_COUNT_MAX: Final = 16
_IDLE_TIMEOUT: Final = seconds(120)
_RECENT_BYTES_MAX: Final = 64 << 20
# Old versions slow the ranges down, so they wait only this long for an archive that makes no progress.
_VERSIONS_KEPT_FOR: Final = seconds(6 * 3_600)


class Layout(msgspec.Struct, frozen=True):
    """The keys of `Config` that a restored cluster needs. None of them is secret."""

    group_count: int
    replication: dict[str, int | str]
    keyspaces: dict[str, Keyspace]
    nodes: dict[int, Site]
    merges: dict[str, str]


class Description(msgspec.Struct, frozen=True):
    """A cluster at some time."""

    name: str
    history: str
    time_us: int
    layout: Layout
    # Node → its Redis address; empty if it is not known.
    members: dict[int, str]
    # Whether it can have joint commits, and therefore needs CUT.
    needs_cut: bool = False
    # The system identifier of its real PostgreSQL; 0 if it runs none.
    postgresql_id: int = 0
    # The format that all of its nodes must support; 0 in a backup from before 0.6.0.
    format: int = 0


class Opened(msgspec.Struct):
    """A view. It has all writes that were acknowledged before `time_us`."""

    handle: int
    node: int
    time_us: int
    position: int = 0
    # Of the entries at `position` and at `since`; 0 if there is no such entry on the node.
    checksum: int = 0
    since_checksum: int = 0


class _Recent:
    """The newest committed entries of a group, so that a checkpoint between two requests leaves no gap."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._entries: OrderedDict[int, Entry] = OrderedDict()
        self._used_bytes = 0
        self._unarchived: Unarchived | None = None
        replica.on_committed = self._add

    def keep_in(self, unarchived: Unarchived | None) -> None:
        """Begin or cease to keep the entries on disk too."""
        replica = self._replica
        if unarchived is self._unarchived:
            return
        self._unarchived = unarchived
        replica.on_checkpoint = None
        if unarchived is not None:
            replica.on_checkpoint = partial(unarchived.flush, replica.group_id)
            unarchived.add(replica.group_id, self._in_memory(0, replica.machine.commit_index))

    def _add(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self._entries[entry.index] = entry
            self._used_bytes += memory_of(entry)
        bytes_max = self._bytes_max()
        while self._used_bytes > bytes_max and self._entries:
            self._used_bytes -= memory_of(self._entries.popitem(last=False)[1])
        if self._unarchived is not None:
            self._unarchived.add(self._replica.group_id, entries)

    def _bytes_max(self) -> int:
        config = self._replica.context.config
        bytes_max = _RECENT_BYTES_MAX // config.group_count
        if self._unarchived is None:
            return bytes_max
        # An archive runs all the time, so it must fit into the memory of the node. The log has a share for its newest
        # entries, which are the same objects as these. The disk has the older ones.
        return min(bytes_max, trailing_bytes_max(config))

    def _in_memory(self, since: int, until: int) -> list[Entry]:
        """Return as many of the last entries of a span as follow each other."""
        held, found = self._replica.machine.held_entries(), []
        for index in range(until, since, -1):
            place = index - held[0].index if held else -1
            entry = held[place] if 0 <= place < len(held) else self._entries.get(index)
            if entry is None or entry.index != index:
                break
            found.append(entry)
        return found[::-1]

    def between(self, since: int, until: int) -> Iterator[Entry] | None:
        """Return the entries after one committed index up to another; None if one is missing."""
        newer = self._in_memory(since, until)
        if since + len(newer) >= until:
            return iter(newer)
        if self._unarchived is None:
            return None
        older = self._unarchived.between(self._replica.group_id, since, until - len(newer))
        return None if older is None else chain(older, newer)

    def checksum(self, index: int) -> int:
        with suppress(HistoryCollected):
            for entry in self.between(index - 1, index) or ():
                return checksum_of(entry)
        return 0


def checksum_of(entry: Entry) -> int:
    """Return the checksum of a view that ends with an entry."""
    return 1 + crc32(entry.payload)


class Exports:
    """The open views of one node. It frees views and recent entries that are not used for two minutes."""

    def __init__(
        self, members: Members, formats: Formats, keyspaces: Mapping[str, KeyspacePart], backend: Backend
    ) -> None:
        self._members, self._formats, self._keyspaces, self._backend = members, formats, keyspaces, backend
        self._context = members.first.context
        self._clock = self._context.clock
        self._views: dict[int, tuple[AsyncIterator[bytes], ExitStack, Instant]] = {}
        self._recent: dict[GroupId, _Recent] = {}
        self._used_at = self._clock.now()
        self._unarchived: Unarchived | None = None
        # The positions that the archiver has reported, and since when they are unchanged.
        self._archived: dict[str, int] = {}
        self._archived_at = self._clock.now()
        self._context.env.background.every(self._clock, seconds(10), self._expire, "close idle exports")

    async def run(self, args: list[bytes]) -> Reply:
        """Run a subcommand."""
        self._used_at = self._clock.now()
        if self._context.config.audit:
            raise Refused(
                "an audit log is backed up by copying the directory of a stopped node; see docs/keys/audit-log.md"
            )
        match args:
            case [b"DESCRIBE"]:
                self.keep_recent()
                if self._members.query([b"EXISTS", _ARCHIVED]):  # `backup follow` needs no [backups]
                    self.keep_until_archived()
                return encode(await self._describe())
            case [b"OPEN", history, part, *since] if len(since) < 2 and all(map(_is_number, since)):
                await self._require(history)
                return encode(await self._open(part.decode(errors="replace"), *map(int, since)))
            case [b"CUT", history, *option] if option in ([], [b"ALL"]):
                await self._require(history)
                return await self._cut(asks_ranges=bool(option))
            case [b"OPEN", history, part, b"AT", time] if _is_number(time):
                await self._require(history)
                if int(time) > decisions.decided_until(self._members.first.state):
                    raise Refused("the time of a view must be the result of CUT")
                return encode(await self._open(part.decode(errors="replace"), at=int(time)))
            case [b"WRITER", history, *words]:
                await self._require(history)
                return await run_writer(self._members, words)
            case [b"POSTGRESQL", history]:
                await self._require(history)
                return encode(describe_servers(self._members))
            case [b"INDEXES"]:
                return encode(await read_indexes(self._members))
            case [b"READ", handle] if _is_number(handle):
                return await self._read(int(handle))
            case [b"KEEP", name, time] if _is_number(time) and int(time) < 1 << 63:
                if isinstance(ranges := self._keyspaces.get(name.decode(errors="replace")), RangesPart):
                    ranges.shared.retention.keep(int(time))
                return OK
            case [b"DONE", history, *times] if all(name in (*BACKUP_TIMES, _ARCHIVED) for name in times[::2]):
                await self._require(history)
                await self._members.run([b"MSET", *times])
                return OK
            case [b"SPANS", history, spans]:
                await self._require(history)
                if self._members.query([b"GET", SPANS_KEY]) != spans:
                    await self._members.run([b"SET", SPANS_KEY, spans])
                return OK
            case [b"TOOK", duration_s] if _is_number(duration_s):
                if self._members.query([b"GET", RESTORE_DURATION]) != duration_s:
                    await self._members.run([b"SET", RESTORE_DURATION, duration_s])
                return OK
        raise Refused("QUORATE.BACKUP is for `quorate backup`; it takes DESCRIBE, CUT, OPEN, READ, KEEP and DONE")

    def keep_recent(self) -> None:
        """Keep the newest entries, so that this node can continue the archived log if another one fails."""
        self._used_at = self._clock.now()
        for group, replica in self._members.groups.items():
            self._recent[group] = self._recent.get(group) or _Recent(replica)

    def keep_until_archived(self) -> None:
        """Like `keep_recent`, and keep all entries that the archive lacks on disk."""
        self.keep_recent()
        context = self._context
        if self._members.first.is_witness or context.config.audit:  # it would never learn what is archived
            self._drop_unarchived()
            return
        if self._unarchived is None:
            reserve_bytes = context.config.storage.free_bytes_min
            self._unarchived = Unarchived(context.env.disk, context.wal.directory, reserve_bytes)
        self._note_archived()
        for group, recent in self._recent.items():
            # The last archived entry stays, because the archiver compares its checksum.
            self._unarchived.release(group, self._archived.get(f"group.{group}", 0) - 1)
            recent.keep_in(self._unarchived)
        self._unarchived.fit()

    def _drop_unarchived(self) -> None:
        if self._unarchived is not None:
            for recent in self._recent.values():
                recent.keep_in(None)
            self._unarchived.clear()
            self._unarchived = None

    def _note_archived(self) -> None:
        positions: dict[str, int] = {}
        if isinstance(text := self._members.query([b"GET", _ARCHIVED]), bytes):
            with suppress(msgspec.DecodeError):
                positions = msgspec.json.decode(text, type=dict[str, int])
        if positions != self._archived:
            is_first = not self._archived
            self._archived = positions
            self._archived_at = self._clock.now()
            if is_first:
                self._keep_versions()

    def _keep_versions(self) -> None:
        """Keep the changes that the archive lacks readable in the ranges."""
        if self._unarchived is None or self._clock.now() - self._archived_at > _VERSIONS_KEPT_FOR:
            return
        for name, part in self._keyspaces.items():
            if isinstance(part, RangesPart) and 0 < (time := self._archived.get(f"keyspace.{name}", 0)) < 1 << 63:
                part.shared.retention.keep(time)

    async def _describe(self) -> Description:
        config = self._context.config
        while not (history := await _barrier(self._members.first)):
            await self._members.run([b"SETNX", _HISTORY, b"%032x" % self._context.env.rng.getrandbits(128)])
        layout = Layout(config.group_count, config.replication, config.keyspaces, config.nodes, config.merges)
        members = {int(one): self._members.redis_address(one) for one in self._members.first.configuration.voters}
        needs_cut = bool(self._ranges()) and self._formats.required >= decisions.FORMAT
        time_us, postgresql_id = self._clock.wall_ns() // 1_000, served_system_id(self._members)
        return Description(
            config.cluster, history.decode(), time_us, layout, members, needs_cut, postgresql_id, self._formats.required
        )

    def _ranges(self) -> list[RangesPart]:
        return [part for part in self._keyspaces.values() if isinstance(part, RangesPart)]

    async def _cut(self, *, asks_ranges: bool) -> int:
        """Return a time that is not before the present or any decision, and give later decisions a higher one."""
        replicas = self._members.groups.values()
        await asyncio.gather(*map(_barrier, replicas))
        if self._formats.current < decisions.FORMAT:
            raise Unreachable("the groups have different formats; complete `quorate rollout finalize`")
        times = [decisions.decided_until(replica.state) for replica in replicas]
        for part in self._ranges():
            if asks_ranges:  # the clock of this node may be behind that of a range
                await part.gateway.require(0)
            times.append(part.gateway.clock.now())
        advance = Command(SYSTEM_DB, [decisions.ADVANCE, b"%d" % max(times)])
        await asyncio.gather(*(reply_to(replica.group.write, advance) for replica in replicas))
        return max(times)

    async def _require(self, history: bytes) -> None:
        if await _barrier(self._members.first) != history:
            raise Conflict("the repository belongs to another cluster; use a new repository")

    async def _open(self, part: str, since: int | None = None, *, at: int = 0) -> Opened:
        env, (kind, _, name) = self._context.env, part.partition(".")
        opened = Opened(env.rng.getrandbits(62), env.node, self._clock.wall_ns() // 1_000)
        stack = ExitStack()
        if kind == "group" and name.isdecimal() and (replica := self._members.groups.get(GroupId(int(name[:20])))):
            await _barrier(replica)
            recent = self._recent[replica.group_id] = self._recent.get(replica.group_id) or _Recent(replica)
            if since is None:
                opened.position, chunks = await _state(replica, stack)
            else:
                opened.position, opened.since_checksum = replica.machine.commit_index, recent.checksum(since)
                if (entries := recent.between(since, opened.position)) is None:
                    raise HistoryCollected(f"the entries after index {since} are no longer kept")
                chunks = _log(entries, self._clock.wall_ns() // 1_000)
            opened.checksum = recent.checksum(opened.position)
        elif kind != "keyspace" or name not in self._keyspaces:
            raise Refused(f"node {env.node} does not have {part[:80]!r}; declare the same keyspaces on all nodes")
        elif self._keyspaces[name].keyspace.is_leaderless:
            _, chunks = await _state(self._keyspaces[name], stack)
        else:
            keyspace = RangeKeyspace(LocalExecutor(_backend_of(self._backend, self._keyspaces[name]), env), name)
            self._keyspaces[name].observe(at)
            opened.position = opened.time_us = at or max(await keyspace.now(), since or 0)
            chunks = _rows(keyspace, since, opened.position)
            if since is None:
                self._keep(opened.position)
                chunks = self._keeping(opened.position, chunks)
        if len(self._views) >= _VIEW_COUNT_MAX:
            self._views.pop(next(iter(self._views)))[1].close()
        self._views[opened.handle] = (chunks, stack, self._clock.now())
        return opened

    def _keep(self, time: int) -> None:
        """Keep a time in all keyspaces, because a backup reads one after the other at the same time."""
        for part in self._ranges():
            part.shared.retention.keep(time)

    async def _keeping(self, time: int, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for chunk in chunks:
            self._keep(time)
            yield chunk

    async def _read(self, handle: int) -> bytes:
        if handle not in self._views:
            raise Unreachable(VIEW_CLOSED)
        chunks, stack, _used_at = self._views.pop(handle)
        with stack:
            if data := await anext(chunks, b""):
                self._views[handle] = (chunks, stack.pop_all(), self._clock.now())
            return data

    def _expire(self) -> None:
        if self._context.config.backups.repository:  # also if the machine was paused
            self._used_at = self._clock.now()
        limit = self._clock.now() - _IDLE_TIMEOUT
        for handle in [handle for handle, (_, _, used_at) in self._views.items() if used_at < limit]:
            self._views.pop(handle)[1].close()
        while self._recent and self._used_at < limit:
            self._drop_unarchived()
            self._members.groups[self._recent.popitem()[0]].on_committed = None
        self._keep_versions()


def _is_number(text: bytes) -> bool:
    return text.isdigit() and len(text) <= 20


async def _barrier(replica: Replica) -> bytes | None:
    """Wait until a replica has all acknowledged writes. For the first group, return the history."""
    history: bytes | None = await reply_to(replica.group.read, Command(SYSTEM_DB, [b"GET", _HISTORY]))
    return history


async def _state(part: Part, stack: ExitStack) -> tuple[Any, AsyncIterator[bytes]]:
    """Return the result of a new checkpoint, and its chunks."""
    try:
        index = await part.checkpoint()
    except StorageError as cause:
        part.context.fail(cause)
        raise
    return index, _each(stack.enter_context(closing(part.base.snapshot())).chunks(_CHUNK_BYTES))


def _log(entries: Iterable[Entry], now_us: int) -> AsyncIterator[bytes]:
    """Return entries in the form of rows: no key, time, entry."""

    def row(entry: Entry) -> bytes:
        # Rounded up, so that a restore to a time has no later write. Limited, because a leader's clock may be wrong.
        time_us = min((stamp[0] & log_time.STAMP_MS_MASK) * 1_000 + 999, now_us) if (stamp := stamp_of(entry)) else 0
        return encode((b"", time_us, encode(entry)))

    return _each(chunks_of(None, ((entry.index.to_bytes(8), row(entry)) for entry in entries), _CHUNK_BYTES))


async def _each(chunks: Iterable[bytes]) -> AsyncIterator[bytes]:
    for chunk in chunks:
        yield chunk


def _backend_of(node: Backend, part: KeyspacePart) -> Backend:
    """Return a way to a keyspace. Clients cannot reach it while keys move in, but a backup needs the copy."""

    def send(command: Command, caller: Caller) -> None:
        part.execute(command.args, leaderless.PLAIN, caller)

    return cast("Backend", SimpleNamespace(read=send, write=send)) if part.is_moving_in else node


async def _rows(keyspace: RangeKeyspace, since: int | None, until: int) -> AsyncIterator[bytes]:
    """Yield the pairs of a keyspace, or its numbered rows after a time, as several streams."""
    pairs: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    async for row in keyspace.stored_rows(since, until):
        key, value = row[0], row[2] or b""
        if len(key) + len(value) > (limit := range_calls.ROW_BYTES_MAX):
            raise TooLarge(f"{key!r} in {keyspace.name} is above {limit:,} bytes and cannot be saved; split it")
        pairs.append((key, value) if since is None else (len(pairs).to_bytes(8), encode(row)))
        size_bytes += len(key) + len(value)
        if size_bytes >= _CHUNK_BYTES:
            yield b"".join(chunks_of(None, pairs, _CHUNK_BYTES))
            pairs, size_bytes = [], 0
    yield b"".join(chunks_of(None, pairs, _CHUNK_BYTES))
