"""Decodes the text files of users; `runtime.text` opens them.

Text is UTF-8, with or without a byte order mark, and a line ends with LF, CRLF or CR. Other encodings are refused,
because a wrong guess would silently change passwords and data.
"""

from typing import Final

from quorate.kernel.errors import UsageError

BYTE_ORDER_MARK: Final = "\ufeff"


class BadText(UsageError):
    """A file cannot be read, or is not UTF-8. The message never shows content, which may be a secret."""

    def __init__(self, sentence: str, *, line: int | None = None) -> None:
        super().__init__(sentence)
        self.line = line

    @classmethod
    def from_decoding(cls, error: UnicodeDecodeError, name: str, *, line_count: int = 0) -> "BadText":
        """Return the error for a file, of which `line_count` lines came before the bytes in `error`."""
        line = line_count + len(error.object[: error.end].splitlines())
        return cls(f"{name}, line {line}: the file is not UTF-8 text; save it as UTF-8", line=line)


def decode_text(data: bytes, name: str) -> str:
    """Return the text of a file, with LF as its line end. Raise BadText with `name` and the line."""
    try:
        return data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")
    except UnicodeDecodeError as error:
        raise BadText.from_decoding(error, name) from None
