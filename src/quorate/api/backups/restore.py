"""Creates a new cluster from a repository, and tests that this works.

Groups and leaderless keyspaces are written to the state files. Then all nodes run in this process, on loopback, to
receive the keyspaces in ranges and to show that they hold what was written.
"""

import asyncio
import json
import secrets
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from quorate.api.asynchronous import Member
from quorate.api.backup import CHUNK_BYTES, check_configs, found_keyspaces, is_witness
from quorate.api.backups.repository import Digest, Image, Pair, is_group
from quorate.api.backups.timeline import Point, Timeline
from quorate.api.config_file import load_config
from quorate.api.local_configs import write_local_configs
from quorate.api.process import serve_real
from quorate.api.range_backup import BLOCK_ROW_COUNT, MARKER, Row, write_rows
from quorate.kernel import NodeId
from quorate.kernel.errors import ConfigError, Corrupt, Unreachable, UsageError
from quorate.protocols.leaderless import Stored, rule_named
from quorate.protocols.ordering import Design
from quorate.protocols.transactions import EXPIRING, split_expiry
from quorate.runtime import RealDisk, free_address, lock_directory, sync_directory, worker
from quorate.server import (
    SYSTEM_DB,
    Config,
    Joined,
    Listen,
    Replication,
    RoutingRecord,
    Signing,
    Timing,
    exports,
    founding_mark,
    join_shares,
    load_merges,
    load_share,
    open_state,
    records_at_rest,
    routes_of,
    write_record,
)
from quorate.storage import Base, LMDBBase, MemoryBase, restore_chunks
from quorate.store import etcd, is_lasting, log_time, page_audit, prefix_end, range_calls

Report = Callable[[str], None]

_START_TIMEOUT_S: Final = 120
_ETCD_KEYS: Final = bytes([SYSTEM_DB]) + b"etcd:k"
_BATCH_BYTES: Final = 512 << 10


