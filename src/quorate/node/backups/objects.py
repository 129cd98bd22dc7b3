"""Objects that are written once, completely or not at all: in a directory, or in S3."""

import os
import re
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from quorate.base.runtime import sync_directory
from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import UsageError
from quorate.node.backups.bucket import Bucket

# What other programs read as a bucket, a host, a home directory or a variable.
_MISTAKEN_FOLDER: Final = re.compile(r"[sS]3:.*|.+:|~|\$.+")
_PATIENCE_S: Final = 300.0
_REFUSED_COUNT_MAX: Final = 20


class Unreadable(OSError):
    """An object cannot be read, although it may exist."""


class Objects(Protocol):
    """Names have the form `folder/name`. All methods raise OSError, and several threads may call them."""

    def create(self, name: str, data: bytes) -> bool:
        """Store an object durably; return False, and change nothing, if it exists."""

    def read(self, name: str) -> bytes:
        """Return an object, or raise FileNotFoundError."""

    def names(self, folder: str) -> list[str]:
        """Return the names in a folder, without the folder."""

    def scan(self, folder: str, after: str = "") -> Iterator[str]:
        """Yield the names below a folder that follow a name, in order. S3 is asked for one page at a time."""

    def scan_sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Like `scan`, with the size of each object."""

    def delete(self, name: str) -> None:
        """Remove an object if it exists."""

    def delete_all(self, names: Iterable[str]) -> None:
        """Remove objects in any order, and raise the first error afterwards. Give up if all seem to be refused."""


def open_objects(location: str, *, patience_s: float = _PATIENCE_S) -> Objects:
    """Return the objects in a directory or below s3://bucket/prefix. S3 fails after `patience_s` without progress."""
    if location.startswith("s3://"):
        return Bucket(location, patience_s)
    if "://" in location or not location:
        raise UsageError(f"a repository is a directory or s3://bucket/prefix, got {location!r}")
    folder = location.partition("/")[0]
    if _MISTAKEN_FOLDER.fullmatch(folder) and not os.path.isdir(folder):
        raise UsageError(
            f"the repository {location} would be in a new local folder named {folder!r}; "
            "give s3://bucket/prefix or a full path, or create that folder"
        )
    return _Directory(Path(location))


@contextmanager
def naming_file(path: Path) -> Iterator[None]:
    """Add a path to an error that has none. That of a failed write would not say which disk is full."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise


class _Directory:
    def __init__(self, root: Path) -> None:
        self._root = root

    def create(self, name: str, data: bytes) -> bool:
        path, unfinished = self._root / name, self._root / "unfinished"
        self._root.parent.mkdir(parents=True, exist_ok=True)
        _make_folder(unfinished)
        _make_folder(path.parent)
        with (
            naming_file(path),
            tempfile.NamedTemporaryFile(dir=unfinished, prefix=f"{time.time_ns() // 1_000}-") as file,
        ):
            _hand_over(file.fileno(), self._root)
            file.write(data)
            file.flush()
            sync_file(file.fileno())
            try:
                os.link(file.name, path)
            except FileExistsError:
                return False
            finally:
                sync_directory(path.parent)
        return True

    def read(self, name: str) -> bytes:
        return (self._root / name).read_bytes()

    def names(self, folder: str) -> list[str]:
        with suppress(FileNotFoundError):
            return os.listdir(self._root / folder)
        return []

    def scan(self, folder: str, after: str = "") -> Iterator[str]:
        names = []
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            names = [f"{entry.name}/" if entry.is_dir() else entry.name for entry in entries]
        for name in sorted(name for name in names if name >= after[: len(name)]):
            if name.endswith("/"):
                inner_after = after.removeprefix(name) if after.startswith(name) else ""
                yield from (name + inner for inner in self.scan(f"{folder}/{name}", inner_after))
            elif name > after:
                yield name

    def scan_sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        for name in self.scan(folder, after):
            with suppress(FileNotFoundError):
                yield name, (self._root / folder / name).stat().st_size

    def delete(self, name: str) -> None:
        path = self._root / name
        path.unlink(missing_ok=True)
        if "/" in name and path.parent.name.isdecimal():  # each backup adds such folders
            with suppress(OSError):  # it is not empty yet
                path.parent.rmdir()

    def delete_all(self, names: Iterable[str]) -> None:
        errors: list[OSError] = []
        for name in names:
            try:
                self.delete(name)
            except OSError as cause:
                errors.append(cause)
                if len(errors) >= _REFUSED_COUNT_MAX:
                    break
        if errors:
            raise errors[0]


def _hand_over(new: Path | int, parent: Path) -> None:
    """Give what root has created to the owner of its folder. Otherwise the nodes could not read it."""
    if os.geteuid() != 0:
        return
    owner = parent.stat()
    with suppress(OSError):  # a network file system may decide on owners itself
        if isinstance(new, Path):
            os.lchown(new, owner.st_uid, owner.st_gid)
        else:
            os.fchown(new, owner.st_uid, owner.st_gid)


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(0o700, exist_ok=True)
        _hand_over(folder, folder.parent)
        sync_directory(folder.parent)
