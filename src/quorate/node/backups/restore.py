"""Creates a new cluster from a repository, and tests that this works."""

import secrets
import time
from collections.abc import AsyncIterator, Callable, Container, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from quorate.api.asynchronous import Member
from quorate.base.runtime import RealDisk, is_directory_in_use, write_secret
from quorate.kernel import NodeId
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.backups.allowance import Allowance
from quorate.node.backups.founding import (
    Amendment,
    Contents,
    check_configs,
    found_cluster,
    is_unfinished,
    is_witness,
    require_empty,
)
from quorate.node.backups.postgresql.founding import PostgresqlFounding, find_programs, has_served
from quorate.node.backups.postgresql.sequences import read_used_values
from quorate.node.backups.purpose import Purpose
from quorate.node.backups.repository import Image, Pair, is_group
from quorate.node.backups.scratch import DiskMap
from quorate.node.backups.successor import Successor
from quorate.node.backups.thawing import naming_cold_objects
from quorate.node.backups.timeline import Point, Timeline
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs
from quorate.node.process.local_postgresql import add_restored_postgresql
from quorate.node.process.running import serve_real
from quorate.node.server import (
    Config,
    Joined,
    Keyspace,
    Listen,
    Replication,
    RoutingRecord,
    Signing,
    exports,
    join_shares,
    load_merges,
    routes_of,
    share_pieces,
    write_record,
)
from quorate.node.storage import Base
from quorate.node.store import KeyValueStore, log_time
from quorate.postgresql.programs import Programs
from quorate.protocols.ordering import Design
from quorate.protocols.transactions import EXPIRING, split_expiry

Report = Callable[[str], None]


async def restore(
    timeline: Timeline,
    point: Point,
    configs: Sequence[Config],
    report: Report,
    only: Container[str] | None = None,
    *,
    amend: Amendment | None = None,
    programs: str = "",
    skipped_count: int = 0,
    keeps_subscriptions: bool = False,
    allowance: Allowance | None = None,
    is_test: bool = False,
    successor: Successor | None = None,
    purpose: Purpose | None = None,
) -> None:
    """Fill the empty data directories of all nodes of a new cluster; see `found_cluster` for errors.

    With `only`, other keyspaces stay empty, and the nodes are not tested. For `amend`, see `Contents`.
    A point with a moment also restores PostgreSQL, whose `programs` may be in another folder than those of the nodes.
    Its sequences move `skipped_count` values ahead, and its subscriptions are disabled unless `keeps_subscriptions`.
    A test checks the contents of that PostgreSQL, and gives it to a node that has no [postgresql].
    Without `successor`, no old node takes the new cluster for its replacement. Without `purpose`, it is neither a copy
    nor a replacement, as an embedded store or a temporary node is.
    """
    backup, layout, floor = point.backup, point.backup.cluster.layout, time.time_ns() // 1_000
    _check_layout(layout, configs)
    postgresql = _postgresql_of(timeline, point, configs, report, programs, allowance or Allowance(), is_test=is_test)
    report(f"restoring {backup}")
    holds_jobs = purpose is not None and purpose.holds_jobs
    if postgresql is not None and purpose is not None:
        _fit_to_purpose(postgresql, purpose, point, floor)

    async def load(image: Image, base: Base) -> KeyValueStore:
        state = await timeline.load_group(point, image, base)
        if postgresql is not None:
            postgresql.keep_settings(state, holds_jobs=holds_jobs)
        elif only is None and not backup.cluster.postgresql_id and has_served(state):
            _handle_missing_postgresql(report, is_test=is_test)
        date = timeline.date_of(point, image)
        report(f"{image.part}: {state.key_count:,} keys as of index {state.applied_index}, {date}")
        return state

    wanted = {f"keyspace.{name}": name for name in layout.keyspaces if only is None or name in only}
    ranges = {wanted[one.part]: one for one in backup.logged if one.part in wanted}
    leaderless = [name for name in wanted.values() if layout.keyspaces[name].is_leaderless]
    with naming_cold_objects(timeline, point):
        joined = {name: _joined(timeline, point, configs[0], name) for name in leaderless}
    contents = Contents(
        [partial(load, image) for image in backup.images if is_group(image.part)],
        joined,
        {name: _pairs_of(timeline, point, image, floor) for name, image in ranges.items()},
        timeline.repository.progress,
        amend,
        partial(postgresql.beside, skipped_count=skipped_count, keeps_subscriptions=keeps_subscriptions)
        if postgresql
        else None,
        successor.take_over if successor else None,
        partial(_origin_of, purpose, point, postgresql, successor) if purpose and purpose.is_copy else None,
        holds_jobs,
    )
    with naming_cold_objects(timeline, point):
        counts = await found_cluster(
            contents, configs, partial(_record_routes, layout), floor=floor, is_tested=only is None
        )
    _report_keyspaces(timeline, point, contents, counts, report)
    if only is None:
        report(
            f"the nodes started and their digests match; locks are released, and new fencing tokens are above {floor}"
        )


