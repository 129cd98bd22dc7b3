"""Reads the log of a server in parts, each of which ends with a cursor for the next.

The supervisor copies a long log to `postgresql.log.1`, and then empties it. So a cursor has a checksum of the beginning
of its file besides the offset, and a reader that follows the log neither misses nor repeats the lines of that copy.
"""

import contextlib
import itertools
import os
import re
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from quorate.kernel.errors import Refused
from quorate.postgresql.activity.redaction import without_secrets

PART_BYTES_MAX: Final = 1 << 20
_LINE_BYTES_MAX: Final = 1 << 16
# The time and the process of the first line.
_HEAD_BYTES: Final = 64
_CURSOR: Final = re.compile(r"([0-9a-f]{8}):([0-9]{1,15})")
# The further lines of a message begin with a tab.
_BEFORE_MESSAGE: Final = re.compile(r"\n(?!\t)")


def last_lines(log: Path, line_count: int) -> tuple[list[str], str]:
    """Return at most this many lines and `PART_BYTES_MAX` bytes, and the cursor after them. A long line is cut."""
    head, _, end = _read(log, None, PART_BYTES_MAX)
    lines: list[bytes] = []
    size_bytes = 0
    for line in itertools.chain(_lines_before(log, end), _lines_before(_older(log), None)):
        if (size_bytes := size_bytes + len(line)) > PART_BYTES_MAX:
            break
        lines.append(line)
        if len(lines) >= line_count and not line.startswith(b"\t"):  # only a whole message shows where its secrets are
            break
    return _lines(b"".join(reversed(lines)))[-line_count:] if line_count else [], f"{head}:{end}"


def _lines_before(path: Path, end: int | None) -> Iterator[bytes]:
    """Yield the lines before an offset or the end of a file, the last one first."""
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        end = file.seek(0, os.SEEK_END) if end is None else end
        while end:
            start = _start_of_line(file, end - 1)
            file.seek(start)
            line = file.read(min(end - start, _LINE_BYTES_MAX)).removesuffix(b"\n")
            yield line + (b" [%d more bytes]\n" % (end - start - len(line)) if end - start > _LINE_BYTES_MAX else b"\n")
            end = start


def _start_of_line(file: BinaryIO, offset: int) -> int:
    size_bytes = 256
    while offset:
        start = file.seek(max(0, offset - size_bytes))
        if (place := file.read(offset - start).rfind(b"\n")) >= 0:
            return start + place + 1
        offset, size_bytes = start, min(2 * size_bytes, PART_BYTES_MAX)
    return 0


def lines_after(log: Path, cursor: str) -> tuple[list[str], str]:
    """Return the next lines, and the cursor after them. Raise Refused if that is not a cursor."""
    if (match := _CURSOR.fullmatch(cursor)) is None:
        raise Refused(f"a cursor is a part of an earlier answer, got {cursor[:40]!r}")
    offset = int(match[2])
    head, data, end = _read(log, offset, PART_BYTES_MAX)
    if head != match[1] and offset:
        head, data, end = _read(_older(log), offset, PART_BYTES_MAX)
        if head != match[1] or not data:
            head, data, end = _read(log, 0, PART_BYTES_MAX)
    return _lines(data), f"{head}:{end}"


def _older(log: Path) -> Path:
    return log.with_suffix(".log.1")


def _read(path: Path, offset: int | None, size_bytes: int) -> tuple[str, bytes, int]:
    """Return the checksum of a file, whole lines from an offset or from before its end, and the offset after them."""
    try:
        with path.open("rb") as file:
            head = f"{zlib.crc32(file.readline(_HEAD_BYTES)):08x}"
            start = max(0, file.seek(0, os.SEEK_END) - size_bytes) if offset is None else offset
            file.seek(start)
            data = file.read(size_bytes)
    except FileNotFoundError:
        return f"{0:08x}", b"", 0
    whole_bytes = data.rfind(b"\n") + 1
    if not whole_bytes and len(data) == size_bytes:  # a line that is longer than a part is split
        whole_bytes = size_bytes
    skipped_bytes = data.find(b"\n") + 1 if offset is None and start else 0
    return head, data[skipped_bytes:whole_bytes], start + whole_bytes


def _lines(data: bytes) -> list[str]:
    """The server logs the statement that has caused an error, also one that sets a password."""
    messages = _BEFORE_MESSAGE.split(data.decode(errors="replace").removesuffix("\n")) if data else []
    return [line for message in messages for line in without_secrets(message).split("\n")]
