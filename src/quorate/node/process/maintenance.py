"""Examines the data directory of a stopped node: its owner, its contents, and whether they are damaged."""

import contextlib
import signal
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from multiprocessing import active_children, get_context
from pathlib import Path

from rich.console import Console

from quorate.base.runtime import lock_directory, lock_entrance, read_identity, real_env, worker
from quorate.kernel import FORMAT, GroupId, NodeId
from quorate.kernel.errors import Corrupt, ForeignData, QuorateError, StorageError, UsageError
from quorate.node.process.migration import converted_meta, is_unconverted, read_settings
from quorate.node.server import (
    check_cells,
    decoded,
    is_in_ranges,
    is_leaderless,
    mark_of,
    meta_at_rest,
    open_state,
    records_at_rest,
    replayable,
    written_by,
)
from quorate.node.storage import (
    FIRST_STATE_FORMAT,
    REMEDY,
    Base,
    LMDBBase,
    MemoryBase,
    first_state,
    inspect_lmdb,
    require_states,
    state_format,
    state_paths,
)
from quorate.node.store import page_audit
from quorate.protocols.leaderless import canonical
from quorate.protocols.ordering import SnapshotMarker
from quorate.protocols.raft import RECORDS, Append, HardState

# How a process ends by its own fault. The kernel and operators end it with other signals.
_CRASH_SIGNALS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)


def groups_of(directory: Path) -> list[tuple[GroupId, Path]]:
    """Return the Raft groups stored in a directory and their paths. Raise UsageError if it has no groups."""
    found = sorted((GroupId(int(path.name.removeprefix("group-"))), path) for path in state_paths(directory, "group"))
    if not found:
        raise UsageError(f"{directory} contains no state: is it a node's data directory?")
    return found


@contextlib.contextmanager
def owned(directory: Path) -> Iterator[dict[str, object]]:
    """Lock a stopped node's directory. Raise an error if it is not one, or if its node is running."""
    identity = read_identity(directory) if directory.is_dir() else None
    if identity is None:
        inside = min(directory.glob("*/identity.json"), default=None)
        advice = f"; try {inside.parent}" if inside else ""
        raise UsageError(f"{directory} is not a node's data directory{advice}")
    if (entrance := lock_entrance(directory, is_visitor=True)) is None:
        raise UsageError(f"{directory} is in use by another process; try again when that has ended")
    with contextlib.closing(entrance):
        try:
            lock = lock_directory(directory, node=NodeId(int(str(identity["node"]))), cluster=str(identity["cluster"]))
        except ForeignData as cause:
            if isinstance(cause.__cause__, BlockingIOError):
                raise UsageError(f"{cause}. To save a running cluster, use `quorate backup create`") from cause
            raise
        with contextlib.closing(lock):
            yield identity


def examine(directory: Path, console: Console) -> bool:
    """Print the contents of a data directory without changing it; return whether it is undamaged."""
    from quorate.node.storage import inspect as inspect_log

    with owned(directory) as identity:
        console.print(f"node {identity['node']} of cluster {identity['cluster']!r}, format {identity['format']}")
        is_sound = True
        logged: dict[GroupId, list[tuple[int, bytes]]] = {}
        try:
            report = inspect_log(real_env(NodeId(0), directory).disk)
            log_bytes = sum(segment.end_offset for segment in report.segments)
            console.print(f"log: {len(report.segments)} files, {report.record_count} records, {log_bytes:,} bytes")
            if report.cut is not None:
                cut = report.cut
                console.print(
                    f"log: {cut.name} ends in {cut.byte_count} bytes that were never acknowledged, from offset "
                    f"{cut.offset} ({cut.reason}); the next start removes them"
                )
            logged = report.groups
            for group, records in sorted(logged.items()):
                if is_leaderless(group):
                    kinds = Counter(type(record).__name__ for _ordinal, record in decoded(group, records))
                    console.print(f"keyspace {group}: in the log {kinds['Stored']:,} cells, {kinds['Hinted']:,} hints")
                elif is_in_ranges(group):
                    console.print(f"ranges {group}: in the log {len(records):,} records")
                elif (label := written_by(records)) != "raft":
                    console.print(f"group {group}: {len(records):,} records of {label}", markup=False)
                else:
                    _print_records(console, group, [RECORDS.decode(record) for _ordinal, record in records])
        except StorageError as cause:
            is_sound = False
            console.print(f"log: {cause}", style="red", markup=False, soft_wrap=True)
        try:
            require_states(directory)
        except Corrupt as cause:
            is_sound = False
            console.print(str(cause), style="red", markup=False, soft_wrap=True)
        for group, path in groups_of(directory):
            try:
                _require_sound(path)
                with contextlib.closing(_open_base(path, has_pairs=False)) as base:
                    state = open_state(base)
                    problems = page_audit.audit_pages(state)
                counts = state.key_count
                console.print(f"group {group}: checkpoint at index {state.applied_index}, {counts:,} keys")
                for problem in problems:
                    is_sound = False
                    console.print(f"group {group}: {problem}", style="red", markup=False, soft_wrap=True)
                records = logged.get(group, [])
                replayable(group, records, written_by(records), mark_of(state), state.applied_index)
            except QuorateError as cause:
                is_sound = False
                console.print(f"group {group}: {cause}", style="red", markup=False, soft_wrap=True)
        for path in state_paths(directory, "keyspace"):
            records = logged.get(GroupId(int(path.name.removeprefix("keyspace-"))), [])
            is_sound = _examine_keyspace(path, records, console) and is_sound
        for path in sorted([*state_paths(directory, "ranges"), *state_paths(directory, "audit")]):
            try:
                _require_sound(path)
                console.print(f"{path.name}: all checksums match; only a start checks that the log continues it")
                if path.name.startswith("ranges-"):
                    console.print(f"{path.name}: pages span nodes, so `doctor --keyspace` checks them in the cluster")
            except QuorateError as cause:
                is_sound = False
                console.print(f"{path.name}: {cause}", style="red", markup=False, soft_wrap=True)
        if is_sound:
            console.print(_describe_format(directory, int(str(identity["format"]))), soft_wrap=True)
    console.print("sound" if is_sound else "not sound", style="green" if is_sound else "red")
    return is_sound


