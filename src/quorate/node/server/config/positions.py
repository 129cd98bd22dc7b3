"""Finds the line of a key in a TOML text, for error messages. `tomllib` reports lines only for wrong syntax."""

import tomllib
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from quorate.kernel.errors import ConfigError

# A value is parsed again for each of its lines.
_VALUE_LINE_COUNT_MAX: Final = 500


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return the tables of a TOML text. Raise ConfigError with the name of the file and the line."""
    try:
        tables = tomllib.loads(text)
        deque(_dotted_keys(tables), maxlen=0)  # dotted keys nest without the parser's recursion
    except ValueError as cause:  # also for a number with too many digits
        last_line = len(text.rstrip().split("\n"))
        problem = str(cause).replace("at end of document", f"at line {last_line}, the end of the file")
        raise ConfigError(f"{name}: not TOML: {problem}") from cause
    except RecursionError:
        raise ConfigError(f"{name}: not TOML: arrays or tables are nested too deeply") from None
    return tables


@contextmanager
def naming_lines(text: str, name: str, *, lead: str = "unknown key ") -> Iterator[None]:
    """Add the line to a ConfigError of the form "NAME: KEY: …", if the text has the key.

    `lead` may come before the key. For a key that the text lacks, the line is that of its table.
    """
    try:
        yield
    except ConfigError as cause:
        problem = str(cause).removeprefix(f"{name}: ").removeprefix(lead)
        lines = {
            key: line
            for key, line in key_lines(text).items()
            if problem.startswith(key) and problem[len(key) :][:1] in ":;.[ "
        }
        if lines:
            cause.args = (f"{cause} (at line {lines[max(lines, key=len)]})",)
        raise


def key_lines(text: str) -> dict[str, int]:
    """Return the first line of each key and table by its dotted name, up to the first error in the text."""
    found: dict[str, int] = {}
    table, pending = "", list[str]()
    for number, line in enumerate(text.split("\n"), 1):
        pending.append(f"{line}\n")
        try:
            keys = list(_dotted_keys(tomllib.loads("".join(pending))))
        except ValueError, RecursionError:  # the value continues on the next line
            if len(pending) == _VALUE_LINE_COUNT_MAX:
                break
            continue
        is_header = pending[0].lstrip().startswith("[")
        for key in keys:
            found.setdefault(key if is_header else table + key, number - len(pending) + 1)
        table, pending = f"{keys[-1]}." if is_header else table, []
    return found


def _dotted_keys(tree: dict[str, Any]) -> Iterator[str]:
    for key, value in tree.items():
        yield key
        if isinstance(value, dict):
            yield from (f"{key}.{inner}" for inner in _dotted_keys(value))
