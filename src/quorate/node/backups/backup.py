"""The functions of `quorate cluster snapshot`. The work is done in `backups`."""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from rich.console import Console

from quorate.base.runtime.encryption import KeyRing
from quorate.kernel.errors import UsageError
from quorate.node.backups.founding import Contents, check_configs, found_cluster, is_witness
from quorate.node.backups.node_files import WITHOUT_POSTGRESQL, WITHOUT_STORE, save_node
from quorate.node.backups.progress import Progress
from quorate.node.backups.repository import Pair
from quorate.node.backups.scratch import DiskMap
from quorate.node.backups.stopped import SavedNodes, open_saved
from quorate.node.process.config_file import load_config
from quorate.node.process.migration import FirstSettings, in_raft_group, range_keyspaces, write_settings
from quorate.node.server import Config, join_shares, load_merges


def save_snapshot(directory: Path, file: Path, console: Console, *, key: str | Path | None = None) -> None:
    """Save all data of a stopped or killed node to a file, which a key file encrypts; see `save_node`."""
    lines = save_node(directory, file, KeyRing(key))
    if (directory / "postgresql" / "data").exists():
        lines.append(f"warning: {WITHOUT_POSTGRESQL}")
    for line in lines:
        console.print(f"{file}: {line}", soft_wrap=True, markup=False)


def restore_snapshot(
    files: Sequence[Path],
    configs: Sequence[Path],
    console: Console,
    *,
    is_partial: bool = False,
    key: str | Path | None = None,
) -> None:
    """Create the data directories of a new cluster from the files of nodes of an old one.

    Raises:
        Corrupt: A file is damaged; nothing was written.
        UsageError: A directory is not empty, or the files are not from different nodes of one cluster.
        ConfigError: The configurations do not describe one cluster.
        Refused: A keyspace cannot be restored as declared, or some of its keys are in no file.
    """
    with open_saved(files, key, is_partial=is_partial) as saved:
        _restore(saved, configs, console)


def _restore(saved: SavedNodes, configs: Sequence[Path], console: Console) -> None:
    is_old = any(one.groups[0].is_of_first_release for one in saved.files)
    loaded = [load_config(path, is_of_first_release=True) if is_old else load_config(path) for path in configs]
    kept = range_keyspaces(loaded[0]) if is_old else ()
    loaded = [in_raft_group(config, kept) for config in loaded]
    check_configs(loaded)
    if any(config.group_count != len(saved.groups) for config in loaded):
        raise UsageError(f"the files hold {len(saved.groups)} groups, so group_count must be {len(saved.groups)}")
    contents, index = _contents(saved, loaded[0]), saved.groups[0].position[1]
    contents = contents._replace(progress=Progress(Console(stderr=True).print))
    if saved.headers and not index:
        saved.warnings.append(f"the files hold {WITHOUT_STORE}")

    if saved.groups[0].runs_postgresql:
        saved.warnings.append(WITHOUT_POSTGRESQL)

    def prepare(config: Config) -> None:
        if kept:
            write_settings(Path(config.data), FirstSettings(range_keyspaces=kept))

    counts = asyncio.run(found_cluster(contents, loaded, prepare, floor=0, is_tested=False))
    lines = [f"warning: {warning}" for warning in saved.warnings]
    lines += [f"keyspace {name}: {count:,} keys" for name, count in counts.items()]
    lines += [
        f"keyspace {name}: {len(one.cells) - one.tombstone_count:,} keys, {one.tombstone_count:,} tombstones, "
        f"merged from {one.share_count} nodes: at least {one.copy_count} of {one.replica_count} copies of each"
        for name, one in contents.leaderless.items()
    ]
    for config in loaded:
        content = "a witness without data" if is_witness(config) else f"state as of index {index + 1}"
        lines.append(f"{config.data}: node {config.node} of {config.cluster!r}, {content}")
    for line in lines:
        console.print(line, soft_wrap=True, markup=False)


def _contents(saved: SavedNodes, config: Config) -> Contents:
    merges, leaderless, ranges = load_merges(config.merges), {}, dict[str, Iterator[Pair]]()
    for name in saved.shares:
        leaderless[name] = join_shares(name, config.keyspaces.get(name), saved.share_pieces(name), merges, DiskMap())
        saved.check_shares(name)
    declared = [name for name, one in config.keyspaces.items() if one.kind == "ranges"]
    for name in sorted({*declared, *saved.groups[0].range_keyspaces}):
        pairs = saved.range_pairs(name)
        if (first := next(pairs(), None)) and name in declared:
            ranges[name] = pairs()
        elif first:
            saved.report_missing(f"keyspace {name} has keys such as {first[0]!r}, but is not declared in ranges")
    groups = [partial(group.load, number, len(saved.groups)) for number, group in enumerate(saved.groups, 1)]
    return Contents(groups, leaderless, ranges)
