"""Reads settings that a user has written as in postgresql.conf. The cluster stores values without that syntax.

Source: `guc-file.l` of PostgreSQL, the token STRING and `DeescapeQuotedString`.
"""

import re
from typing import Final

from quorate.kernel.errors import UsageError

_QUOTED: Final = re.compile(r"\s*+'((?:[^'\\\n]|\\.|'')*+)'\s*+(?:#.*)?")
_ESCAPE: Final = re.compile(rb"''|\\([0-7]{1,3})|\\(.)")
_CONTROLS: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t"}


def unquoted(value: str) -> str | None:
    """Return the text of a value that is one string in single quotes; None for any other value."""
    if (found := _QUOTED.fullmatch(value)) is None:
        return None
    try:
        return _ESCAPE.sub(_unescaped, found[1].encode()).decode()
    except UnicodeError:
        return None


def _unescaped(escape: re.Match[bytes]) -> bytes:
    octal, letter = escape.groups()
    if octal:
        return bytes([int(octal, 8) & 0xFF])
    return _CONTROLS.get(letter, letter) if letter else b"'"


def parse_change(argument: str) -> tuple[str, str]:
    """Return the name and the value of NAME=VALUE. Raise UsageError.

    The shell may have removed the quotes, so a value without them keeps its spaces and any `#`. Only a space before
    the equals sign shows that the argument is a whole line of postgresql.conf.
    """
    before, equals, value = argument.partition("=")
    if not equals:
        raise UsageError(f"expected NAME=VALUE, got {argument!r}")
    name = before.strip().lower()
    if value.lstrip().startswith("'"):
        if (text := unquoted(value)) is None:
            raise UsageError(f"{name}: put the whole value in one pair of single quotes, as in 'a, b'; got {value}")
        return name, text
    if before != before.rstrip():
        value = value.partition("#")[0].strip()
    if re.fullmatch(r'"[^",]*+,[^"]*+"', value.strip()):
        raise UsageError(f"{name}: double quotes would make one name of the list {value}; use single quotes")
    return name, value
