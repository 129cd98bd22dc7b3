"""The text, CSV and binary formats of COPY. They turn bytes into rows of fields and back, and know no types."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from quorate.sql.typed.wire.fields import packed_row
from quorate.sqlbase.values import sql_error

CopyFields: TypeAlias = list[bytes | None]

ROW_BYTES_MAX: Final = 64 << 20
_SIGNATURE: Final = b"PGCOPY\n\xff\r\n\0"
_END_MARK: Final = b"\\."
_CONTROLS: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_LETTERS: Final = {control: letter for letter, control in _CONTROLS.items()}
_ESCAPE: Final = re.compile(rb"\\(?:([0-7]{1,3})|x([0-9a-fA-F]{1,2})|(.?))", re.DOTALL)


@dataclass(frozen=True)
class CopyLayout:
    """The options of the text and CSV formats. Columns are given by their places."""

    delimiter: bytes
    null: bytes
    quote: bytes
    escape: bytes
    force_quote: frozenset[int]
    force_not_null: frozenset[int]
    force_null: frozenset[int]


class CopyFormat:
    """Writes rows, or reads them from pieces that may end anywhere. It keeps at most one incomplete row."""

    # What is written before the first row, and after the last.
    opening = b""
    closing = b""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._has_ended = False

    def written(self, fields: Sequence[bytes | None]) -> bytes:
        """Return a row."""
        raise NotImplementedError

    def read(self, piece: bytes, *, is_last: bool) -> Iterator[CopyFields]:
        """Yield the rows that a piece completes."""
        self._buffer += piece
        yield from self._complete_rows(is_last=is_last)
        if len(self._buffer) > ROW_BYTES_MAX:
            raise sql_error("54000", f"a row of COPY may have at most {ROW_BYTES_MAX} bytes")

    def _complete_rows(self, *, is_last: bool) -> Iterator[CopyFields]:
        raise NotImplementedError


class _LineFormat(CopyFormat):
    def __init__(self, layout: CopyLayout) -> None:
        super().__init__()
        self._layout = layout
        # The line does not end before this offset. Without it, each piece of a long line would be searched again.
        self._scanned = 0
        # How the first line has ended, and so all must.
        self._line_end = b""

    def _scan(self, *, is_last: bool) -> bool:
        """Advance `_scanned`, and return whether the line ends there."""
        raise NotImplementedError

    def _fields(self, line: bytes) -> CopyFields:
        raise NotImplementedError

    def _complete_rows(self, *, is_last: bool) -> Iterator[CopyFields]:
        while self._buffer and not self._has_ended:
            line = self._next_line(is_last=is_last)
            if line is None:
                return
            self._has_ended = line == _END_MARK
            if not self._has_ended:
                yield self._fields(line)
        self._buffer.clear()

    def _next_line(self, *, is_last: bool) -> bytes | None:
        if self._scan(is_last=is_last):
            ending = bytes(self._buffer[self._scanned : self._scanned + 2])
            if ending == b"\r" and not is_last:
                return None
            if ending != b"\r\n":
                ending = ending[:1]
            if self._line_end not in (b"", ending):
                raise sql_error("22P04", "literal newline or carriage return found in data")
            self._line_end = ending
        elif is_last:
            self._scanned = len(self._buffer)
        else:
            return None
        line = bytes(self._buffer[: self._scanned])
        del self._buffer[: self._scanned + len(self._line_end)]
        self._scanned = 0
        return line

    def _pass(self, pattern: re.Pattern[bytes]) -> bytes:
        """Advance `_scanned` over a pattern, and return the byte after it."""
        self._scanned = _end_of(pattern, self._buffer, self._scanned)
        return bytes(self._buffer[self._scanned : self._scanned + 1])


def _end_of(pattern: re.Pattern[bytes], data: bytes | bytearray, start: int) -> int:
    found = pattern.match(data, start)
    assert found is not None, "the pattern matches the empty text"
    return found.end()


def _split(line: bytes, field: re.Pattern[bytes]) -> Iterator[bytes]:
    start = 0
    while start <= len(line):
        end = _end_of(field, line, start)
        yield line[start:end]
        start = end + 1


def _unescaped(found: re.Match[bytes]) -> bytes:
    octal, hexadecimal, other = found.groups()
    if octal:
        return bytes([int(octal, 8) & 0xFF])
    if hexadecimal:
        return bytes([int(hexadecimal, 16)])
    if other == b".":
        raise sql_error("22P04", "end-of-copy marker is not alone on its line")
    return _CONTROLS.get(other, other)


class TextFormat(_LineFormat):
    """Lines in which a backslash escapes."""

    def __init__(self, layout: CopyLayout) -> None:
        super().__init__(layout)
        delimiter = re.escape(layout.delimiter)
        self._line = re.compile(rb"(?:[^\\\r\n]++|\\.)*+", re.DOTALL)
        self._field = re.compile(rb"(?:[^\\%b]++|\\.?)*+" % delimiter, re.DOTALL)
        self._special = re.compile(rb"[\\\x08-\r%b]" % delimiter)

    def written(self, fields: Sequence[bytes | None]) -> bytes:
        """See `CopyFormat`."""

        def escaped(found: re.Match[bytes]) -> bytes:
            return b"\\" + _LETTERS.get(found[0], found[0])

        texts = [self._layout.null if one is None else self._special.sub(escaped, one) for one in fields]
        return self._layout.delimiter.join(texts) + b"\n"

    def _scan(self, *, is_last: bool) -> bool:
        return self._pass(self._line) in (b"\r", b"\n")

    def _fields(self, line: bytes) -> CopyFields:
        null = self._layout.null
        if b"\\" not in line:
            return [None if one == null else one for one in line.split(self._layout.delimiter)]
        return [None if one == null else _ESCAPE.sub(_unescaped, one) for one in _split(line, self._field)]


class CsvFormat(_LineFormat):
    """Lines in which any part of a field may be in quotes. Only a field without quotes is NULL."""

    def __init__(self, layout: CopyLayout) -> None:
        super().__init__(layout)
        names = {b"d": re.escape(layout.delimiter), b"q": re.escape(layout.quote), b"e": re.escape(layout.escape)}
        if layout.escape == layout.quote:
            inside = rb"(?:[^%(q)b]++|%(q)b%(q)b)*+" % names
        else:
            inside = rb"(?:[^%(q)b%(e)b]++|%(e)b.)*+" % names
        names[b"inside"] = inside
        self._inside = re.compile(inside, re.DOTALL)
        self._outside = re.compile(rb"[^%(q)b\r\n]*+" % names)
        self._field = re.compile(rb"(?:[^%(q)b%(d)b]++|%(q)b%(inside)b%(q)b)*+" % names, re.DOTALL)
        self._quoted = re.compile(rb"%(q)b(%(inside)b)%(q)b" % names, re.DOTALL)
        self._escaped = re.compile(rb"%(e)b([%(q)b%(e)b])" % names)
        self._needs_escape = re.compile(rb"[%(q)b%(e)b]" % names)
        self._needs_quotes = re.compile(rb"[%(d)b%(q)b\r\n]" % names)
        self._is_in_quotes = False

    def written(self, fields: Sequence[bytes | None]) -> bytes:
        """See `CopyFormat`."""
        layout = self._layout
        looks_like_end = list(fields) == [_END_MARK]
        texts = []
        for place, one in enumerate(fields):
            if one is None:
                texts.append(layout.null)
            elif looks_like_end or one == layout.null or place in layout.force_quote or self._needs_quotes.search(one):
                escaped = self._needs_escape.sub(lambda found: layout.escape + found[0], one)
                texts.append(layout.quote + escaped + layout.quote)
            else:
                texts.append(one)
        return layout.delimiter.join(texts) + b"\n"

    def _scan(self, *, is_last: bool) -> bool:
        while (after := self._pass(self._inside if self._is_in_quotes else self._outside)) == self._layout.quote:
            self._is_in_quotes = not self._is_in_quotes
            self._scanned += 1
        if is_last and self._is_in_quotes:
            raise sql_error("22P04", "unterminated CSV quoted field")
        return after in (b"\r", b"\n")

    def _fields(self, line: bytes) -> CopyFields:
        layout = self._layout
        fields: CopyFields = []
        for place, written in enumerate(_split(line, self._field)):
            if layout.quote in written:
                value = self._quoted.sub(lambda found: self._escaped.sub(rb"\1", found[1]), written)
                may_be_null = place in layout.force_null
            else:
                value = written
                may_be_null = place not in layout.force_not_null
            fields.append(None if may_be_null and value == layout.null else value)
        return fields


class BinaryFormat(CopyFormat):
    """Rows as the protocol has them, after a header."""

    opening = _SIGNATURE + bytes(8)
    closing = b"\xff\xff"
    _has_begun = False

    def written(self, fields: Sequence[bytes | None]) -> bytes:
        """See `CopyFormat`."""
        return packed_row(fields)

    def _complete_rows(self, *, is_last: bool) -> Iterator[CopyFields]:
        self._has_begun = self._has_begun or self._maybe_pass_header()
        while self._has_begun and self._buffer:
            if self._has_ended:
                raise sql_error("22P04", "received copy data after EOF marker")
            if self._buffer.startswith(self.closing):
                del self._buffer[:2]
                self._has_ended = True
            elif (fields := self._next_row()) is not None:
                yield fields
            else:
                break
        if is_last and (self._buffer or not self._has_begun):
            raise sql_error("22P04", "unexpected EOF in COPY data")

    def _maybe_pass_header(self) -> bool:
        size = len(self.opening)
        if len(self._buffer) < size:
            return False
        if not self._buffer.startswith(_SIGNATURE + bytes(2)):  # with the flags that a reader must not ignore
            raise sql_error("22P04", "COPY file signature not recognized")
        size += int.from_bytes(self._buffer[size - 4 : size])
        if len(self._buffer) < size:
            return False
        del self._buffer[:size]
        return True

    def _next_row(self) -> CopyFields | None:
        buffer = self._buffer
        spans: list[slice | None] = []
        end = 2
        for _ in range(int.from_bytes(buffer[:2])):
            end += 4
            if len(buffer) < end:
                return None
            size = int.from_bytes(buffer[end - 4 : end], signed=True)
            if size < -1:
                raise sql_error("22P04", "invalid field size")
            spans.append(None if size == -1 else slice(end, end + size))
            end += max(size, 0)
        if len(buffer) < end:
            return None
        fields = [None if span is None else bytes(buffer[span]) for span in spans]
        del buffer[:end]
        return fields
