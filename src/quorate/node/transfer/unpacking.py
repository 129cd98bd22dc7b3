"""Opens the file of an import. It is read several times, so pipes and compressed files need a temporary copy."""

import contextlib
import importlib
import io
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from quorate.kernel.errors import UsageError

# First bytes → name and module. Python can be built without these modules.
_COMPRESSIONS: Final = {b"\x1f\x8b\x08": ("gzip", "gzip"), b"BZh": ("bzip2", "bz2"), b"\xfd7z": ("xz", "lzma")}


@contextlib.contextmanager
def open_unpacked(path: Path) -> Iterator[BinaryIO]:
    """Yield the plain content of a file or pipe. Raise UsageError if it cannot be unpacked."""
    with contextlib.ExitStack() as stack:
        file: BinaryIO = stack.enter_context(path.open("rb"))
        if not file.seekable():
            pipe, file = file, stack.enter_context(tempfile.TemporaryFile())
            with _naming_the_directory():
                shutil.copyfileobj(pipe, file)
                file.seek(0)
        if compression := _COMPRESSIONS.get(file.read(3)):
            packed, file = file, stack.enter_context(tempfile.TemporaryFile())
            with _naming_the_directory():
                file.writelines(_unpack(packed, path, *compression))
                file.flush()
        yield file


def _unpack(packed: BinaryIO, path: Path, name: str, module: str) -> Iterator[bytes]:
    packed.seek(0)
    try:
        with importlib.import_module(module).open(packed) as source:
            while chunk := source.read(io.DEFAULT_BUFFER_SIZE):
                yield chunk
    except Exception as cause:  # the errors of these modules have no other common base
        raise UsageError(f"{path} is compressed with {name}, but cannot be unpacked: {cause}") from cause


@contextlib.contextmanager
def _naming_the_directory() -> Iterator[None]:
    try:
        yield
    except OSError as cause:
        raise OSError(
            f"cannot write a copy to {tempfile.gettempdir()}: {cause}; set TMPDIR to a disk with room"
        ) from cause
