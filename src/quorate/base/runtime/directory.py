"""The lock and the identity of a node's data directory."""

import fcntl
import json
import os
import weakref
import zlib
from pathlib import Path

from quorate.base.system.operating_system import sync_file
from quorate.kernel import FORMAT, NodeId
from quorate.kernel.errors import Corrupt, ForeignData, StorageError

IDENTITY = "identity.json"
_CHECKSUM_FORMAT = 4
_REMEDY = (
    "Start the node while the other members run, so that they rebuild it. Otherwise copy the file from another node "
    "and correct its `node`, or restore a backup"
)


class DirectoryLock:
    """The lock of this process on a directory."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        _locks.add(self)

    def close(self) -> None:
        """Release the lock."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


_locks: weakref.WeakSet[DirectoryLock] = weakref.WeakSet()


def _close_inherited_locks() -> None:
    """Close a child's descriptors, which would keep the directories locked after the parent has closed them."""
    for lock in _locks:
        lock.close()


os.register_at_fork(after_in_child=_close_inherited_locks)


def is_directory_in_use(directory: Path) -> bool:
    """Return whether a process has locked the directory."""
    try:
        with (directory / "lock").open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as cause:
        return isinstance(cause, BlockingIOError)
    return False


def lock_directory(directory: Path, *, node: NodeId, cluster: str, is_joining: bool = False) -> DirectoryLock:
    """Lock the directory for this node, and write the identity file if the directory is new.

    Raises:
        ForeignData: the directory belongs to another node or cluster, has a newer format, or is in use.
        OSError: the directory cannot be created or written; the message names it.
    """
    lock = lock_any_directory(directory)
    try:
        found = read_identity(directory)
        if found is None:
            _require_no_log(directory)
            initial, required = (0, 1) if is_joining else (FORMAT, FORMAT)
            write_identity(directory, node, cluster, initial, required)
        elif (found["node"], found["cluster"]) != (node, cluster):
            raise ForeignData(
                f"{directory} belongs to node {found['node']} of cluster {found['cluster']!r}, "
                f"not to node {node} of cluster {cluster!r}"
            )
        read_formats(directory)
    except BaseException:
        lock.close()
        raise
    return lock


def lock_any_directory(directory: Path) -> DirectoryLock:
    """Lock a directory, whatever it holds. Raise ForeignData if it is in use."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as cause:
        os.close(descriptor)
        if isinstance(cause, BlockingIOError):
            raise ForeignData(f"{directory} is in use by another process; stop that process first") from cause
        raise
    return DirectoryLock(descriptor)


def lock_entrance(directory: Path, *, is_visitor: bool) -> DirectoryLock | None:
    """Take the lock that comes before `lock_directory`; return None if it is not free.

    Commands such as `doctor` are visitors, and hold it until they end. Nodes share it while they start. So a node can
    wait for a visitor, and still be refused at once by another node.
    """
    lock = DirectoryLock(-1)
    try:
        lock = DirectoryLock(descriptor := os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        fcntl.flock(descriptor, (fcntl.LOCK_EX if is_visitor else fcntl.LOCK_SH) | fcntl.LOCK_NB)
    except OSError as cause:  # the directory may be new, and NFS cannot lock one
        lock.close()
        return None if isinstance(cause, BlockingIOError) else lock
    return lock


def has_identity(directory: Path, node: NodeId, cluster: str) -> bool:
    """Return whether the identity file is undamaged and names this node. Its format may be too new."""
    try:
        found = read_identity(directory) or {}
    except ForeignData:
        return False
    initial, required = found.get("initial_format", 1), found.get("format")
    if not isinstance(initial, int) or not isinstance(required, int):
        return False
    is_own = (found["node"], found["cluster"]) == (node, cluster)
    return is_own and found.get("checksum") in (None, _checksum(initial, required))


def _require_no_log(directory: Path) -> None:
    if any(directory.glob("log/*.wal")):
        raise Corrupt(f"{directory / IDENTITY} is missing, so the format of the log is unknown. {_REMEDY}")


def _checksum(initial_format: int, required_format: int) -> int:
    return zlib.crc32(b"%d %d" % (initial_format, required_format))


def write_identity(directory: Path, node: NodeId, cluster: str, initial_format: int, required_format: int) -> None:
    """Replace the identity file durably; raise StorageError if that fails."""
    identity = {"format": required_format, "cluster": cluster, "node": node}
    if initial_format != 1:  # version 0.1.0 refuses a file with further keys
        identity["initial_format"] = initial_format
    if required_format >= _CHECKSUM_FORMAT:
        identity["checksum"] = _checksum(initial_format, required_format)
    replace_file(directory / IDENTITY, json.dumps(identity).encode())


def replace_file(path: Path, data: bytes) -> None:
    """Replace a small file atomically and durably; raise StorageError if that fails."""
    partial = path.with_suffix(".new")
    try:
        with partial.open("wb") as file:
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        partial.replace(path)
        sync_directory(path.parent)
    except OSError as cause:
        raise StorageError(f"cannot write {path}: {cause.strerror}") from cause


def write_secret(path: Path, text: str) -> None:
    """Write a file durably, in place. Only its owner can read a new one."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(text.encode())
        file.flush()
        sync_file(file.fileno())
    sync_directory(path.parent)


def read_formats(directory: Path) -> tuple[int, int]:
    """Return the initial and the required format of a directory; raise ForeignData if it is too new."""
    found = read_identity(directory) or {}
    initial, required = found.get("initial_format", 1), found.get("format", 1)
    if not isinstance(initial, int) or not isinstance(required, int) or required > FORMAT:
        raise ForeignData(f"{directory} has format {required}, but this version supports only {FORMAT}; upgrade it")
    if found.get("checksum") not in (None, _checksum(initial, required)):
        raise Corrupt(f"{directory / IDENTITY} is damaged: its formats do not match their checksum. {_REMEDY}")
    return initial, required


def sync_directory(directory: Path) -> None:
    """Make the names in a directory durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def read_identity(directory: Path) -> dict[str, object] | None:
    """Return the content of the identity file; None if there is no such file."""
    try:
        text = (directory / IDENTITY).read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return None
    try:
        found = json.loads(text)
    except ValueError as cause:
        raise ForeignData(f"{directory / IDENTITY} is not a valid identity file: {text[:60]!r}. {_REMEDY}") from cause
    if not isinstance(found, dict) or not {"format", "cluster", "node"} <= found.keys():
        raise ForeignData(f"{directory / IDENTITY} is not a valid identity file: {text[:60]!r}. {_REMEDY}")
    return found
