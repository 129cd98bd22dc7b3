"""The values of PostgreSQL's strings and quoted names (sections 4.1.1 and 4.1.2 of its manual)."""

import re
import string
import sys
from typing import Final

from quorate.sqlbase.core import SqlToken
from quorate.sqlbase.values import sql_error

_ESCAPE: Final = re.compile(
    rb"''|((?:\\u[0-9a-fA-F]{4}|\\U[0-9a-fA-F]{8})+)|\\(?:([0-7]{1,3})|x([0-9a-fA-F]{1,2})|(.))", re.DOTALL
)
_CODE: Final = re.compile(r"[0-9a-fA-F]{4}|\+[0-9a-fA-F]{6}")
_CONTROLS: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t"}


def value_of(token: SqlToken) -> str:
    """Return the text of a string or a quoted name. One that begins with U& also needs `with_code_points`."""
    quote = token.text
    opening = token.opening
    mark = opening[-1]
    if mark == "$":
        return quote[len(opening) : -len(opening)]
    if mark != "'":
        return quote[len(opening) : -1].replace(mark * 2, mark)
    if opening not in ("e'", "E'"):
        return "".join(part.replace("''", "'") for part in token.string_parts())
    data = b"".join(_ESCAPE.sub(_unescaped, part.encode()) for part in token.string_parts())
    try:
        return data.replace(b"\0", b"\xff").decode()
    except UnicodeDecodeError:
        raise sql_error("22021", f"the escapes in {quote[:80]} give a zero byte or invalid UTF-8") from None


def _unescaped(found: re.Match[bytes]) -> bytes:
    codes, octal, hexadecimal, other = found.groups()
    if codes:
        return _paired("".join(_character(int(one[1:], 16)) for one in codes.split(b"\\")[1:])).encode()
    if octal:
        return bytes([int(octal, 8) % 256])
    if hexadecimal:
        return bytes([int(hexadecimal, 16)])
    if other in (b"u", b"U"):
        raise sql_error("22025", r"invalid Unicode escape; write \uXXXX or \UXXXXXXXX")
    return _CONTROLS.get(other, other or b"'")


def with_code_points(text: str, escape: str) -> str:
    """Replace the escapes of a string or name that begins with U&."""
    if len(escape.encode()) != 1 or escape in f"{string.hexdigits}{string.whitespace}+'\"":
        raise sql_error("42601", f"invalid Unicode escape character {escape!r}")
    pieces = []
    start = 0
    while (at := text.find(escape, start)) >= 0:
        pieces.append(text[start:at])
        if text.startswith(escape, at + 1):
            pieces.append(escape)
            start = at + 2
        elif code := _CODE.match(text, at + 1):
            pieces.append(_character(int(code[0], 16)))
            start = code.end()
        else:
            raise sql_error("42601", f"invalid Unicode escape; write {escape}XXXX or {escape}+XXXXXX")
    return _paired("".join(pieces) + text[start:])


def _character(code: int) -> str:
    if not 0 < code <= sys.maxunicode:
        raise sql_error("42601", f"invalid Unicode escape value {code:X}")
    return chr(code)


def _paired(text: str) -> str:
    try:
        return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le")
    except UnicodeDecodeError:
        raise sql_error("42601", "invalid Unicode surrogate pair") from None
