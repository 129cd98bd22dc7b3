"""Reads the text files of users, from a path or from standard input. `kernel.text` has the rules."""

import sys
from collections.abc import Iterator
from io import BufferedIOBase
from pathlib import Path
from typing import Final, cast

from quorate.kernel import BadText, decode_lines

STANDARD_INPUT: Final = "standard input"
"""Its name in errors."""

_CHUNK_BYTES: Final = 1 << 16


def read_text(path: Path) -> str:
    """Return the text of a file. Raise BadText, with the path, if it cannot be read or is not UTF-8."""
    return "".join(read_lines(path))


def read_lines(path: Path, *, keeps_ends: bool = False) -> Iterator[str]:
    """Yield the lines of a file or pipe while it is read. Raise BadText, as `read_text` does."""
    try:
        with path.open("rb") as file:
            yield from decode_lines(_chunks(file), str(path), keeps_ends=keeps_ends)
    except OSError as cause:
        raise BadText(f"cannot read {path}: {cause.strerror}") from cause


def input_lines(*, keeps_ends: bool = False) -> Iterator[str]:
    """Yield the lines of standard input as they arrive. Raise BadText; for a file, before the first line."""
    source = cast("BufferedIOBase", sys.stdin.buffer)
    if source.seekable():
        start = source.tell()
        for _line in decode_lines(_chunks(source), STANDARD_INPUT):
            pass
        source.seek(start)
    yield from decode_lines(_chunks(source), STANDARD_INPUT, keeps_ends=keeps_ends)


def _chunks(file: BufferedIOBase) -> Iterator[bytes]:
    while chunk := file.read1(_CHUNK_BYTES):  # `read` would wait until a pipe has delivered all these bytes
        yield chunk
