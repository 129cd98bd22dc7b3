"""Decodes the text files of users. Every reader of such a file uses this module; `runtime.text` opens the files.

Text is UTF-8. A byte order mark is dropped, and a line ends with LF, CRLF or CR. Other encodings are refused, because
a wrong guess would silently change passwords and data.
"""

import codecs
import re
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.kernel.errors import UsageError
from quorate.kernel.file_kinds import describe_binary

BYTE_ORDER_MARK: Final = "\ufeff"

# Byte order marks, or the zero bytes of the first two characters. The marks of UTF-32 begin like those of UTF-16.
_WIDE_STARTS: Final = {
    "utf-32-le": re.compile(rb"\xff\xfe\0\0|[^\0]\0\0\0"),
    "utf-32-be": re.compile(rb"\0\0\xfe\xff|\0\0\0[^\0]"),
    "utf-16-le": re.compile(rb"\xff\xfe|[^\0]\0[^\0]\0"),
    "utf-16-be": re.compile(rb"\xfe\xff|\0[^\0]\0[^\0]"),
}
_START_BYTES: Final = 512
_find_control: Final = re.compile("[\0-\x08\x0e-\x19]").search


class BadText(UsageError):
    """A file cannot be read, or is not UTF-8. The message never shows content, which may be a secret."""

    def __init__(self, sentence: str, *, line: int | None = None) -> None:
        super().__init__(sentence)
        self.line = line


def decode_text(data: bytes, name: str) -> str:
    """Return the text of a file, with LF as its line end. Raise BadText with `name` and the line."""
    return "".join(decode_lines([data], name))


def decode_lines(chunks: Iterable[bytes], name: str, *, keeps_ends: bool = False) -> Iterator[str]:
    """Yield the lines of a file that arrives in pieces, each as soon as it is complete.

    Args:
        chunks: The bytes of the file, cut anywhere.
        name: The file, for errors.
        keeps_ends: Leave CRLF and CR as they are, instead of replacing them by LF.

    Raises:
        BadText: with the line. No line of the piece with the fault has been yielded.
    """
    line_count, start = 0, b""
    for raw in _whole_lines(chunks):
        block = raw
        start += raw[: _START_BYTES - len(start)]
        if not line_count:
            # A tar archive or an SQLite database can be valid UTF-8.
            if encoding_of(block) != "utf-8" or (b"\0" in start and describe_binary(start)):
                raise _not_utf8(name, 1, start)
            block = _without_mark(block)
        lines: list[str] = []
        try:
            # Unlike the method of str, that of bytes splits only at CR and LF.
            for line in (block if keeps_ends else _with_lf(block)).splitlines(keepends=True):
                lines.append(line.decode())  # noqa: PERF401  (their count gives the line of an error)
        except UnicodeDecodeError as error:
            is_cut = error.reason == "unexpected end of data"
            raise _not_utf8(name, line_count + len(lines) + 1, start, is_cut=is_cut) from None
        line_count += len(lines)
        yield from lines


def decode_leniently(data: bytes) -> str:
    """Like `decode_text`, for files of which only the ASCII matters: read UTF-16 and UTF-32, and replace bad bytes."""
    # Such files are often joined with `cat`, which leaves marks in the middle.
    text = data.decode(encoding_of(data), "replace").replace(BYTE_ORDER_MARK, "")
    return _with_lf(text.encode()).decode()


def encoding_of(start: bytes) -> str:
    """Return the codec for a file that begins with these bytes."""
    return next((codec for codec, pattern in _WIDE_STARTS.items() if pattern.match(start)), "utf-8")


def _whole_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes, cut only after line ends."""
    pending: list[bytes] = []
    for chunk in chunks:
        # A CR at the end may be the first half of CRLF.
        end = max(chunk.rfind(b"\n"), chunk.rfind(b"\r", 0, -1)) + 1
        if end:
            yield b"".join([*pending, chunk[:end]])
            pending = [chunk[end:]]
        else:
            pending.append(chunk)
    yield b"".join(pending)


def _not_utf8(name: str, line: int, start: bytes, *, is_cut: bool = False) -> BadText:
    codec = encoding_of(start)
    if (kind := describe_binary(start)) or _find_control(start.decode(codec, "replace")):
        return BadText(f"{name}: the file is not text, but {kind or 'binary data'}", line=line)
    encoding = "perhaps Windows-1252 or Latin-1" if codec == "utf-8" else codec[:6].upper()
    encoding += ", or it is cut off within a character" * is_cut
    return BadText(f"{name}, line {line}: the file is not UTF-8 text, but {encoding}; save it as UTF-8", line=line)


def _without_mark(data: bytes) -> bytes:
    while data.startswith(codecs.BOM_UTF8):  # a tool that does not know the mark may add a second one
        data = data.removeprefix(codecs.BOM_UTF8)
    return data


def _with_lf(data: bytes) -> bytes:
    return data.replace(b"\r\n", b"\n").replace(b"\r", b"\n") if b"\r" in data else data