async def restore(timeline: Timeline, point: Point, configs: Sequence[Config], report: Report) -> None:
    """Fill the empty data directories of all nodes of a new cluster. After an error they are empty again."""
    backup, layout = point.backup, point.backup.cluster.layout
    _check_layout(layout, configs)
    report(f"restoring {backup}")
    with _staged(configs) as staged:
        floor, holders = time.time_ns() // 1_000, [config for config in staged if not is_witness(config)]
        groups = [one for one in backup.images if is_group(one.part)]
        digests = [await _found_group(timeline, point, image, holders, floor, report) for image in groups]
        joined = dict(_joined(timeline, point, staged[0]))
        for config in staged:
            await found_keyspaces(config, joined)
            _record_routes(layout, config)
        async with AsyncExitStack() as stack:
            members = [await stack.enter_async_context(Member(await serve_real(config))) for config in staged]
            member = members[staged.index(holders[0])]
            await _wait_until_founded(member)
            await _wait_until_served(members)
            for image in backup.logged[len(groups) :]:
                pairs = timeline.range_pairs(point, image)
                if (
                    image.time_us > floor + 1_000 * log_time.STEP_MS_MIN
                ):  # a wrong clock had moved the time of the ranges ahead
                    pairs = _expiring_earlier(pairs, (image.time_us - min(backup.cluster.time_us, floor)) // 1_000)
                count = await _fill_ranges(member, image.part, pairs)
                report(f"{image.part}: {count:,} keys as of {timeline.date_of(point, image)}")
            for replica, digest in zip(member.node.replicas.values(), digests, strict=True):
                await replica.checkpoint()
                _require_equal(f"group.{replica.group_id}", _group_digest(replica.base), digest)
            for name, one in joined.items():
                await _check_cells(members, name, one)
                count = len(one.cells) - one.tombstone_count
                report(f"keyspace.{name}: {count:,} keys as of backup {backup.number}, because it has no ordered log")
    report(f"the nodes started and their digests match; locks are released, and new fencing tokens are above {floor}")


def _check_layout(layout: exports.Layout, configs: Sequence[Config]) -> None:
    check_configs(configs)
    if any(config.group_count != layout.group_count or config.join or config.audit for config in configs):
        raise ConfigError(f"all nodes need group_count = {layout.group_count}, and neither join nor audit")
    for name, saved in layout.keyspaces.items():
        if name not in configs[0].keyspaces or configs[0].keyspaces[name].kind != saved.kind:
            raise ConfigError(f"the backup has another keyspace; declare keyspaces.{name} = {_to_toml(saved)}")
        claim = routes_of(layout.keyspaces)[name].claim
        if (
            claim not in (None, routes_of(configs[0].keyspaces)[name].claim)
            and name not in configs[0].allow_hidden_keys
        ):
            raise ConfigError(
                f"keyspaces.{name}: its keys were saved under {claim}, and would not be found there; "
                f'declare keyspaces.{name} = {_to_toml(saved)}, or set allow_hidden_keys = ["{name}"]'
            )


def _record_routes(layout: exports.Layout, config: Config) -> None:
    """Record the routes that a node shares with the backup, so that its start checks the others against the keys."""
    saved, declared = routes_of(layout.keyspaces), routes_of(config.keyspaces)
    served = {name: declared[name] for name in saved if declared[name].claim == saved[name].claim}
    groups = sorted(declared[name].group(name) for name in saved if declared[name].has_part)
    with closing(RealDisk(Path(config.data))) as disk:
        write_record(disk, RoutingRecord(served, groups, hiding=sorted(served)))


def _require_empty(directory: Path) -> None:
    """Raise UsageError unless a directory is missing, empty, or a new file system."""
    if directory.exists() and any(path.name != "lost+found" for path in directory.iterdir()):
        raise UsageError(f"{directory} is not empty; nothing was written")


@contextmanager
def _staged(configs: Sequence[Config]) -> Iterator[list[Config]]:
    """Yield configurations for private ports and subdirectories. No node can start from a restore that was killed."""
    directories = [Path(config.data).resolve() for config in configs]
    if len(set(directories)) < len(directories):
        raise ConfigError("two nodes have the same data directory; add --dir, and copy the results to the machines")
    for directory in directories:
        _require_empty(directory)
    peers = {config.node: str(free_address()) for config in configs}
    with ExitStack() as locks, ExitStack() as undo:
        for config, directory in zip(configs, directories, strict=True):
            if not directory.exists():
                directory.mkdir(0o700, parents=True)
                undo.callback(directory.rmdir)
            locks.enter_context(closing(lock_directory(directory, node=config.node_id, cluster="unfinished restore")))
            for name in ("lock", "identity.json"):
                undo.callback((directory / name).unlink)
            undo.callback(shutil.rmtree, directory / "restore", ignore_errors=True)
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
                path.replace(directory / path.name)
                sync_directory(directory)
            (directory / "restore").rmdir()


async def _found_group(
    timeline: Timeline, point: Point, image: Image, holders: list[Config], floor: int, report: Report
) -> Digest:
    first, *others = [Path(config.data, "state", image.part.replace(".", "-")) for config in holders]
    with closing(LMDBBase(first, worker("restore"))) as base:
        state = await timeline.load_group(point, image, base)
        date = timeline.date_of(point, image)
        report(f"{image.part}: {state.key_count:,} keys as of index {state.applied_index}, {date}")
        await founding_mark(state, holders[0].node_ids, floor=floor, has_genesis=holders[0].design.machine.HAS_GENESIS)
        for path in others:
            with closing(LMDBBase(path, worker("restore"))) as copy, closing(base.snapshot()) as source:
                await restore_chunks(copy, source.chunks(CHUNK_BYTES))
        return _group_digest(base)


def _group_digest(base: Base) -> Digest:
    """Return the digest of the keys that a node without clients does not change."""
    digest, state = Digest(), open_state(base)
    for pair in base.scan(b"", bytes([SYSTEM_DB])):
        if is_lasting(pair[1]):
            digest.add(pair)
            for page in page_audit.pages_of(state, pair[1]):
                digest.add(page)
    history = etcd.History(state.spaces[SYSTEM_DB])
    for pair in base.scan(_ETCD_KEYS, prefix_end(_ETCD_KEYS)):
        if (version := history.get(pair[0].removeprefix(_ETCD_KEYS))) and not version.lease:
            digest.add(pair)
        state.cache.trim()
    return digest


def _joined(timeline: Timeline, point: Point, config: Config) -> Iterator[tuple[str, Joined]]:
    for name, keyspace in point.backup.cluster.layout.keyspaces.items():
        if keyspace.is_leaderless:
            shares = [
                load_share(NodeId(image.node), MemoryBase(image.meta, timeline.repository.pairs(image)))
                for image in point.backup.images
                if image.part == f"keyspace.{name}"
            ]
            yield name, join_shares(name, config.keyspaces[name], shares, load_merges(config.merges))


async def _wait_until_founded(member: Member) -> None:
    """Wait until the log names all directories, so that the nodes refuse old ones and those of another restore."""
    await member.wait_until_ready(_START_TIMEOUT_S)
    deadline, count = time.monotonic() + _START_TIMEOUT_S, len(member.node.config.peers)
    while count > 1 and member.node.members.query([b"HLEN", b"directories"]) != count:
        if time.monotonic() > deadline:
            raise Unreachable("the restored nodes did not form a cluster on loopback; nothing was restored")
        await asyncio.sleep(0.05)
    await member.executor.read([b"KEYS", b"quorate:"], "linearizable")  # asks every shared group


async def _wait_until_served(members: list[Member]) -> None:
    """Wait until the nodes have agreed on the keyspaces that differ from the backup."""
    for node in (member.node for member in members):
        await node.context.until(node.routes.is_settled, "the restored nodes did not agree on their keyspaces")


def _expiring_earlier(pairs: Iterable[Pair], span_ms: int) -> Iterator[Pair]:
    for key, stored in pairs:
        expires_ms, value = split_expiry(stored)
        yield key, EXPIRING + max(1, expires_ms - span_ms).to_bytes(8) + value if expires_ms else stored


async def _fill_ranges(member: Member, part: str, pairs: Iterable[Pair]) -> int:
    keyspace, written, found = member.ranges(part.removeprefix("keyspace.")), Digest(), Digest()
    rows, size_bytes, count = list[Row](), 0, 0
    is_marked = needs_unmark = False
    for key, value in pairs:
        is_page_row = range_calls.rows.is_page_row(key)
        if is_page_row and not is_marked:  # so that no page is removed before the digests are compared
            await keyspace.put(MARKER, b"pages")
            needs_unmark = True
        is_marked = is_marked or is_page_row or key == MARKER
        count += not is_page_row
        rows.append((key, 0, value))
        if _is_compared(key, value):
            written.add((key, value))
        if (size_bytes := size_bytes + len(key) + len(value)) > _BATCH_BYTES or len(rows) == BLOCK_ROW_COUNT:
            await write_rows(keyspace, rows)
            rows, size_bytes = [], 0
    await write_rows(keyspace, rows)
    async for key, _time, stored in keyspace.stored_rows(None, await keyspace.now()):
        if stored and _is_compared(key, stored):
            found.add((key, stored))
    _require_equal(part, found, written)
    if needs_unmark:
        await keyspace.delete(MARKER)
    return count


def _is_compared(key: bytes, stored: bytes) -> bool:
    """Return whether a row is unaffected by expiry, which also adds garbage rows, and by the restore itself."""
    return not (stored.startswith(EXPIRING) or key.startswith(range_calls.rows.GARBAGE_ROWS[0]) or key == MARKER)


async def _check_cells(members: list[Member], name: str, joined: Joined) -> None:
    config, found = members[0].node.config, dict[bytes, bytes]()
    rule = rule_named(config.keyspaces[name].rule, merges=load_merges(config.merges))
    for part in (member.node.keyspaces[name] for member in members):
        await part.checkpoint()
        found |= {record.key: record.cell for record in records_at_rest(part.base) if isinstance(record, Stored)}

    def living(cells: dict[bytes, bytes]) -> Digest:
        return Digest(pair for pair in sorted(cells.items()) if rule.deleted_at_ms(pair[1]) is None)

    _require_equal(f"keyspace.{name}", living(found), living(joined.cells))


def _require_equal(part: str, found: Digest, expected: Digest | bytes) -> None:
    if bytes(found) != bytes(expected):
        raise Corrupt(f"{part} has the digest {bytes(found).hex()} after the restore, not {bytes(expected).hex()}")


async def rehearse(timeline: Timeline, report: Report) -> None:
    """Restore the latest state to one temporary node, check the log between two backups, and record the success."""
    point = timeline.latest()
    layout = point.backup.cluster.layout
    keyspaces = {
        name: replace(one, replication=Replication(one.replication.by)) for name, one in layout.keyspaces.items()
    }
    with TemporaryDirectory(prefix="quorate-restore-") as scratch:
        alone = replace(layout, replication={}, keyspaces=keyspaces, nodes={})
        await restore(timeline, point, [Config(1, scratch, {1: ""}, **asdict(alone))], report)
    ends = {image.part: image for image in point.backup.logged if is_group(image.part)}
    for previous in islice(timeline.repository.newest_first(), 1, 2):
        for image in previous.logged:
            if (end := ends.get(image.part)) and image.position < end.position <= timeline.reach(image).position:
                with TemporaryDirectory() as scratch, closing(LMDBBase(Path(scratch), worker("restore"))) as base:
                    await timeline.load_group(Point(previous, before_entry=(end.part, end.position + 1)), image, base)
                    _require_equal(end.part, Digest(base.scan(b"", None)), end.digest)
                report(f"{end.part}: backup {previous.number} with the log equals backup {point.backup.number}")
    timeline.repository.advance("tested", time.time_ns() // 1_000)


@contextmanager
def local_configs(cluster: exports.Description, directory: Path, first_port: int) -> Iterator[list[Config]]:
    """Write the files of a cluster on this machine, like a saved one. Remove them after an error."""
    _require_empty(directory)
    ids = {old: NodeId(new) for new, old in enumerate(sorted(cluster.members), 1)}
    layout = replace(cluster.layout, nodes={ids[old]: site for old, site in cluster.layout.nodes.items() if old in ids})
    signs = Design(str(layout.replication.get("by", "raft"))).machine.SIGNS
    keys = Signing.dealt(list(ids.values()), secrets.token_bytes()) if signs else {}
    paths = write_local_configs(len(ids), directory, first_port)
    for node, path in zip(ids.values(), paths, strict=True):
        tables = {key: value for key, value in asdict(layout).items() if value and isinstance(value, dict)}
        lines = [f"group_count = {layout.group_count}", path.read_text(encoding="utf-8").replace("drills = true\n", "")]
        for name, table in tables.items():
            lines += [f"[{name}]", *_assignments(table), ""]
        path.write_text("\n".join([*lines, keys[node].to_toml() if signs else ""]), encoding="utf-8")
    try:
        yield [load_config(path) for path in paths]
    except BaseException:
        for path in (*paths, *directory.glob("*-password")):
            path.unlink()
        raise


def _assignments(table: dict[object, object]) -> list[str]:
    return [f"{_to_toml(str(key))} = {_to_toml(value)}" for key, value in table.items()]


def _to_toml(value: object) -> str:
    if isinstance(value, msgspec.Struct):
        defaults = {field.name: field.default for field in msgspec.structs.fields(value)}
        value = {key: one for key, one in asdict(value).items() if one not in (defaults[key], {})}
    return (
        f"{{ {', '.join(_assignments(value))} }}" if isinstance(value, dict) else json.dumps(value, ensure_ascii=False)
    )
