"""Prints lines that may contain the text of users. Commands use `echo`, or `console.py` for tables and colours."""

import io
import sys
from typing import Final

import typer

# Written as in JSON, so that a line of JSON keeps its meaning.
_ESCAPES: Final = {code: f"\\u{code:04x}" for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\t\n"}


def visible(text: str) -> str:
    """Return text with its control characters escaped. A terminal would obey them, and typer and rich drop some."""
    return text.translate(_ESCAPES)


def echo(message: object, *, err: bool = False) -> None:
    """Print a line to standard output or standard error."""
    typer.echo(visible(message.decode() if isinstance(message, bytes) else str(message)), err=err)  # noqa: TID251


def escape_unencodable() -> None:
    """Make standard output escape the characters that its encoding lacks, as standard error does."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