def _describe_format(directory: Path, number: int) -> str:
    if is_unconverted(directory):
        return "format 1 of the first release (cf03c0e), with state files of format 1; the next start converts them"
    origin = ", converted from the first release (cf03c0e)" if read_settings(directory).value_bytes_max else ""
    state = "the newest" if number == FORMAT else f"this version runs it as it is, and can raise it to {FORMAT}"
    return f"format {number}{origin}: {state}"


def _open_base(path: Path, *, has_pairs: bool) -> Base:
    """Open a state file without converting it. One of the first release is read into memory."""
    if state_format(path) != FIRST_STATE_FORMAT:
        return LMDBBase(path, worker("doctor"))
    with first_state(path) as (meta, pairs):
        return MemoryBase(converted_meta(path, meta), pairs if has_pairs else ())


def _require_sound(path: Path) -> None:
    """Check every value of a stored state. Raise Corrupt if one is damaged.

    This runs in a separate process, because LMDB aborts a process that reads certain damaged pages.
    """
    others = set(active_children())
    try:
        with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
            inspection = pool.submit(inspect_lmdb, path)
            workers = set(active_children()) - others
            problem = inspection.result()
    except BrokenProcessPool as cause:
        if not any(-(one.exitcode or 0) in _CRASH_SIGNALS for one in workers):
            raise ChildProcessError(f"the process that examined {path} was ended; it may lack memory") from cause
        problem = f"{path / 'data.mdb'}: the file is so damaged that LMDB crashes. {REMEDY}"
    if problem is not None:
        raise Corrupt(problem)


def _examine_keyspace(path: Path, logged: Iterable[tuple[int, bytes]], console: Console) -> bool:
    """Print the contents of a leaderless keyspace; return whether they are undamaged, including the log."""
    number = path.name.removeprefix("keyspace-")
    try:
        lines, problem = _describe_keyspace(path, GroupId(int(number)), logged)
    except QuorateError as cause:
        lines, problem = "", str(cause)
    if lines:
        console.print(f"keyspace {number} {lines}", soft_wrap=True)
    if problem:
        console.print(f"keyspace {number}: {problem}", style="red", markup=False, soft_wrap=True)
    return not problem


def _describe_keyspace(path: Path, group: GroupId, logged: Iterable[tuple[int, bytes]]) -> tuple[str, str]:
    """Return a description of a leaderless keyspace, and of its damage (empty if undamaged)."""
    _require_sound(path)
    base = _open_base(path, has_pairs=True)
    try:
        at_rest, meta = list(records_at_rest(base)), meta_at_rest(base)
    finally:
        base.close()
    in_log = [record for _ordinal, record in decoded(group, logged)]
    kinds = Counter(type(record).__name__ for record in at_rest)
    line = f"({meta.name or 'no checkpoint yet'}): checkpoint of {kinds['Stored']:,} cells, {kinds['Hinted']:,} hints"
    if not meta.rule:
        return line, ""
    check = check_cells(meta.rule, canonical([*at_rest, *in_log]))
    line += f"; conflicts: {meta.rule}; with the log {check.living_count:,} keys, {check.tombstone_count:,} tombstones"
    if not check.damaged:
        return line, ""
    return line, f"{len(check.damaged):,} cells are damaged; the first one has the key {check.damaged[0]!r}"


def _print_records(console: Console, group: GroupId, records: list[HardState | Append | SnapshotMarker]) -> None:
    promise = next((record for record in reversed(records) if isinstance(record, HardState)), None)
    marker = next((record for record in reversed(records) if isinstance(record, SnapshotMarker)), None)
    appended = [record for record in records if isinstance(record, Append)]
    last_index = appended[-1].entries[-1].index if appended else 0
    console.print(
        f"group {group}: term {promise.term if promise else 0}, voted for {promise.voted_for if promise else None}, "
        f"log up to index {last_index}, checkpoint marker at {marker.index if marker else 0}, "
        f"voters {list(marker.configuration.voters) if marker else '?'}"
    )
