"""Combines the files of stopped nodes, and adds the result to a repository."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from quorate.base.common.keys import is_page_row
from quorate.base.runtime.encryption import KeyRing, decrypted
from quorate.kernel import NodeId
from quorate.kernel.errors import Refused, UsageError
from quorate.node.backups.images import add_backup, readable, store_pairs
from quorate.node.backups.node_files import Header, SavedGroup, SnapshotFile, read_snapshot, save_node
from quorate.node.backups.postgresql.stopped import (
    StoppedCopy,
    find_copies,
    save_copy,
    trusted,
    warning_of,
    warning_of_untrusted,
)
from quorate.node.backups.repository import Backup, Image, Pair, Repository, overlay
from quorate.node.process.config_file import load_config
from quorate.node.server import (
    Config,
    Keyspace,
    Placement,
    Replication,
    Share,
    choose_ranges,
    copies_of_all,
    exports,
    group_of,
    parse_label,
    share_pieces,
    unresolved_writes,
)
from quorate.postgresql.record import is_majority
from quorate.protocols.multi_leader import own_topology
from quorate.protocols.ordering import Configuration
from quorate.protocols.transactions import RESERVED


class SavedNodes:
    """The newest data in the files of some nodes. With `is_partial`, keys that are in no file are left out.

    Raises:
        Corrupt: A file is damaged.
        UsageError: The files are not from different nodes of one cluster.
    """

    def __init__(self, paths: Sequence[Path], *, is_partial: bool = False) -> None:
        self.files = [read_snapshot(path) for path in paths]
        self.headers = [one.header for one in self.files if one.header is not None]
        _check_files(self.files, self.headers)
        self.groups: list[SavedGroup] = [
            max(copies, key=lambda one: one.position)
            for copies in zip(*(one.groups for one in self.files), strict=True)
        ]
        self.shares: dict[str, list[Share]] = {}
        for share, _section in sorted(
            (pair for one in self.files for pair in one.shares), key=lambda pair: pair[0].name
        ):
            self.shares.setdefault(share.name, []).append(share)
        self.warnings: list[str] = []
        self._is_partial = is_partial

    def share_pieces(self, name: str) -> Iterator[Share]:
        """Read the cells of a leaderless keyspace, which are not in `shares`."""
        for share, section in (pair for one in self.files for pair in one.shares if pair[0].name == name):
            yield from share_pieces(share.node, section.meta, section.pairs())

    def report_missing(self, sentence: str) -> None:
        """Raise Refused for keys that would be lost, or add a warning if that is allowed."""
        if not self._is_partial:
            raise Refused(f"{sentence} (--partial takes the other keys)")
        self.warnings.append(sentence)

    def check_shares(self, name: str) -> None:
        """Report if some keys of a leaderless keyspace have no copy."""
        shares = self.shares[name]
        if not copies_of_all(shares):
            nodes = sorted({int(node) for share in shares if (at := share.topology()) for node in at.nodes()})
            self.report_missing(
                f"keyspace {name}: some keys are in none of the files; its nodes are {nodes}, the files are from "
                f"{sorted(int(share.node) for share in shares)}"
            )

    def range_pairs(self, name: str) -> Callable[[], Iterator[Pair]]:
        """Check that a keyspace in ranges is complete; return a function that yields its pairs in order."""
        copies = [pair for one in self.files for pair in one.ranges if pair[0].group == group_of(name, "ranges")]
        chosen = choose_ranges([saved for saved, _section in copies])
        if not any(header.range_count is not None for header in self.headers):
            self.warnings.append(f"keyspace {name}: an older version has saved the files, without ranges; it is empty")
        elif chosen.gaps and (copies or name in self.groups[0].range_keyspaces):
            self.report_missing(
                f"keyspace {name}: some ranges are in none of the files, such as the one that starts at "
                f"{chosen.gaps[0]!r}; add more nodes"
            )
        if chosen.doubtful_count:
            self.warnings.append(
                f"keyspace {name}: {chosen.doubtful_count:,} ranges have no majority of their copies in the files. "
                "The last commits may be missing, also in part; add more nodes"
            )
        sections = {id(saved): section for saved, section in copies}
        writes = unresolved_writes(chosen.ranges, {one for group in self.groups for one in group.decided})

        def pairs() -> Iterator[Pair]:
            stored = chain.from_iterable(sections[id(saved)].pairs() for saved in chosen.ranges)
            for key, value in overlay(stored, sorted(writes.items())):
                if key < RESERVED or is_page_row(key):  # the new cluster builds its own indexes
                    yield key, value

        return pairs


@contextmanager
def open_saved(
    paths: Sequence[Path], keys: KeyRing | str | Path | None, *, is_partial: bool = False
) -> Iterator[SavedNodes]:
    """Read files that may be encrypted."""
    with ExitStack() as stack:
        yield SavedNodes([stack.enter_context(decrypted(path, keys)) for path in paths], is_partial=is_partial)


def _warnings_of_minority(configuration: Configuration, headers: Sequence[Header]) -> Iterator[str]:
    nodes = sorted(int(header.node) for header in headers)
    for voters in filter(None, (configuration.voters, configuration.outgoing)):
        if nodes and not is_majority(nodes, voters):
            yield (
                f"the nodes {nodes} are not a majority of {[*map(int, voters)]}, so the last writes may be missing; "
                "add the other nodes if you have them"
            )


def _check_files(files: Sequence[SnapshotFile], headers: Sequence[Header]) -> None:
    if not files:
        raise UsageError("give at least one directory or file")
    if len(files) > 1 and len(headers) < len(files):
        raise UsageError("a snapshot of an older version, without leaderless keyspaces, must be restored alone")
    if len({(header.cluster, header.group_count) for header in headers}) > 1:
        raise UsageError(f"the files are from different clusters: {sorted({header.cluster for header in headers})}")
    nodes = [header.node for header in headers]
    if len(dict.fromkeys(nodes)) < len(nodes):
        raise UsageError(f"two files are from the same node; the files are from nodes {sorted(nodes)}")


def back_up_stopped(
    sources: Sequence[Path],
    repository: Repository,
    report: Callable[[str], None],
    *,
    is_full: bool = False,
    is_partial: bool = False,
) -> Backup:
    """Add a backup of stopped nodes or of a closed embedded store, without changing them. It runs its own event loop.

    Args:
        sources: For each node its data directory, its TOML file, or a file of `save_node`.
        repository: Receives the backup.
        report: Receives lines about the progress.
        is_full: Share no data with earlier backups.
        is_partial: Leave out the keys that no source has, instead of raising Refused.
    """
    configs = {path: load_config(path) for path in sources if path.suffix == ".toml" and path.is_file()}
    with TemporaryDirectory(prefix="quorate-backup-") as scratch, ExitStack() as stack:
        files, paths = [], [Path(configs[one].data) if one in configs else one for one in sources]
        for place, path in enumerate(paths):
            files.append(Path(scratch, str(place)) if path.is_dir() else path)
            for line in save_node(path, files[-1]) if path.is_dir() else ():
                report(f"{path}: {line}")
        stopped = stack.enter_context(open_saved(files, repository.keys, is_partial=is_partial))
        cluster = _describe(stopped, next(iter(configs.values()), None))
        stopped.warnings.extend(_warnings_of_minority(stopped.groups[0].configuration, stopped.headers))
        if copy := _postgresql_of(stopped, [path for path in paths if path.is_dir()], sorted(cluster.members)):
            cluster = replace(cluster, postgresql_id=copy.system.id)
        parts = list(_parts(stopped, cluster))
        repository.claim(cluster)
        number = repository.highest("backups") + 1

        async def save(parents: list[Image]) -> Backup:
            for image, pairs in parts:
                await store_pairs(repository, number, parents, image, _each(pairs()))
            saved = Backup(number, cluster, [image for image, _ in parts], stopped.warnings)
            if copy is not None:
                saved.postgresql = save_copy(repository, saved, parent, copy)
            return saved

        parent = None if is_full else readable(repository, number - 1, report)
        backup = asyncio.run(add_backup(repository, parent, save, report))
    report(str(backup))
    return backup


def _postgresql_of(stopped: SavedNodes, directories: list[Path], voters: list[int]) -> StoppedCopy | None:
    """Return the copy with the newest rows, and report what it may lack."""
    if not (copies := find_copies(directories, stopped.groups[0].postgresql_record)):
        if stopped.groups[0].runs_postgresql:
            stopped.report_missing(
                "no source has a whole copy of PostgreSQL; give the directory of a node, because a packed file lacks it"
            )
        return None
    best = max(trusted(copies))
    stopped.warnings.extend(warning_of_untrusted(copy, best) for copy in copies if not copy.has_vote)
    if warning := warning_of(trusted(copies), voters):
        stopped.warnings.append(warning)
    return best


def _describe(stopped: SavedNodes, config: Config | None) -> exports.Description:
    header = min(stopped.headers, key=lambda one: one.node, default=Header("", NodeId(1), 0, []))
    if config is not None:
        layout = exports.Layout(*(getattr(config, key) for key in exports.Layout.__struct_fields__))
    else:
        design, keyspaces = parse_label(header.design)[0], _keyspaces(stopped, header)
        replication: dict[str, int | str] = {} if str(design) == "raft" else {"by": design.name, **design.options}
        layout = exports.Layout(len(stopped.groups), replication, keyspaces, {}, {})
        if keyspaces:
            stopped.warnings.append(
                f"of the keyspaces {sorted(keyspaces)}, a directory records only kind, prefix and conflict rule; "
                "declare indexes and other settings again after a restore"
            )
    # An earlier version has not always saved the voters.
    nodes = stopped.groups[0].configuration.voters or (config.founders if config else ())
    members = {int(node): "" for node in nodes or [one.node for one in (*stopped.headers, header)]}
    # Not the history of online backups: the logs of stopped nodes have entries that the cluster may still discard.
    history = f"{header.directory:016x}-stopped"
    return exports.Description(header.cluster, history, time.time_ns() // 1_000, layout, members)


def _keyspaces(stopped: SavedNodes, header: Header) -> dict[str, Keyspace]:
    """Return declarations under which the stored keys are found. Older versions have recorded no routes."""
    kinds = dict.fromkeys(stopped.groups[0].range_keyspaces, "ranges")
    for name, (share, *_) in stopped.shares.items():
        kinds[name] = "multi-leader" if share.topology() == own_topology(share.node) else "leaderless"
    keyspaces = {}
    for name, kind in (kinds | {name: route.kind for name, route in header.routes.items()}).items():
        route, is_in_ranges = header.routes.get(name), kind == "ranges"
        database, prefix = (route and route.claim) or (None, "")
        rule = stopped.shares[name][0].rule if name in stopped.shares else route.rule if route else ""
        keyspaces[name] = Keyspace(
            Placement("range" if is_in_ranges else ""),
            Replication("raft" if is_in_ranges else kind),
            conflicts="" if kind in ("raft", "ranges") else rule,
            database=database,
            prefix=prefix,
        )
    return keyspaces


def _parts(stopped: SavedNodes, cluster: exports.Description) -> Iterator[tuple[Image, Callable[[], Iterator[Pair]]]]:
    """Yield each image without its layers, and a function that yields its pairs."""
    time_us = cluster.time_us
    for number, group in enumerate(stopped.groups, 1):
        if group.section.meta is None:
            raise UsageError(f"the nodes hold no data of group {number}; add a member that has run")
        yield Image(f"group.{number}", 0, group.position[1], 0, time_us, group.section.meta), group.section.pairs
    for name, keyspace in sorted(cluster.layout.keyspaces.items()):
        if keyspace.kind == "ranges":
            yield Image(f"keyspace.{name}", 0, time_us, 0, time_us), stopped.range_pairs(name)
        elif keyspace.is_leaderless and name in stopped.shares:
            stopped.check_shares(name)
            for share, section in (pair for one in stopped.files for pair in one.shares if pair[0].name == name):
                yield Image(f"keyspace.{name}", share.node, 0, 0, time_us, section.meta), section.pairs


async def _each(pairs: Iterable[Pair]) -> AsyncIterator[Pair]:
    for pair in pairs:
        yield pair
