"""Converts a data directory of the first release (commit cf03c0e) when its node starts.

1. Record the settings that gave the data its meaning.
2. Copy each state file to today's format, into `converted/` next to it.
3. Write the new format into the identity file. From now on earlier versions refuse the directory.
4. Move the copies into place.

Before step 3 nothing that the first release reads has changed, so it can still run, and the next attempt starts again
at step 1. After step 3 every start completes step 4. The log stays as it is; see `node/store/first_release`.
"""

import errno
import logging
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.runtime import read_identity, replace_file, sync_directory, worker, write_identity
from quorate.kernel.errors import Corrupt, DiskFull, OperationError, StorageError
from quorate.node.server import Config, Node, Placement
from quorate.node.storage import FIRST_STATE_FORMAT, LMDBBase, first_state, state_format, state_paths
from quorate.node.store import FirstRelease

log = logging.getLogger("quorate.migration")

SETTINGS_FILE: Final = "first-release.json"
_CONVERTED: Final = "converted"
_TRANSACTION_BYTES: Final = 16 << 20


class FirstSettings(msgspec.Struct, frozen=True):
    """The settings with which the first release wrote the data of a cluster."""

    # It decided which logged commands were refused. 0 if the first release did not create the cluster.
    value_bytes_max: int = 0
    # Keyspaces with `placement.by = "range"`, which then meant the one Raft group.
    range_keyspaces: tuple[str, ...] = ()


def read_settings(directory: Path) -> FirstSettings:
    """Return the recorded settings of a directory. Raise Corrupt if their file is invalid."""
    try:
        return msgspec.json.decode((directory / SETTINGS_FILE).read_bytes(), type=FirstSettings)
    except FileNotFoundError, NotADirectoryError:
        return FirstSettings()
    except (msgspec.DecodeError, UnicodeDecodeError) as cause:
        raise Corrupt(f"{directory / SETTINGS_FILE} is not valid: {cause}") from cause


def write_settings(directory: Path, settings: FirstSettings) -> None:
    """Record the settings of a directory durably. Raise StorageError if that fails."""
    replace_file(directory / SETTINGS_FILE, msgspec.json.encode(settings))


def range_keyspaces(config: Config) -> tuple[str, ...]:
    """Return the keyspaces in ranges that the first release would have kept in its Raft group."""
    return tuple(name for name, one in sorted(config.keyspaces.items()) if one.kind == "ranges" and one.is_selectable)


def is_unconverted(directory: Path) -> bool:
    """Return whether the first release was the last version to use a directory."""
    identity = read_identity(directory) if directory.is_dir() else None
    if identity is None or identity["format"] != 1:
        return False
    return state_format(directory / "state" / "group-1") == FIRST_STATE_FORMAT


def is_converting(directory: Path) -> bool:
    """Return whether the conversion of a directory has begun and not ended."""
    return any(directory.glob(f"state/*/{_CONVERTED}"))


def with_first_meaning(config: Config, *, is_certain: bool = False) -> Config:
    """Return the configuration in which keyspaces of the first release stay where their keys are.

    It serves to check a configuration, so a directory that cannot be read here is left to the start of its node.
    With `is_certain`, the data is known to be from the first release, and the directory is not read.
    """
    names, directory = range_keyspaces(config), Path(config.data)
    with suppress(OSError, StorageError):
        if names and not is_certain and not is_unconverted(directory):
            names = read_settings(directory).range_keyspaces
        return in_raft_group(config, names)
    return config


def in_raft_group(config: Config, names: Sequence[str]) -> Config:
    """Return the configuration with some of its `range_keyspaces` in the Raft group."""
    kept = {
        name: replace(keyspace, placement=Placement("slots"))
        for name, keyspace in config.keyspaces.items()
        if name in names and name in range_keyspaces(config)
    }
    return replace(config, keyspaces=config.keyspaces | kept) if kept else config


