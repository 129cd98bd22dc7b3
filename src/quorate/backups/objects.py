"""Objects that are written once, completely or not at all: in a directory, or in S3."""

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from quorate.kernel.errors import UsageError
from quorate.runtime import sync_directory


class Objects(Protocol):
    """Names have the form `folder/name`. All methods raise OSError."""

    def create(self, name: str, data: bytes) -> bool:
        """Store an object durably; return False, and change nothing, if it exists."""

    def read(self, name: str) -> bytes:
        """Return an object, or raise FileNotFoundError."""

    def names(self, folder: str) -> list[str]:
        """Return the names in a folder, without the folder."""

    def delete(self, name: str) -> None:
        """Remove an object if it exists."""


def open_objects(location: str) -> Objects:
    """Return the objects in a directory or below s3://bucket/prefix."""
    if location.startswith("s3://"):
        return _Bucket(location)
    if "://" in location or not location:
        raise UsageError(f"a repository is a directory or s3://bucket/prefix, got {location!r}")
    return _Directory(Path(location))


class _Directory:
    def __init__(self, root: Path) -> None:
        self._root = root

    def create(self, name: str, data: bytes) -> bool:
        path, unfinished = self._root / name, self._root / "unfinished"
        for folder in (self._root, unfinished, path.parent):
            if not folder.is_dir():
                folder.mkdir(0o700, parents=True, exist_ok=True)
                sync_directory(folder.parent)
        with tempfile.NamedTemporaryFile(dir=unfinished, prefix=f"{time.time_ns() // 1_000}-") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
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

    def delete(self, name: str) -> None:
        (self._root / name).unlink(missing_ok=True)


class _Bucket:
    def __init__(self, url: str) -> None:
        try:
            from obstore import exceptions, store
        except ImportError as cause:
            raise UsageError("s3:// needs the package obstore: install Quorate with the extra 's3'") from cause
        self._url, self._errors = url, exceptions
        with self._translated():
            self._store = store.S3Store.from_url(url)

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except self._errors.BaseError as cause:
            reason = " ".join(str(cause).partition("Debug source")[0].split())
            raise OSError(f"{self._url}: {reason}. Check the bucket and the AWS_* variables") from cause

    def create(self, name: str, data: bytes) -> bool:
        with self._translated(), suppress(self._errors.AlreadyExistsError):
            self._store.put(name, data, mode="create")
            return True
        return False

    def read(self, name: str) -> bytes:
        with self._translated():
            return bytes(self._store.get(name).bytes())

    def names(self, folder: str) -> list[str]:
        with self._translated():
            return [one["path"].removeprefix(f"{folder}/") for one in self._store.list(folder).collect()]

    def delete(self, name: str) -> None:
        with self._translated(), suppress(FileNotFoundError):
            self._store.delete(name)
