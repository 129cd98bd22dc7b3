"""Writes docs/reference/commands.md from the commands and the help texts of their options.

python tools/commands_page.py          writes the page
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

from quorate.cli import app

PAGE = Path(__file__).parents[1] / "docs" / "reference" / "commands.md"
# An option that this many commands have, with the same meaning, is described once.
COMMON_OPTION_COUNT = 15
HEAD = """# Commands

Every command of `quorate`, with its options. `--help` adds the details and the defaults, and
[Exit status](exit-status.md) says what a script can conclude. `python tools/commands_page.py` writes this page.
"""


def commands_of(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield name, command
    for word, inner in getattr(command, "commands", {}).items():
        yield from commands_of(f"{name} {word}", inner)


def plain(text: str) -> str:
    """Return a help text as one line of Markdown that shows it unchanged."""
    parts = " ".join(text.replace("\\[", "[").split()).replace("|", "\\|").split("`")
    parts[::2] = [part.translate({ord(sign): f"\\{sign}" for sign in "<*[_"}) for part in parts[::2]]
    return "`".join(parts)


def rows_of(command: Any) -> Iterator[str]:
    for parameter in command.params:
        if parameter.name != "_help":
            is_argument = parameter.param_type_name == "argument"
            labels = [parameter.name.upper()] if is_argument else [*parameter.opts, *parameter.secondary_opts]
            labels += [parameter.envvar] if parameter.envvar else []
            yield f"| {', '.join(f'`{label}`' for label in labels)} | {plain(parameter.help or '')} |"


def table(rows: list[str]) -> list[str]:
    return ["| option | meaning |", "|---|---|", *rows, ""] if rows else []


def page() -> str:
    """Return the page."""
    commands = dict(commands_of("quorate", typer.main.get_command(app)))
    counts = Counter(row for command in commands.values() for row in rows_of(command))
    common = [row for row, count in counts.items() if count >= COMMON_OPTION_COUNT]
    lines = [HEAD, "## Options of the commands that connect to a cluster\n", *table(common)]
    for name, command in commands.items():
        summary = plain((command.help or "").partition("\n\n")[0])
        lines += [f"{'###' if name.count(' ') > 1 else '##'} `{name}`\n", f"{summary}\n"]
        lines += table([row for row in rows_of(command) if row not in common])
    return "\n".join(lines)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
