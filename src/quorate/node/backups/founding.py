"""Founds a new cluster on saved data.

Groups are written to the state files. Then all nodes run in this process, on loopback, to receive the keyspaces in
ranges and to show that they hold what was written. Leaderless cells come last, because a node would load all of them.
"""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from itertools import islice, product
from pathlib import Path
from typing import Final, NamedTuple

from quorate.api.asynchronous import Member
from quorate.base.common.keys import GARBAGE_ROWS, PAGES, is_page_row
from quorate.base.runtime import free_address, lock_directory, sync_directory, worker
from quorate.client import RangeKeyspace
from quorate.kernel.errors import ConfigError, Corrupt, HistoryCollected, Unreachable, UsageError
from quorate.node.backups.celery_queues import store_restore_time
from quorate.node.backups.postgresql.attempts import NOTE, read_attempt, remove
from quorate.node.backups.progress import Progress
from quorate.node.backups.range_backup import BLOCK_ROW_COUNT, MARKER, Row, write_rows
from quorate.node.backups.repository import Digest, Pair
from quorate.node.backups.scratch import DiskMap
from quorate.node.process.local_configs import UNFINISHED_RESTORE, is_being_restored
from quorate.node.process.running import serve_real
from quorate.node.server import (
    SYSTEM_DB,
    Config,
    Joined,
    Listen,
    Timing,
    exports,
    first_topology,
    found_keyspace,
    founding_mark,
    group_of,
    open_state,
)
from quorate.node.storage import Base, LMDBBase, restore_chunks
from quorate.node.store import KeyValueStore, etcd, is_lasting, page_audit, prefix_end, range_calls
from quorate.protocols.transactions import EXPIRING, RESERVED

LoadGroup = Callable[[Base], Awaitable[KeyValueStore]]
Amendment = Callable[[Member], Awaitable[None]]

CHUNK_BYTES: Final = 1 << 20
_START_TIMEOUT_S: Final = 120
_ETCD_KEYS: Final = bytes([SYSTEM_DB]) + b"etcd:k"
_BATCH_BYTES: Final = 512 << 10
_MARKS: Final = ("lock", "identity.json")


class Contents(NamedTuple):
    """What a new cluster begins with."""

    # For each group, a function that writes its state to an empty base.
    groups: Sequence[LoadGroup]
    leaderless: Mapping[str, Joined]
    # The sorted pairs of each keyspace in ranges. They are read after the groups.
    ranges: Mapping[str, Iterable[Pair]]
    progress: Progress = Progress()
    # Changes the data of a tested cluster, after its digests were compared and before any client can reach it.
    amend: Amendment | None = None
    # Adds the PostgreSQL of a tested cluster to the directories. Its block runs the nodes, and its value amends them.
    postgresql: Callable[[Sequence[Config]], AbstractContextManager[Amendment]] | None = None
    # Returns the `successions` of `founding_mark` for the old state of the first group.
    successions: Callable[[KeyValueStore], bytes] | None = None
    # For a restored copy: returns the `origin` of `founding_mark`, once the first group is loaded.
    origin: Callable[[], bytes] | None = None
    holds_jobs: bool = False


async def found_cluster(
    contents: Contents, configs: Sequence[Config], prepare: Callable[[Config], None], *, floor: int, is_tested: bool
) -> dict[str, int]:
    """Fill the empty data directories of all nodes; return the number of keys of each keyspace in ranges.

    After an error the directories are empty again. Only what has arrived of a PostgreSQL stays, unless it is damaged.
    The next call accepts such directories, and those of a call that was killed.

    Args:
        contents: The data.
        configs: Of all nodes.
        prepare: Adds files to the directory of a node before its first start.
        floor: See `founding_mark`.
        is_tested: Start the nodes and compare digests, even if there are no keyspaces in ranges.
    """
    with _staged(configs) as staged:
        for config in staged:
            _clear(Path(config.data), keeps_attempt=contents.postgresql is not None)
        for number, load in enumerate(contents.groups, 1):
            await _found_group(number, load, staged, floor, contents)
        for config in staged:
            lock_directory(Path(config.data), node=config.node_id, cluster=config.cluster).close()
            await _found_keyspaces(config, dict.fromkeys(contents.leaderless, ()))
            prepare(config)
        with contents.postgresql(staged) if contents.postgresql else nullcontext() as bind:
            counts = await _run(contents, staged, bind) if is_tested or contents.ranges else {}
        for config, (name, one) in product(staged, contents.leaderless.items()):
            step = f"writing keyspace.{name} to node {config.node}"
            cells = contents.progress.each(step, one.cells.items(), len(one.cells), "keys")
            await _found_keyspaces(config, {name: cells})
        return counts


