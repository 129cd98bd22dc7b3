"""Saves the data of a stopped node to a file, and creates a new cluster from the files of an old one.

    file   = header Raft share*       consecutive streams of chunks (see `storage.chunks`)
    header = a stream without pairs; its meta is MAGIC and a `Header`
    Raft   = the state of group 1, with its log applied (see `server.salvage`)
    share  = the node's copies of one leaderless keyspace (see `server.leaderless`), one per name in the header

Version 0.1 initially saved no leaderless keyspaces. Such a file has only the stream of the Raft state.
"""

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final, NamedTuple

import msgspec
from rich.console import Console

from quorate.api.config_file import load_config
from quorate.api.maintenance import groups_of, owned
from quorate.api.migration import (
    FirstSettings,
    convert_state,
    in_raft_group,
    is_unconverted,
    range_keyspaces,
    read_settings,
    write_settings,
)
from quorate.kernel import Codec, GroupId, Malformed, NodeId
from quorate.kernel.errors import ConfigError, Corrupt, Refused, UsageError
from quorate.protocols.ordering import Entry
from quorate.runtime import lock_directory, read_formats, real_env, worker
from quorate.server import (
    Config,
    Joined,
    Logged,
    Share,
    apply_tail,
    first_topology,
    found_keyspace,
    founding_mark,
    group_of,
    join_shares,
    load_merges,
    load_share,
    open_state,
    read_tail,
    share_chunks,
)
from quorate.storage import (
    FIRST_STATE_FORMAT,
    ChunkReader,
    LMDBBase,
    MemoryBase,
    chunks_of,
    next_stream,
    restore_chunks,
    state_format,
)
from quorate.storage import inspect as inspect_log
from quorate.store import FirstRelease, KeyValueStore

