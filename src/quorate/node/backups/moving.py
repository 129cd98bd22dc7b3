"""Turns an embedded store into the directories of a cluster: it backs up a copy of the store, and restores that.

All work happens in a directory beside the target, which gets its name last. So the target is complete or missing, and
the next run removes what an interrupted one has left.
"""

import secrets
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from quorate.api.asynchronous import Member, connect
from quorate.base.runtime import RealDisk, lock_directory, read_identity, sync_directory, worker
from quorate.client import RemoteExecutor
from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node import backups
from quorate.node.process.config_file import read_text
from quorate.node.process.migration import finalize_alone
from quorate.node.process.running import serve_real
from quorate.node.server import (
    EMBEDDED,
    Config,
    Keyspace,
    Listen,
    Replication,
    RoutingRecord,
    StoredKeys,
    Timing,
    exports,
    parse_toml,
    read_record,
    to_keyspaces,
)
from quorate.node.storage import LMDBBase, state_paths

Report = Callable[[str], None]

_TIMEOUT_S: Final = 600
_WORK_SUFFIX: Final = ".unfinished"


async def move_store(
    source: Path,
    target: Path,
    report: Report,
    *,
    node_count: int = 3,
    first_port: int = 6380,
    keyspaces: dict[str, Keyspace] | None = None,
    configs: Sequence[Config] = (),
) -> None:
    """Create `target`, with a directory `node-N` for each node of a new cluster. The source is not changed.

    Args:
        source: The directory of an embedded store that is not open.
        target: A directory that is missing or empty.
        report: Called with a sentence for each step.
        node_count: Without `configs`: the number of nodes, whose files are written to the target.
        first_port: Without `configs`: the Redis port of the first node.
        keyspaces: Without `configs`: the keyspaces of the cluster; by default those of the store.
        configs: The configurations of all nodes.
    """
    source, target = _checked(source, target)
    wanted = configs[0].keyspaces if configs else keyspaces
    with closing(lock_directory(source, node=NodeId(1), cluster=EMBEDDED)), _work_directory(target) as work:
        report(f"copying {source}")
        shutil.copytree(source, work / "store")
        with closing(RealDisk(work / "store")) as disk:
            record = read_record(disk)
        repository = backups.Repository(backups.open_objects(str(work / "backup")))
        await _back_up(work / "store", record, wanted, repository, report)
        shutil.rmtree(work / "store")
        timeline, built = backups.Timeline(repository), work / "cluster"
        point = timeline.latest()
        if configs:
            nodes = [replace(one, data=str(built / f"node-{one.node}")) for one in configs]
            await backups.restore(timeline, point, nodes, report)
        else:
            with backups.local_configs(_resized(point.backup.cluster, node_count, wanted), built, first_port) as nodes:
                await backups.restore(timeline, point, nodes, report)
        built.replace(target)
        sync_directory(target.parent)


def _checked(source: Path, target: Path) -> tuple[Path, Path]:
    source, target = source.resolve(), target.resolve()
    if (read_identity(source) or {}).get("cluster") != EMBEDDED:
        raise UsageError(f"{source} is not the directory of an embedded store")
    if target.is_relative_to(source) or (target.exists() and (not target.is_dir() or any(target.iterdir()))):
        raise UsageError(f"{target} must be a new or empty directory outside the store; nothing was written")
    return source, target


@contextmanager
def _work_directory(target: Path) -> Iterator[Path]:
    """Yield an empty directory that no other run uses, and remove it afterwards."""
    work = target.with_name(target.name + _WORK_SUFFIX)
    if work.exists() and read_identity(work) is None and {path.name for path in work.iterdir()} - {"lock"}:
        raise UsageError(f"{work} exists, but is not from an earlier move; rename it")
    with closing(lock_directory(work, node=NodeId(1), cluster="unfinished move")):
        work.chmod(0o700)
        _remove_directories(work)
        try:
            yield work
        finally:
            _remove_directories(work)  # first, so that the rest can still be recognised after an interruption
            shutil.rmtree(work)


def _remove_directories(parent: Path) -> None:
    for path in parent.iterdir():
        if path.is_dir():
            shutil.rmtree(path)


def _resized(cluster: exports.Description, count: int, keyspaces: dict[str, Keyspace] | None) -> exports.Description:
    layout = cluster.layout if keyspaces is None else replace(cluster.layout, keyspaces=keyspaces)
    return replace(cluster, layout=layout, members=dict.fromkeys(range(1, count + 1), ""))


def _declared(directory: Path, record: RoutingRecord, wanted: dict[str, Keyspace] | None) -> dict[str, Keyspace]:
    """Return the keyspaces with which the store was opened last. An earlier release has not recorded them."""
    if record.tables is not None:
        return msgspec.convert(record.tables, dict[str, Keyspace])
    has_parts = any(not path.name.startswith("group-") for path in state_paths(directory))
    if wanted is None and (record.served or (has_parts and record == RoutingRecord())):
        raise UsageError(_declare("keyspaces"))
    known = {name: one for name, one in (wanted or {}).items() if not one.move_in}
    return {name: replace(one, replication=Replication(one.replication.by)) for name, one in known.items()}


async def _back_up(
    directory: Path,
    record: RoutingRecord,
    wanted: dict[str, Keyspace] | None,
    repository: backups.Repository,
    report: Report,
) -> None:
    config = Config(
        node=1,
        data=str(directory),
        peers={1: "127.0.0.1:1"},
        cluster=EMBEDDED,
        listen=Listen(peer="", redis="127.0.0.1:0", http=""),
        password=secrets.token_hex(16),
        admin_password=secrets.token_hex(16),
        timing=Timing(request_timeout_ms=_TIMEOUT_S * 1_000),
        keyspaces=_declared(directory, record, wanted),
    )
    async with Member(await serve_real(config)) as member:
        await member.wait_until_ready(_TIMEOUT_S)
        await finalize_alone(member.node)
        for group, sentence in _undeclared(member, directory):
            if group not in record.groups or group in record.undeclared:
                raise UsageError(_declare(sentence))
            report(f"warning: left out {sentence}, which allow_hidden_keys has hidden")
        url = f"quorate://{member.server.redis_address}"
        async with connect(url, user="admin", password=config.admin_password, timeout=_TIMEOUT_S) as db:
            await backups.Archiver(cast("RemoteExecutor", db.executor), repository, report).create()


def _undeclared(member: Member, directory: Path) -> Iterator[tuple[GroupId, str]]:
    """Describe the keys that are stored in keyspaces which the store does not declare."""

    def open_base(group: GroupId) -> LMDBBase:
        return LMDBBase(next((directory / "state").glob(f"*-{group}")), worker("move"))

    stored = StoredKeys(member.node.context, member.node.replicas, {}, open_base)
    for group in stored.part_groups:
        if group not in member.node.parts and (found := stored.in_part(group)):
            yield group, f"the keyspace {stored.name_of(group)} with {found}"


def _declare(what: str) -> str:
    return (
        f"the store has {what}, but an earlier release has not recorded the declarations. Give the tables of all its "
        "keyspaces with --keyspaces or --config; nothing was written"
    )


def read_keyspaces(path: Path) -> dict[str, Keyspace]:
    """Return the tables [keyspaces.NAME] of a file. Raise ConfigError."""
    tables = parse_toml(read_text(path), str(path))
    if others := sorted(tables.keys() - {"keyspaces"}):
        raise ConfigError(f"{path}: {others[0]}: only tables [keyspaces.NAME] are used here; for others, use --config")
    return to_keyspaces(tables.get("keyspaces", {}), name=str(path))