async def _run(contents: Contents, configs: list[Config], bind: Amendment | None) -> dict[str, int]:
    holder, digests = next(config for config in configs if not is_witness(config)), []
    for number in range(1, holder.group_count + 1):
        with closing(_open_group(holder, number)) as base:
            digests.append(_group_digest(base, contents.progress))
    async with AsyncExitStack() as stack:
        members = [await stack.enter_async_context(Member(await serve_real(config))) for config in configs]
        member = members[configs.index(holder)]
        await _wait_until_founded(member)
        await _wait_until_served(members)
        counts = {
            name: await _fill_ranges(member, f"keyspace.{name}", one, contents.progress)
            if _has_its_keys(member, name)
            else 0
            for name, one in contents.ranges.items()
        }
        for replica, digest in zip(member.node.replicas.values(), digests, strict=True):
            await replica.checkpoint()
            require_equal(f"group.{replica.group_id}", _group_digest(replica.base, contents.progress), digest)
        await store_restore_time(member)
        for amend in filter(None, (bind, contents.amend)):
            await amend(member)
    return counts


def check_configs(loaded: Sequence[Config]) -> None:
    """Raise ConfigError unless the configurations are those of all nodes of one cluster."""
    if len(names := sorted({config.cluster for config in loaded})) != 1:
        raise ConfigError(f"the configurations name different clusters: {names}")
    nodes = sorted(config.node for config in loaded)
    for config in loaded:
        if sorted(config.peers) != nodes:
            raise ConfigError(
                f"give one configuration per node: the files are for nodes {nodes}, but node {config.node} lists "
                f"{sorted(config.peers)}. If the members have changed, list exactly the new ones under [peers] and "
                "[redis] in every file, and remove `join`; `quorate init DIRECTORY --for-restore IDS` does that"
            )
    first = loaded[0]
    if any((one.keyspaces, one.nodes, one.merges) != (first.keyspaces, first.nodes, first.merges) for one in loaded):
        raise ConfigError("the configurations declare different keyspaces, nodes or merges")


def is_witness(config: Config) -> bool:
    """Return whether a founder holds no data."""
    return config.node_id in config.node_ids[::-1][: config.design.promises(config.node_ids).witness_count]


async def _found_keyspaces(config: Config, joined: Mapping[str, Iterable[Pair]]) -> None:
    """Write one node's share of each leaderless keyspace."""
    for name, one in joined.items():
        keyspace = config.keyspaces[name]
        base = LMDBBase(Path(config.data, "state", f"keyspace-{group_of(name)}"), worker("restore"))
        try:
            topology = first_topology(keyspace, config.node_ids, config.sites)
            await found_keyspace(base, name, keyspace, topology, config.node_id, one)
        finally:
            base.close()


def require_empty(directory: Path) -> None:
    """Raise UsageError unless a directory is missing, empty, or a new file system."""
    if directory.exists() and any(path.name != "lost+found" for path in directory.iterdir()):
        raise UsageError(f"{directory} is not empty; nothing was written")


def is_unfinished(directory: Path) -> bool:
    """Return whether a directory has nothing but what an interrupted restore has left."""
    allowed = {*_MARKS, "restore", "lost+found"}
    return is_being_restored(directory) and {path.name for path in directory.iterdir()} <= allowed


def has_attempt(directory: Path) -> bool:
    """Return whether a restore to a data directory can be continued."""
    return read_attempt(directory / "restore" / "postgresql") is not None


def _clear(staged: Path, *, keeps_attempt: bool) -> None:
    """Remove what an earlier call has staged."""
    kept = "postgresql" if keeps_attempt and has_attempt(staged.parent) else ""
    for path in staged.glob("*"):
        if path.name != kept:
            remove(path)


