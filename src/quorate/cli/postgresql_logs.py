"""`quorate postgresql logs`: the log of a server, without a login on its machine."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.cli.postgresql_activity import COMMAND, TIMEOUT_S, able_access
from quorate.postgresql.activity.facts import LogPart

if TYPE_CHECKING:
    from quorate.services import Client

_PAUSE_S: Final = 0.5


@for_admin
def logs(
    access: Access,
    node: Annotated[
        int | None, typer.Option(help="The node of the server. Default: that of the primary.", min=1)
    ] = None,
    lines: Annotated[int, typer.Option("--lines", "-n", help="The number of lines.", min=0, max=10_000)] = 100,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on printing new lines, until Ctrl-C.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object for each line, for scripts.")] = False,
) -> None:
    """Print the last lines of the log of a PostgreSQL server, also of one that does not start."""

    async def read(db: "Client", wanted: int, *args: bytes) -> LogPart:
        reply = await db.executor.admin([*COMMAND, b"LOG", b"%d" % wanted, *args])
        part = msgspec.json.decode(reply, type=LogPart)
        if not wanted:
            echo(f"note: this is the log of node {part.node}", err=True)
        for line in part.lines:
            echo(msgspec.json.encode({"node": part.node, "line": line}) if as_json else line)
        return part

    async def read_all(db: "Client") -> None:
        part = await read(db, node or 0, b"%d" % lines)
        while follow:
            await asyncio.sleep(_PAUSE_S)
            part = await read(db, part.node, b"AFTER", part.cursor.encode())

    with contextlib.suppress(KeyboardInterrupt):
        able_access(access).run(read_all, timeout=TIMEOUT_S)
