"""The one decoder for the text files of users."""

import pytest

from quorate.kernel import BadText, decode_leniently, decode_lines, decode_text

TEXT = "Zoë\n\nform\x0cfeed \u2028 \x85 \ufeff\nlast"


def pieces(data, size):
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize("mark", ["", "\ufeff", "\ufeff\ufeff"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_marks_and_line_ends_give_the_clean_lines_wherever_a_pipe_cuts(mark, end):
    data = (mark + TEXT.replace("\n", end)).encode()
    for size in range(1, len(data) + 1):
        assert list(decode_lines(pieces(data, size), "f")) == ["Zoë\n", "\n", TEXT.split("\n")[2] + "\n", "last"]
        assert "".join(decode_lines(pieces(data, size), "f", keeps_ends=True)) == TEXT.replace("\n", end)


def test_a_line_is_yielded_before_more_input_is_read():
    chunks = iter([b"a\r\nb", b"\n"])
    assert next(decode_lines(chunks, "f")) == "a\n"
    assert list(chunks) == [b"\n"]


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_wide_encodings_are_named(mark, encoding):
    data = f"{mark}ab\r\ncd\r\n".encode(encoding)
    with pytest.raises(BadText, match=f"^f, line 1: the file is not UTF-8 text, but {encoding[:6].upper()};"):
        decode_text(data, "f")
    assert decode_leniently(data) == "ab\ncd\n"


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_another_encoding_is_refused_with_its_line_and_without_its_content(end):
    data = end.join([b"a", b"", b"s\xe9same", b"b"])
    for size in range(1, len(data) + 1):
        with pytest.raises(BadText, match=r"^f, line 3: .* Windows-1252") as caught:
            list(decode_lines(pieces(data, size), "f"))
        assert (caught.value.line, "same" in str(caught.value)) == (3, False)
