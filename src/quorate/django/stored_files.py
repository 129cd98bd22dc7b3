"""Objects as files, in all modes of `open`."""

import io
import os
import shutil
import tempfile
from typing import Any, Self

from django.core.files import File

from quorate.api import SyncBucket


class _LocalCopy(io.FileIO):
    """A temporary file that replaces an object when it is closed."""

    _target: tuple[SyncBucket, str] | None = None

    def __init__(self, bucket: SyncBucket, name: str, mode: str) -> None:
        # An unchanged copy must not replace what others have written meanwhile.
        self._has_changed = "w" in mode
        with tempfile.TemporaryFile() as copy:
            if "x" in mode or ("r" not in mode and bucket.info(name) is None):
                bucket.put(name, b"", overwrite="x" not in mode)
            elif "w" not in mode:
                with bucket.open(name) as stored:
                    shutil.copyfileobj(stored, copy)
            copy.flush()
            super().__init__(os.dup(copy.fileno()), "r+")
        self.seek(0, io.SEEK_END if "a" in mode else io.SEEK_SET)
        # Libraries such as Pillow write through the descriptor, so only the file system knows of every change.
        os.utime(self.fileno(), (0, 0))
        self._target = bucket, name

    def close(self) -> None:
        target, self._target = self._target, None
        try:
            if target and (self._has_changed or os.fstat(self.fileno()).st_mtime):
                self.seek(0)
                target[0].put(target[1], self)
        finally:
            super().close()


class _AppendedCopy(_LocalCopy):
    def write(self, data: Any, /) -> int:
        self.seek(0, io.SEEK_END)
        return super().write(data)


def _opened(bucket: SyncBucket, name: str, mode: str, **text_options: Any) -> Any:
    letters = set(mode)
    if letters - set("rwaxbt+") or len(letters) < len(mode) or len(letters & set("rwax")) != 1 or letters >= {"b", "t"}:
        raise ValueError(f"invalid mode: {mode!r}")
    file: Any
    if letters <= set("rbt"):
        file = bucket.open(name)
    else:
        copy = (_AppendedCopy if "a" in mode else _LocalCopy)(bucket, name, mode)
        file = io.BufferedRandom(copy) if "+" in mode else io.BufferedWriter(copy)
    return (
        file if "b" in mode else io.TextIOWrapper(file, text_options.pop("encoding", None) or "utf-8", **text_options)
    )


class StoredFile(File):  # type: ignore[type-arg]  # it is generic only in the stubs
    """A file that can be opened again after it was closed, as the fields of models expect."""

    def __init__(self, bucket: SyncBucket, object_name: str, name: str, mode: str) -> None:
        super().__init__(_opened(bucket, object_name, mode), name)
        self._bucket, self._object_name, self.mode = bucket, object_name, mode

    def open(self, mode: str | None = None, *args: Any, **options: Any) -> Self:
        """Go to the beginning, or open the file again if it is closed. The arguments are those of `open`."""
        if self.closed:
            text_options = dict(zip(("buffering", "encoding", "errors", "newline"), args, strict=False)) | options
            text_options.pop("buffering", None)
            self.file = _opened(self._bucket, self._object_name, mode or self.mode, **text_options)
        else:
            self.seek(0)
        return self

    @property
    def size(self) -> int:
        """The size in bytes."""
        if info := getattr(getattr(self.file, "buffer", self.file), "info", None):
            return int(info.size_bytes)
        if self.closed:
            with self._bucket.open(self._object_name) as stored:
                return stored.info.size_bytes
        self.flush()
        return os.fstat(self.fileno()).st_size
