"""Reads the text files of users, from a path or from standard input. `kernel.text` has the rules."""

import sys
from collections import deque
from collections.abc import Iterator
from functools import partial
from io import TextIOWrapper
from pathlib import Path
from typing import BinaryIO, Final

from quorate.kernel import BadText

STANDARD_INPUT: Final = "standard input"
"""Its name in errors."""


def read_text(path: Path) -> str:
    """Return the text of a file. Raise BadText, with the path, if it cannot be read or is not UTF-8."""
    return "".join(read_lines(path))


def read_lines(path: Path, *, keeps_ends: bool = False) -> Iterator[str]:
    """Yield the lines of a file or pipe while it is read. Raise BadText, as `read_text` does."""
    try:
        with path.open("rb") as file:
            yield from lines_of(file, str(path), keeps_ends=keeps_ends)
    except OSError as cause:
        raise BadText(f"cannot read {path}: {cause.strerror}") from cause


def input_lines(*, keeps_ends: bool = False) -> Iterator[str]:
    """Yield the lines of standard input as they arrive. Raise BadText; for a file, before the first line."""
    source = sys.stdin.buffer
    if source.seekable():
        start = source.tell()
        deque(lines_of(source, STANDARD_INPUT), maxlen=0)
        source.seek(start)
    yield from lines_of(source, STANDARD_INPUT, keeps_ends=keeps_ends)


def lines_of(file: BinaryIO, name: str, *, keeps_ends: bool = False, length_max: int = -1) -> Iterator[str]:
    """Yield the lines of an open file, which stays open. Raise BadText with `name` and the line.

    Args:
        file: It is read from its present position.
        name: The file, for errors.
        keeps_ends: Leave CRLF and CR as they are, instead of replacing them by LF.
        length_max: A line with more characters comes in pieces of this length.
    """
    text, line_count = TextIOWrapper(file, "utf-8-sig", newline="" if keeps_ends else None), 0
    try:
        for line in iter(partial(text.readline, length_max), ""):
            yield line
            line_count += 1
    except UnicodeDecodeError as error:
        raise BadText.from_decoding(error, name, line_count=line_count) from None
    finally:
        if not file.closed:
            text.detach()
