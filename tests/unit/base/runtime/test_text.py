"""The text files of users are UTF-8."""

import io
import os

import pytest

from quorate.base.runtime import lines_of
from quorate.kernel import BadText, decode_text

TEXT = "Zoë\n\nform\x0cfeed \u2028 \x85 \ufeff\nlast"


class Trickle(io.RawIOBase):
    """A pipe that delivers a few bytes at a time."""

    def __init__(self, data, size):
        self._source, self._size = io.BytesIO(data), size

    def readable(self):
        return True

    def readinto(self, buffer):
        return self._source.readinto(memoryview(buffer)[: self._size])


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_mark_and_line_ends_give_the_clean_lines_wherever_a_pipe_cuts(mark, end):
    data = (mark + TEXT.replace("\n", end)).encode()
    assert decode_text(data, "f") == TEXT
    for size in range(1, len(data) + 1):
        assert list(lines_of(Trickle(data, size), "f")) == ["Zoë\n", "\n", TEXT.split("\n")[2] + "\n", "last"]
        assert "".join(lines_of(Trickle(data, size), "f", keeps_ends=True)) == TEXT.replace("\n", end)


@pytest.mark.real
def test_a_line_is_yielded_before_the_pipe_has_more():
    reader, writer = os.pipe()
    with open(reader, "rb") as source, open(writer, "wb", buffering=0) as sink:
        sink.write(b"a\r\nb")
        assert next(lines_of(source, "f")) == "a\n"
        assert not source.closed


@pytest.mark.parametrize("encoding", ["utf-16", "utf-32"])
def test_a_wide_encoding_is_refused_with_the_remedy(encoding):
    with pytest.raises(BadText, match=r"^f, line 1: the file is not UTF-8 text; save it as UTF-8$"):
        decode_text("ab\r\ncd\r\n".encode(encoding), "f")


@pytest.mark.parametrize("end", [b"\n", b"\r\n"])
def test_another_encoding_is_refused_with_its_line_and_without_its_content(end):
    data = end.join([b"a", b"", b"s\xe9same", b"b"])
    for size in range(1, len(data) + 1):
        with pytest.raises(BadText, match=r"^f, line 3: the file is not UTF-8 text; save it as UTF-8$"):
            list(lines_of(Trickle(data, size), "f"))
