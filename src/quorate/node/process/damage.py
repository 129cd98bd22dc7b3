"""Sets the files of a damaged node aside, so that it rejoins with an empty directory.

They may be the best copy that is left. So they stay in place until the other members have decided that they can do
without them (`node/server/healing/petition.py`). This covers bad sectors and every file that a node needs. A node never
gives up the directory of another node or of a newer version, and it waits while `quorate cluster doctor` reads its own.
"""

import asyncio
import contextlib
import faulthandler
import logging
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from quorate.base.runtime import (
    Certificates,
    DirectoryLock,
    has_identity,
    lock_any_directory,
    lock_entrance,
    read_identity,
    real_env,
    replace_file,
    sync_directory,
)
from quorate.kernel.errors import Corrupt, ForeignData, StorageError
from quorate.node.server import Config, Node, petition
from quorate.node.storage import inspect_lmdb, is_device_error, log_owners, state_paths

log = logging.getLogger("quorate.healing")

_NOTE: Final = "found-damage"
_CRASH: Final = "crash"
_ASIDE: Final = "damaged"
_REPLICATED: Final = (
    *("identity.json", "log", "state", "has-state", "founding", "groups", "routing.json", "first-release.json"),
    *("commits", "commits.synced"),
    "extent",  # last: without the log it counts as damage, so the next start completes an interrupted move
)
_FORMAT: Final = 4


def has_damage_note(config: Config) -> bool:
    """Return whether a node has stopped because of damage that its next start tries to repair."""
    return (Path(config.data) / _NOTE).exists()


@contextlib.contextmanager
def recording_crashes(directory: Path) -> Iterator[None]:
    """Leave a note if this process gets a fatal signal. LMDB maps its file, so that is how it reports a bad sector."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # a node must start on a full disk
            faulthandler.enable(stack.enter_context((directory / _CRASH).open("wb")))
            stack.callback(_discard, directory / _CRASH)
            stack.callback(faulthandler.disable)
        yield


def _discard(path: Path) -> None:
    with contextlib.suppress(OSError):
        path.unlink()


def _take_text(path: Path) -> str:
    with contextlib.suppress(OSError):
        if text := path.read_text(encoding="utf-8", errors="replace"):
            _discard(path)
            return text
    return ""


class DamagedDirectory:
    """The data directory of a node that is about to start.

    Args:
        has_grown: Whether its cluster has members that the configuration does not name.
    """

    def __init__(self, config: Config, certificates: Certificates | None, *, has_grown: bool) -> None:
        self._config = config
        self._certificates = certificates
        self._directory = Path(config.data).absolute()
        self._has_peers = has_grown or len(config.peers) > 1

    @property
    def why_not_new(self) -> str:
        """Why the node must not found a cluster; empty if it has never set files aside."""
        aside = self._directory / _ASIDE
        return aside.exists() * f"this node has moved damaged files to {aside}, and waits for the other members"

    def maybe_note(self, node: Node) -> None:
        """Remember damage that has stopped a running node, because a start does not read all data."""
        cause = None if node.failed.cancelled() else node.failed.result()
        if isinstance(cause, Corrupt) and len(node.members.peers()) > 1 and self._can_heal():
            with contextlib.suppress(StorageError):
                replace_file(self._directory / _NOTE, str(cause).encode())

    async def enter(self) -> DirectoryLock:
        """Wait for a command that reads the directory, and keep the next one out until the result is closed."""
        is_reported = False
        while (lock := lock_entrance(self._directory, is_visitor=False)) is None:
            if not self._config.listen.peer:  # an application must not hang in `quorate.open`
                raise ForeignData(f"{self._directory} is in use by another process; stop that process first")
            if not is_reported:
                log.warning(
                    "waiting for `quorate cluster doctor` or `quorate backup`, which is reading %s", self._directory
                )
            is_reported = True
            await asyncio.sleep(0.1)
        return lock

    def take_note(self) -> str | None:
        """Remove the notes of the last run, and return the damage that has ended it."""
        if text := _take_text(self._directory / _NOTE):
            self._has_peers = True
            return text
        if text := _take_text(self._directory / _CRASH):
            log.error("the last run of this node has crashed: %s", text)
            if self._has_peers and self._can_heal():
                return next(filter(None, map(inspect_lmdb, state_paths(self._directory))), None)
        return None

    def is_damage(self, cause: StorageError | OSError) -> bool:
        """Return whether a start has failed because of damage, and not because of a mistake or of permissions."""
        if not isinstance(cause, ForeignData):
            return isinstance(cause, Corrupt) or is_device_error(cause)
        has_log = any(self._directory.glob("log/*.wal"))
        return has_log and not has_identity(self._directory, self._config.node_id, self._config.cluster)

    def _can_heal(self) -> bool:
        config, found = self._config, None
        with contextlib.suppress(ForeignData, OSError):
            found = read_identity(self._directory)
        # The log has a checksum of its owner, so it counts more than the identity file.
        owners = log_owners(self._directory) or ([(found["node"], found["cluster"])] if found else [])
        is_own = all(owner == (config.node, config.cluster) for owner in owners)
        is_older = found is not None and found["format"] in range(_FORMAT) and "checksum" not in found
        return config.design.name == "raft" and is_own and not is_older

    async def maybe_set_aside(self, cause: str) -> bool:
        """Ask the other members, and return whether they have agreed and the directory is now empty."""
        if not self._has_peers or not self._can_heal():
            return False
        log.error("asking the other members to replace the data of this node: %s", cause)
        tls = [self._certificates.context(port) if self._certificates else None for port in ("peer", "dial")]
        with contextlib.closing(lock_any_directory(self._directory)):
            is_granted = await petition(real_env(self._config.node_id, self._directory), self._config, *tls)
            if is_granted:
                self._set_aside()
            else:
                log.error("they have not agreed, so the files stay; `quorate status` of the leader says why")
        return is_granted

    def _set_aside(self) -> None:
        aside = self._directory / _ASIDE
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir()
        for name in _REPLICATED:
            with contextlib.suppress(FileNotFoundError):
                (self._directory / name).rename(aside / name)
            sync_directory(self._directory)
        size_bytes = sum(path.stat().st_blocks * 512 for path in aside.rglob("*"))
        if shutil.disk_usage(aside).free > 2 * size_bytes + 3 * self._config.storage.free_bytes_min:
            log.warning("the damaged files are now in %s; delete them when the node is healthy", aside)
            return
        for name in ("log", "state"):
            shutil.rmtree(aside / name, ignore_errors=True)
        log.warning("the damaged files were deleted, because the disk has no space for two copies")