CHUNK_BYTES: Final = 1 << 20
MAGIC: Final = b"quorate snapshot 1\n"
_WITHOUT_RANGES: Final = (
    "[bold red]warning[/]: snapshots do not contain keyspaces in ranges; they are restored empty. "
    "Use `quorate backup` for them"
)
_WITHOUT_STORE: Final = "only leaderless and multi-leader keyspaces; all other keys need the snapshot of a member"
_OMITTED: Final = (
    "[bold red]warning[/]: omits {:,} entries or blocks whose order this node does not know. "
    "They may hold acknowledged writes; also save other nodes, and restore all files together"
)


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The header of a snapshot file."""

    cluster: str
    node: NodeId
    # Index of the Raft state.
    applied_index: int
    # Names of the shares that follow, in order.
    keyspaces: list[str]


_HEADERS: Codec[Header] = Codec(Header)


class SnapshotFile(NamedTuple):
    """The contents of a snapshot file with verified checksums."""

    name: str
    # None if the file was written by a version that saved no leaderless keyspaces.
    header: Header | None
    # Reads the chunks of the Raft state from the file again.
    raft: Callable[[], Iterator[bytes]]
    shares: list[Share]
    # Epoch and index of the Raft state. The epoch decides first: a deposed leader may have the longest log.
    position: tuple[int, int] = (0, 0)
    # Whether only the first release has written the Raft state.
    is_of_first_release: bool = False


# Saving.


def save_snapshot(directory: Path, file: Path, console: Console) -> None:
    """Save the checkpoint and the log of a stopped or killed node to a file. Its data is not changed.

    Raises:
        UsageError: The file exists, the directory is not a node's, or it has no data.
        Corrupt: Data in the directory is damaged.
    """
    if file.exists():
        raise UsageError(f"{file} already exists; nothing was written")
    unfinished = file.with_name(file.name + ".partial")
    with owned(directory) as identity:
        groups = groups_of(directory)
        if any((directory / "state").glob("audit-*")):
            raise UsageError("a snapshot cannot hold an audit log; copy the directory of the stopped node instead")
        if len(groups) > 1:
            raise UsageError("a snapshot can hold only one Raft group, but this node has several; use `quorate backup`")
        node, logged = NodeId(int(str(identity["node"]))), inspect_log(real_env(NodeId(0), directory).disk).groups
        # Each keyspace fits in memory, because it was in memory while the node ran.
        shares = _shares(directory, logged, file.parent)
        first_limit = read_settings(directory).value_bytes_max or None
        initial_format = FirstRelease.FORMAT if first_limit or is_unconverted(directory) else read_formats(directory)[0]
        with _opened(groups[0][1], file.parent) as base:
            checkpoint = open_state(base, initial_format=initial_format)
            tail = read_tail(node, logged.get(GroupId(1), ()), checkpoint)
            if not (checkpoint.applied_index or tail.entries or shares):
                raise UsageError(f"{directory} holds no data that can be saved; save another node instead")
            with _advanced(checkpoint, tail.entries, file.parent, first_limit) as state:
                header = Header(str(identity["cluster"]), node, state.applied_index, [name for name, _, _ in shares])
                with closing(state.base.snapshot()) as source, unfinished.open("wb") as target:
                    target.writelines(chunks_of(MAGIC + _HEADERS.encode(header), (), CHUNK_BYTES))
                    target.writelines(source.chunks(CHUNK_BYTES))
                    for _name, _count, chunks in shares:
                        target.writelines(chunks)
        unfinished.replace(file)
    lines = [f"{state.key_count:,} keys as of index {state.applied_index}" if state.applied_index else _WITHOUT_STORE]
    if tail.entries:
        lines.append(
            f"includes {len(tail.entries):,} entries from the log, "
            f"{tail.uncertain_count:,} of them not known to be committed"
        )
    if tail.omitted_count:
        lines.append(_OMITTED.format(tail.omitted_count))
    # "those of this node": a restore also needs the other nodes' files.
    lines += [f"{count:,} copies of keyspace {name}, those of this node" for name, count, _chunks in shares]
    for line in lines:
        console.print(f"{file}: {line}", soft_wrap=True)
    if any((directory / "state").glob("ranges-*")):
        console.print(_WITHOUT_RANGES, soft_wrap=True)


@contextmanager
def _opened(path: Path, parent: Path) -> Iterator[LMDBBase]:
    """Open a state file; for one of the first release, a converted copy in a temporary directory."""
    with ExitStack() as stack:
        if state_format(path) == FIRST_STATE_FORMAT:
            copy = Path(stack.enter_context(TemporaryDirectory(prefix="quorate-snapshot-", dir=parent)))
            asyncio.run(convert_state(path, copy))
            path = copy
        yield stack.enter_context(closing(LMDBBase(path, worker("snapshot"))))


@contextmanager
def _advanced(
    state: KeyValueStore, entries: Sequence[Entry], parent: Path, first_limit: int | None
) -> Iterator[KeyValueStore]:
    """Yield the state after some entries. They go into a copy, because the old cluster may still discard them."""
    if not entries:
        yield state
        return
    with (
        TemporaryDirectory(prefix="quorate-snapshot-", dir=parent) as scratch,
        closing(LMDBBase(Path(scratch) / "state", worker("snapshot"))) as base,
    ):
        with closing(state.base.snapshot()) as source:
            copy = asyncio.run(_filled(base, source.chunks(CHUNK_BYTES)))
        copy.set_initial_format(state.format)
        asyncio.run(apply_tail(copy, entries, first_limit))
        yield copy


async def _filled(base: LMDBBase, chunks: Iterable[bytes]) -> KeyValueStore:
    await restore_chunks(base, chunks)
    return open_state(base)


def _shares(directory: Path, logged: Mapping[GroupId, Logged], parent: Path) -> list[tuple[str, int, list[bytes]]]:
    """Return (name, cell count, chunks) for each leaderless keyspace of a node, sorted by name."""
    found: list[tuple[str, int, list[bytes]]] = []
    for path in sorted((directory / "state").glob("keyspace-*")):
        group = GroupId(int(path.name.removeprefix("keyspace-")))
        with _opened(path, parent) as base:
            if base.meta is None and not logged.get(group):
                continue  # the node never received the topology of this keyspace
            name, count, chunks = share_chunks(base, group, logged.get(group, ()), CHUNK_BYTES)
            found.append((name, count, list(chunks)))
    return sorted(found)


# Restoring.


def restore_snapshot(
    files: Sequence[Path], configs: Sequence[Path], console: Console, *, is_partial: bool = False
) -> None:
    """Create the data directories of a new cluster from snapshots of an old one, merging leaderless copies.

    Raises:
        Corrupt: A file is damaged; nothing was written.
        UsageError: A directory is not empty, or the files are not from different nodes of one cluster.
        ConfigError: The configurations do not describe one cluster.
        Refused: A keyspace cannot be restored as declared, or some of its keys are in no file.
    """
    snapshots = [read_snapshot(path) for path in files]
    check_files(snapshots)
    is_old = any(one.is_of_first_release for one in snapshots)
    loaded = [load_config(path, is_of_first_release=True) if is_old else load_config(path) for path in configs]
    kept = range_keyspaces(loaded[0]) if is_old else ()
    loaded = [in_raft_group(config, kept) for config in loaded]
    check_configs(loaded)
    if any(config.group_count != 1 for config in loaded):
        raise UsageError("a snapshot holds one Raft group, so group_count must be 1")
    if any(keyspace.kind == "ranges" for keyspace in loaded[0].keyspaces.values()):
        console.print(_WITHOUT_RANGES, soft_wrap=True)
    joined = _join(snapshots, loaded[0], is_partial=is_partial)
    for config in loaded:
        directory = Path(config.data)
        if directory.exists() and any(directory.iterdir()):
            raise UsageError(f"{directory} is not empty; nothing was written")
    newest = max(snapshots, key=lambda one: one.position)
    if newest.header is not None and not newest.header.applied_index:
        console.print(f"[bold red]warning[/]: the files hold {_WITHOUT_STORE}", soft_wrap=True)
    for name, one in joined.items():
        console.print(
            f"keyspace {name}: {len(one.cells) - one.tombstone_count:,} keys, {one.tombstone_count:,} tombstones, "
            f"merged from {one.share_count} nodes: at least {one.copy_count} of {one.replica_count} copies of each",
            soft_wrap=True,
        )
    for config in loaded:
        directory = Path(config.data)
        lock = lock_directory(directory, node=config.node_id, cluster=config.cluster)
        try:
            if kept:
                write_settings(directory, FirstSettings(range_keyspaces=kept))
            index = asyncio.run(_found(directory, config, newest.raft(), joined))
        finally:
            lock.close()
        content = f"state as of index {index}" if index else "a witness without data"
        console.print(f"{directory}: node {config.node} of {config.cluster!r}, {content}")


def read_snapshot(path: Path) -> SnapshotFile:
    """Verify a file, and return its contents. Raise Corrupt if it is damaged, UsageError if it cannot be read.

    Only the shares are kept in memory, unless the file is a pipe, which can be read only once.
    """

    def opener() -> IO[bytes]:
        return path.open("rb") if piped is None else BytesIO(piped)

    try:
        piped = None if path.is_file() else path.read_bytes()
        streams = _read_streams(path.name, opener)
    except OSError as cause:
        raise UsageError(f"{path}: {cause.strerror}") from cause
    if not streams:
        raise Corrupt(f"{path.name} is empty")

    def chunks_at(offset: int) -> Iterator[bytes]:
        with opener() as file:
            file.seek(offset)
            yield from next_stream(path.name, file)

    offsets, bases = zip(*streams, strict=True)
    meta = bases[0].meta
    if meta is None or not meta.startswith(MAGIC):
        if len(streams) > 1:
            raise Corrupt(f"{path.name}: unexpected data after the end")
        return SnapshotFile(path.name, None, partial(chunks_at, 0), [])
    try:
        header = _HEADERS.decode(meta[len(MAGIC) :])
        if len(streams) != 2 + len(header.keyspaces):
            raise Corrupt(f"{path.name}: expected {2 + len(header.keyspaces)} parts, found {len(streams)}")
        shares = [load_share(header.node, base) for base in bases[2:]]
    except Malformed as cause:
        raise Corrupt(f"{path.name}: is not a valid snapshot: {cause}") from cause
    if [share.name for share in shares] != header.keyspaces:
        raise Corrupt(f"{path.name}: the keyspaces do not match the header")
    state = open_state(bases[1])
    position = (state.applied_term, header.applied_index)
    return SnapshotFile(
        path.name, header, partial(chunks_at, offsets[1]), shares, position, _is_of_first_release(state)
    )


def _read_streams(name: str, opener: Callable[[], IO[bytes]]) -> list[tuple[int, MemoryBase]]:
    """Verify all streams of a file; return the offset and metadata of each, and the pairs of the shares."""
    streams: list[tuple[int, MemoryBase]] = []
    with opener() as file:
        size_bytes = file.seek(0, os.SEEK_END)
        file.seek(0)
        while (offset := file.tell()) < size_bytes:
            reader, is_share = ChunkReader(name), len(streams) >= 2
            pairs = [pair for chunk in next_stream(name, file) for pair in reader.feed(chunk) if is_share]
            streams.append((offset, MemoryBase(reader.meta, pairs)))
    return streams


def _is_of_first_release(state: KeyValueStore) -> bool:
    """Return whether the first release wrote a checkpoint: later versions have added a field to its `Mark`."""
    is_old_mark = bool(state.host_bytes) and len(msgspec.msgpack.decode(state.host_bytes)) == 2
    return state.format == FirstRelease.FORMAT or is_old_mark


def shares_by_name(snapshots: Sequence[SnapshotFile]) -> dict[str, list[Share]]:
    """Return keyspace → its shares in all files."""
    found: dict[str, list[Share]] = {}
    for snapshot in snapshots:
        for share in snapshot.shares:
            found.setdefault(share.name, []).append(share)
    return found


def check_files(snapshots: Sequence[SnapshotFile]) -> None:
    """Raise UsageError unless the files are from different nodes of one cluster."""
    headers = [one.header for one in snapshots if one.header is not None]
    if len(snapshots) > 1 and len(headers) < len(snapshots):
        raise UsageError("a snapshot of an older version, without leaderless keyspaces, must be restored alone")
    if len({header.cluster for header in headers}) > 1:
        raise UsageError(f"the files are from different clusters: {sorted({header.cluster for header in headers})}")
    nodes = [header.node for header in headers]
    if len(dict.fromkeys(nodes)) < len(nodes):
        raise UsageError(f"two files are from the same node; the files are from nodes {sorted(nodes)}")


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


def _join(snapshots: Sequence[SnapshotFile], config: Config, *, is_partial: bool) -> dict[str, Joined]:
    """Return keyspace → merged copies from all files."""
    merges = load_merges(config.merges)
    found: dict[str, Joined] = {}
    for name, shares in sorted(shares_by_name(snapshots).items()):
        joined = join_shares(name, config.keyspaces.get(name), shares, merges)
        if not joined.copy_count and not is_partial:
            nodes = sorted({int(node) for share in shares if (at := share.topology()) for node in at.nodes()})
            raise Refused(
                f"keyspace {name}: some keys are in none of the files; its nodes are {nodes}, the files are from "
                f"{sorted(int(share.node) for share in shares)} (--partial restores the other keys)"
            )
        found[name] = joined
    return found


def is_witness(config: Config) -> bool:
    """Return whether a founder holds no data."""
    return config.node_id in config.node_ids[::-1][: config.design.promises(config.node_ids).witness_count]


async def found_keyspaces(config: Config, joined: Mapping[str, Joined]) -> None:
    """Write one node's share of each leaderless keyspace."""
    for name, one in joined.items():
        keyspace = config.keyspaces[name]
        base = LMDBBase(Path(config.data, "state", f"keyspace-{group_of(name)}"), worker("restore"))
        try:
            topology = first_topology(keyspace, config.node_ids, config.sites)
            await found_keyspace(base, name, keyspace, topology, config.node_id, one)
        finally:
            base.close()


async def _found(directory: Path, config: Config, raft: Iterable[bytes], joined: Mapping[str, Joined]) -> int:
    """Write the directory of one node; return the index of the Raft state, or 0 for a witness."""
    await found_keyspaces(config, joined)
    base = LMDBBase(directory / "state" / "group-1", worker("restore"))
    try:
        if is_witness(config):
            return 0
        state = await _filled(base, raft)
        index = state.applied_index + 1
        # The members come from the new configurations, not from the old cluster.
        await founding_mark(state, config.node_ids, has_genesis=config.design.machine.HAS_GENESIS)
        return index
    finally:
        base.close()