async def migrate(config: Config) -> Config:
    """Convert the locked directory of a node if necessary; return the configuration with which the node runs.

    Raises:
        DiskFull: the copies do not fit; the directory is unchanged.
        StorageError: a file is damaged, or cannot be read or written.
    """
    directory = Path(config.data)
    if is_unconverted(directory):
        await _convert(directory, config)
    _move_copies(directory)
    adapted = in_raft_group(config, read_settings(directory).range_keyspaces)
    for name in sorted({*range_keyspaces(config)} - {*range_keyspaces(adapted)}):
        log.warning(
            'keyspace %s stays in the Raft group, which is what placement.by = "range" meant when it was created; '
            'declare it with placement.by = "slots"',
            name,
        )
    return adapted


async def finalize_alone(node: Node) -> None:
    """Raise an embedded store to the newest format, after it has replayed its log under the old one."""
    while not node.failed.done():
        applied_index = node.first.state.applied_index
        try:
            await node.formats.finalize()
        except OperationError as cause:
            if node.first.state.applied_index > applied_index:  # a long log takes more than the time of one request
                continue
            log.warning("the store keeps format %d until it is opened again: %s", node.formats.current, cause)
        return


async def _convert(directory: Path, config: Config) -> None:
    paths, size_bytes = _first_states(directory)
    log.info("%s was written by the first release; converting %d bytes of state files", directory, size_bytes)
    settings = FirstSettings(config.limits.value_bytes_max, range_keyspaces(config))
    _remove_copies(paths)
    try:
        write_settings(directory, settings)
        for path in paths:
            await convert_state(path, path / _CONVERTED)
            sync_directory(path / _CONVERTED)
            sync_directory(path)
        write_identity(directory, config.node_id, config.cluster, 1, FirstRelease.NEXT_FORMAT)
    except (DiskFull, StorageError, OSError) as cause:
        if is_unconverted(directory):
            _remove_copies(paths)
        numbers = {getattr(error, "errno", None) for error in (cause, cause.__cause__)}
        if isinstance(cause, DiskFull) or numbers & {errno.ENOSPC, errno.EDQUOT}:
            raise DiskFull(
                f"{directory} was written by the first release, and converting it needs about {size_bytes:,} bytes of "
                "free space. No data was changed; free some space and start again"
            ) from cause
        raise
    log.info("%s is converted; earlier versions can no longer open it", directory)


def _first_states(directory: Path) -> tuple[list[Path], int]:
    """Return the directories of the state files of the first release, and their total size."""
    paths = [path for path in state_paths(directory) if state_format(path) == FIRST_STATE_FORMAT]
    return paths, sum((path / "data.mdb").stat().st_size for path in paths)


def _remove_copies(paths: Iterable[Path]) -> None:
    for path in paths:
        if (path / _CONVERTED).exists():
            shutil.rmtree(path / _CONVERTED)


def _move_copies(directory: Path) -> None:
    for copy in sorted(directory.glob(f"state/*/{_CONVERTED}")):
        for file in sorted(copy.glob("data.*")):
            file.replace(copy.parent / file.name)
        sync_directory(copy.parent)
        shutil.rmtree(copy)


def converted_meta(path: Path, meta: bytes | None) -> bytes | None:
    """Return the metadata of a state file of the first release as this version stores it."""
    return FirstRelease.marked(meta) if meta is not None and path.name.startswith("group-") else meta


async def convert_state(path: Path, target: Path) -> None:
    """Copy a state file of the first release to a new one in today's format."""
    with first_state(path) as (old_meta, pairs), closing(LMDBBase(target, worker("migration"))) as base:
        meta = converted_meta(path, old_meta)
        if meta is not None:
            for batch in _batches(pairs):
                await base.checkpoint(batch, meta)


def _batches(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield at least one batch."""
    batch, size_bytes = [], 0
    for key, value in pairs:
        batch.append((key, value))
        if (size_bytes := size_bytes + len(key) + len(value)) > _TRANSACTION_BYTES:
            yield batch
            batch, size_bytes = [], 0
    yield batch