def _undo(were_missing: dict[Path, bool], _kind: object, error: BaseException | None, _traceback: object) -> None:
    """If one directory keeps an attempt, all keep their marks, or the other nodes could found an empty cluster."""
    is_kept = any(map(has_attempt, were_missing)) and not isinstance(error, Corrupt)
    for directory, was_missing in were_missing.items():
        if is_kept:
            _clear(directory / "restore", keeps_attempt=True)
            continue
        (directory / "restore" / "postgresql" / NOTE).unlink(missing_ok=True)
        shutil.rmtree(directory / "restore", ignore_errors=True)
        for name in reversed(_MARKS):
            (directory / name).unlink()
        if was_missing:
            directory.rmdir()


@contextmanager
def _staged(configs: Sequence[Config]) -> Iterator[list[Config]]:
    """Yield configurations for private ports and subdirectories. No node can start from a restore that was killed."""
    directories = [Path(config.data).resolve() for config in configs]
    if len(set(directories)) < len(directories):
        raise ConfigError("two nodes have the same data directory; add --dir, and copy the results to the machines")
    for directory in directories:
        if not is_unfinished(directory):
            require_empty(directory)
    peers = {config.node: str(free_address()) for config in configs}
    with ExitStack() as locks, ExitStack() as undo:
        were_missing: dict[Path, bool] = {}
        undo.push(partial(_undo, were_missing))
        for config, directory in zip(configs, directories, strict=True):
            was_missing = not directory.exists()
            directory.mkdir(0o700, parents=True, exist_ok=True)
            locks.enter_context(closing(lock_directory(directory, node=config.node_id, cluster=UNFINISHED_RESTORE)))
            were_missing[directory] = was_missing
        yield [
            Config(
                **{
                    key: getattr(config, key)
                    for key in ("node", "cluster", "signing", "allow_hidden_keys", *exports.Layout.__struct_fields__)
                },
                data=str(directory / "restore"),
                peers=peers,
                listen=Listen(peer=peers[config.node] if len(peers) > 1 else "", redis="", http=""),
                timing=Timing(election_timeout_ms=1_000, request_timeout_ms=_START_TIMEOUT_S * 1_000),
            )
            for config, directory in zip(configs, directories, strict=True)
        ]
        undo.pop_all()
        for directory in directories:
            for path in sorted((directory / "restore").iterdir(), key=lambda path: path.name == "identity.json"):
                if path.name != "postgresql":  # for its server, all users may pass through the directory
                    path.chmod(path.stat().st_mode & 0o700)
                path.replace(directory / path.name)
                sync_directory(directory)
            (directory / "restore").rmdir()


def _open_group(config: Config, number: int) -> LMDBBase:
    return LMDBBase(Path(config.data, "state", f"group-{number}"), worker("restore"))


async def _found_group(number: int, load: LoadGroup, configs: list[Config], floor: int, contents: Contents) -> None:
    first = next(config for config in configs if not is_witness(config))
    with closing(_open_group(first, number)) as base:
        state, has_genesis = await load(base), first.design.machine.HAS_GENESIS
        successions = contents.successions(state) if contents.successions and number == 1 else b""
        # The members come from the new configurations, not from the old cluster.
        await founding_mark(
            state,
            first.node_ids,
            floor=floor,
            has_genesis=has_genesis,
            successions=successions,
            origin=contents.origin() if contents.origin else b"",
            holds_jobs=contents.holds_jobs,
        )
        del state  # its cache is not needed for the copies
        for config in (one for one in configs if one is not first):
            with closing(_open_group(config, number)) as copy, closing(base.snapshot()) as source:
                if not is_witness(config):
                    step = f"copying group.{number} to node {config.node}"
                    await restore_chunks(copy, contents.progress.each(step, source.chunks(CHUNK_BYTES), 0, "MiB"))


def _group_digest(base: Base, progress: Progress | None = None) -> Digest:
    """Return the digest of the keys that a node without clients does not change."""
    digest, state = Digest(), open_state(base)
    for pair in (progress or Progress()).each("checking", base.scan(b"", bytes([SYSTEM_DB])), state.key_count, "keys"):
        if is_lasting(pair[1]):
            digest.add(pair)
            for page in page_audit.pages_of(state, pair[1]):
                digest.add(page)
                state.cache.trim()
    history = etcd.History(state.spaces[SYSTEM_DB])
    for pair in base.scan(_ETCD_KEYS, prefix_end(_ETCD_KEYS)):
        if (version := history.get(pair[0].removeprefix(_ETCD_KEYS))) and not version.lease:
            digest.add(pair)
        state.cache.trim()
    return digest


