"""How the commands that show what is slow ask a node, and print their tables."""

from collections.abc import Iterable, Sequence
from typing import Annotated, Any, Final, TypeAlias

import msgspec
import typer
from rich.table import Column, Table
from rich.text import Text

from quorate.cli.access import KNOCK_TIMEOUT_S, Access
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_info, node_accesses
from quorate.kernel.errors import Refused

AsJson: TypeAlias = Annotated[bool, typer.Option("--json", help="Print one JSON object, for scripts.")]

COMMAND: Final = (b"POSTGRESQL", b"ACTIVITY")
TIMEOUT_S: Final = 30.0


def able_access(access: Access) -> Access:
    """Return the access to a node that can show the activity. Raise Refused if there is none."""
    status, info = ask_info(access)
    if "," not in access.at and status["node"] in info.ports and _is_able(access):
        return access
    for node, other in node_accesses(access).items():
        if node in info.ports and _is_able(other):
            return other
    raise Refused("no node that runs PostgreSQL answers")


def _is_able(access: Access) -> bool:
    try:
        access.ask(*COMMAND, b"HISTORY", timeout=KNOCK_TIMEOUT_S)
    except Refused as cause:
        if "this node runs no PostgreSQL" in str(cause):
            return False
        raise
    return True


def ask(access: Access, *args: bytes) -> Any:
    """Return the reply to a subcommand of ACTIVITY."""
    return able_access(access).ask(*COMMAND, *args, timeout=TIMEOUT_S)


def echo_json(facts: object) -> None:
    """Print facts as an object."""
    echo(msgspec.json.format(msgspec.json.encode(facts)))


def print_table(titles: Sequence[str], rows: Iterable[Sequence[str]], when_empty: str = "") -> None:
    """Print a table. A title that ends with ">" is that of numbers."""
    columns = [Column(title.rstrip(">"), justify="right" if title.endswith(">") else "left") for title in titles]
    table = Table(*columns, box=None, pad_edge=False)
    for cells in rows:
        table.add_row(*(Text(one_line(cell)) for cell in cells))
    Console().print(table if table.row_count or not when_empty else when_empty)


def one_line(text: str) -> str:
    """Applications choose these texts, so the terminal must not interpret them. A line break could fake a row."""
    return " ".join("".join(letter if letter.isprintable() else " " for letter in text).split())


def size_text(size_bytes: float) -> str:
    """Return a size with a unit that suits it."""
    for unit, bit_count in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size_bytes >= 1 << bit_count:
            return f"{size_bytes / (1 << bit_count):,.1f} {unit}"
    return f"{size_bytes:.0f} B"


def duration_text(duration_s: float) -> str:
    """Return a time with a unit that suits it."""
    for unit, unit_s, least_s in (("d", 86_400, 172_800), ("h", 3_600, 7_200), ("min", 60, 120), ("s", 1, 1)):
        if duration_s >= least_s:
            return f"{duration_s / unit_s:,.1f} {unit}"
    return f"{1_000 * duration_s:,.2f} ms"