def _handle_missing_postgresql(report: Report, *, is_test: bool) -> None:
    text = "PostgreSQL is not restored. The cluster ran one at that time, but no backup had it yet"
    if is_test:
        raise UsageError(text)
    report(f"warning: {text}")


def _fit_to_purpose(postgresql: PostgresqlFounding, purpose: Purpose, point: Point, now_us: int) -> None:
    postgresql.is_shared = purpose.shares_postgresql
    if not purpose.is_copy:
        postgresql.used_values = read_used_values(
            postgresql.archive, purpose.origin(point), now_us, postgresql.report, purpose.replacements
        )


def _pairs_of(timeline: Timeline, point: Point, image: Image, now_us: int) -> Iterator[Pair]:
    pairs = timeline.range_pairs(point, image)
    if image.time_us <= now_us + 1_000 * log_time.STEP_MS_MIN:
        return pairs
    # A wrong clock had moved the time of the ranges ahead.
    return _expiring_earlier(pairs, (image.time_us - min(point.backup.cluster.time_us, now_us)) // 1_000)


def _origin_of(
    purpose: Purpose, point: Point, postgresql: PostgresqlFounding | None, successor: Successor | None
) -> bytes:
    has_stopped_cron = postgresql is not None and postgresql.has_stopped_cron
    return msgspec.json.encode(purpose.origin(point, has_stopped_cron=has_stopped_cron, has_succession=bool(successor)))


def _report_keyspaces(
    timeline: Timeline, point: Point, contents: Contents, counts: dict[str, int], report: Report
) -> None:
    for image in point.backup.logged:
        if (count := counts.get(image.part.removeprefix("keyspace."))) is not None:
            report(f"{image.part}: {count:,} keys as of {timeline.date_of(point, image)}")
    for name, joined in contents.leaderless.items():
        count = len(joined.cells) - joined.tombstone_count
        report(f"keyspace.{name}: {count:,} keys as of backup {point.backup.number}, because it has no ordered log")
    if timeline.repository.keys and timeline.repository.plain_count:
        report("warning: some of this data was not encrypted, so the key does not prove that it is unaltered")


def _postgresql_of(
    timeline: Timeline,
    point: Point,
    configs: Sequence[Config],
    report: Report,
    programs: str,
    allowance: Allowance,
    *,
    is_test: bool,
) -> PostgresqlFounding | None:
    if (moment := point.moment) is None:
        return None
    hosts = [config for config in configs if (config.postgresql.listen or is_test) and not is_witness(config)]
    if not hosts:
        raise ConfigError(
            "the backup has a PostgreSQL, but no node has the table [postgresql]. Add it with "
            "`quorate init DIRECTORY --run-postgresql`, or give --without-postgresql"
        )
    return PostgresqlFounding(
        programs=find_programs(programs or hosts[0].postgresql.programs, moment),
        archive=timeline.archive,
        backup=point.backup,
        moment=moment,
        is_exact=bool(moment.name) and point.cut is None,
        nodes=[config.node for config in hosts],
        is_test=is_test,
        allowance=allowance,
        report=report,
    )


@asynccontextmanager
async def serving(
    timeline: Timeline, point: Point, place: int | str, prefix: bytes, report: Report
) -> AsyncIterator[str]:
    """Run a temporary node that has the keys with a prefix in a numbered database or a keyspace; yield its URL."""
    cluster, password = point.backup.cluster, secrets.token_hex(16)
    only = [
        name
        for name, one in cluster.layout.keyspaces.items()
        if name == place
        or (
            one.is_selectable and (one.database or 0) == place and prefix.startswith(one.prefix.encode()[: len(prefix)])
        )
    ]
    with TemporaryDirectory(prefix="quorate-restore-") as scratch:
        config = embedded_config(cluster, Path(scratch))
        await restore(timeline, point, [config], report, only)
        config = replace(config, password=password, listen=Listen("", "127.0.0.1:0", ""), peers={1: "127.0.0.1:0"})
        async with Member(await serve_real(config)) as member:
            await member.wait_until_ready(120)
            yield f"quorate://default:{password}@{member.server.redis_address}"


def _check_layout(layout: exports.Layout, configs: Sequence[Config]) -> None:
    check_configs(configs)
    if any(config.group_count != layout.group_count or config.join or config.audit for config in configs):
        raise ConfigError(f"all nodes need group_count = {layout.group_count}, and neither join nor audit")
    for name, saved in layout.keyspaces.items():
        if name not in configs[0].keyspaces or configs[0].keyspaces[name].kind != saved.kind:
            raise ConfigError(f"the backup has another keyspace; declare it so:\n{_declaration(name, saved)}")
        claim = routes_of(layout.keyspaces)[name].claim
        if (
            claim not in (None, routes_of(configs[0].keyspaces)[name].claim)
            and name not in configs[0].allow_hidden_keys
        ):
            raise ConfigError(
                f"keyspaces.{name}: its keys were saved under {claim}, and would not be found there; "
                f'set allow_hidden_keys = ["{name}"], or declare it so:\n{_declaration(name, saved)}'
            )


def _record_routes(layout: exports.Layout, config: Config) -> None:
    """Record the routes that a node shares with the backup, so that its start checks the others against the keys."""
    saved, declared = routes_of(layout.keyspaces), routes_of(config.keyspaces)
    names = [name for name in saved if not (layout.keyspaces[name].move_in or config.keyspaces[name].move_in)]
    served = {name: declared[name] for name in names if declared[name].claim == saved[name].claim}
    groups = sorted(declared[name].group(name) for name in saved if declared[name].has_part)
    with closing(RealDisk(Path(config.data))) as disk:
        write_record(disk, RoutingRecord(served, groups, hiding=sorted(served)))


def _joined(timeline: Timeline, point: Point, config: Config, name: str) -> Joined:
    shares = (
        piece
        for image in point.backup.images
        if image.part == f"keyspace.{name}"
        for piece in share_pieces(NodeId(image.node), image.meta, timeline.repository.pairs(image))
    )
    return join_shares(name, config.keyspaces[name], shares, load_merges(config.merges), DiskMap())


def _expiring_earlier(pairs: Iterable[Pair], span_ms: int) -> Iterator[Pair]:
    for key, stored in pairs:
        expires_ms, value = split_expiry(stored)
        yield key, EXPIRING + max(1, expires_ms - span_ms).to_bytes(8) + value if expires_ms else stored


def embedded_config(cluster: exports.Description, directory: Path) -> Config:
    """Return the configuration of a single node that can hold all data of a cluster, named like an embedded store."""
    keyspaces = {
        name: replace(one, replication=Replication(one.replication.by))
        for name, one in cluster.layout.keyspaces.items()
    }
    alone = replace(cluster.layout, replication={}, keyspaces=keyspaces, nodes={})
    return Config(1, str(directory), {1: ""}, "embedded", **asdict(alone))


@contextmanager
def local_configs(
    cluster: exports.Description, directory: Path, first_port: int, *, postgresql: Programs | None = None
) -> Iterator[list[Config]]:
    """Write the files of a cluster on this machine, like a saved one. Remove them after an error."""
    _require_empty_or_unfinished(directory)
    ids = {old: NodeId(new) for new, old in enumerate(sorted(cluster.members), 1)}
    layout = replace(cluster.layout, nodes={ids[old]: site for old, site in cluster.layout.nodes.items() if old in ids})
    signs = Design(str(layout.replication.get("by", "raft"))).machine.SIGNS
    keys = Signing.dealt(list(ids.values()), secrets.token_bytes()) if signs else {}
    paths = write_local_configs(len(ids), directory, first_port)
    write_secret(directory / "password", password := secrets.token_hex(16))
    for node, path in zip(ids.values(), paths, strict=True):
        tables = {key: value for key, value in asdict(layout).items() if value and isinstance(value, dict)}
        lines = [f"group_count = {layout.group_count}", f'password = "{password}"']
        lines += [path.read_text(encoding="utf-8").replace("drills = true\n", "")]
        lines.append(_to_toml(tables))
        write_secret(path, "\n".join([*lines, keys[node].to_toml() if signs else ""]))
    try:
        if postgresql is not None:
            add_restored_postgresql(paths, postgresql)
        yield [load_config(path) for path in paths]
    except BaseException:
        for path in (*paths, *directory.glob("*password")):
            path.unlink()
        raise


def _require_empty_or_unfinished(directory: Path) -> None:
    """If the directory has nothing but an unfinished restore, remove the files that `local_configs` has written."""
    written = [*directory.glob("node-[1-9].toml"), *directory.glob("*password")]
    nodes = {path for path in directory.glob("node-[1-9]") if is_unfinished(path)}
    if not nodes or {*directory.iterdir()} - {*written, *nodes, directory / "lost+found"}:
        require_empty(directory)
    if in_use := [path for path in nodes if is_directory_in_use(path)]:
        raise UsageError(f"another restore is writing to {in_use[0]}; nothing was written")
    for path in written:
        path.unlink()


def _declaration(name: str, keyspace: Keyspace) -> str:
    return _to_toml({"keyspaces": {name: keyspace}})


def _to_toml(tables: dict[str, Any]) -> str:
    return msgspec.toml.encode(_without_defaults(tables)).decode()


def _without_defaults(value: object) -> object:
    if isinstance(value, msgspec.Struct):
        defaults = {field.name: field.default for field in msgspec.structs.fields(value)}
        value = {key: one for key, one in asdict(value).items() if one not in (defaults[key], {})}
    return {key: _without_defaults(one) for key, one in value.items()} if isinstance(value, dict) else value