async def _wait_until_founded(member: Member) -> None:
    """Wait until the log names all directories, so that the nodes refuse old ones and those of another restore."""
    await member.wait_until_ready(_START_TIMEOUT_S)
    deadline, count = time.monotonic() + _START_TIMEOUT_S, len(member.node.config.peers)
    while count > 1 and member.node.members.query([b"HLEN", b"directories"]) != count:
        if time.monotonic() > deadline:
            raise Unreachable("the restored nodes did not form a cluster on loopback; nothing was restored")
        await asyncio.sleep(0.05)
    # Every shared group answers this, and the span has at most one key.
    await member.executor.read([b"QUORATE.SCAN", b"quorate:", b"quorate:\0", b"1"], "linearizable")


async def _wait_until_served(members: list[Member]) -> None:
    """Wait until the nodes have agreed on the keyspaces that differ from the backup."""
    for node in (member.node for member in members):
        await node.context.until(node.routes.is_settled, "the restored nodes did not agree on their keyspaces")


def _has_its_keys(member: Member, name: str) -> bool:
    """Return whether a keyspace is more than the unfinished copy of a move, which the next move makes again."""
    if name not in member.node.routes.waiting:
        return True
    records = [replica.state.moves.records.get(name) for replica in member.node.replicas.values()]
    if any(move and move.has_moved for move in records):
        raise UsageError(f"at this time only some groups had moved their keys into {name}; restore another time")
    return False


async def _fill_ranges(member: Member, part: str, pairs: Iterable[Pair], progress: Progress) -> int:
    keyspace, written, found = member.ranges(part.removeprefix("keyspace.")), Digest(), Digest()
    rows, size_bytes, count = list[Row](), 0, 0
    is_marked = needs_unmark = False
    heads = DiskMap()
    for key, value in pairs:
        is_page = is_page_row(key)
        if is_page and not is_marked:  # so that no page is removed before the digests are compared
            await keyspace.put(MARKER, b"pages")
            needs_unmark = True
        is_marked = is_marked or is_page or key == MARKER
        count += not is_page
        if range_calls.rows.is_paged(value):
            heads[key] = value
        else:
            rows.append((key, 0, value))
        if _is_compared(key, value):
            written.add((key, value))
        if (size_bytes := size_bytes + len(key) + len(value)) > _BATCH_BYTES or len(rows) == BLOCK_ROW_COUNT:
            await write_rows(keyspace, rows)
            rows, size_bytes = [], 0
    await write_rows(keyspace, rows)
    # A reader gets the pages as of the last commit in the range of their head, so the heads must come later.
    waiting, checked_count = iter(heads.items()), 0
    while rows := [(key, 0, value) for key, value in islice(waiting, BLOCK_ROW_COUNT)]:
        await write_rows(keyspace, list(rows))
    async for key, _time, stored in _current_rows(keyspace):
        progress.tell(f"checking {part}", checked_count := checked_count + 1, 0, "rows")
        if stored and _is_compared(key, stored):
            found.add((key, stored))
    require_equal(part, found, written)
    if needs_unmark:
        await keyspace.delete(MARKER)
    return count


async def _current_rows(keyspace: RangeKeyspace) -> AsyncIterator[Row]:
    """Yield the keys and pages of a keyspace without writers, even if that takes longer than its history is kept."""
    for first, end in ((b"", RESERVED), PAGES):
        start = first
        while start < end:
            with suppress(HistoryCollected):
                async for row in keyspace.stored_rows(None, await keyspace.now(), (start, end)):
                    start = row[0] + b"\0"
                    yield row
                start = end


def _is_compared(key: bytes, stored: bytes) -> bool:
    """Return whether a row is unaffected by expiry, which also adds garbage rows, and by the restore itself."""
    return not (stored.startswith(EXPIRING) or key.startswith(GARBAGE_ROWS[0]) or key == MARKER)


def require_equal(part: str, found: Digest, expected: Digest | bytes) -> None:
    """Raise Corrupt if two digests differ."""
    if bytes(found) != bytes(expected):
        raise Corrupt(f"{part} has the digest {bytes(found).hex()} after the restore, not {bytes(expected).hex()}")
