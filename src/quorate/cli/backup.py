"""Commands for online backups of keyspaces in ranges."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Final

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.arguments import check_paths
from quorate.kernel.errors import UsageError

app = typer.Typer(help="Save a keyspace in ranges while it serves; restore it to a point in time.")

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIME: Final = "a commit time, or a time with a zone such as 2026-05-01T12:00:00Z"


@app.command()
@for_clients
def save(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")],
    file: Annotated[Path, typer.Argument(help="The file to write; must not exist.")],
    as_of: Annotated[str | None, typer.Option(help=f"Save the data as of {_TIME}.")] = None,
    after: Annotated[Path | None, typer.Option(help="Save only the writes after this backup.")] = None,
) -> None:
    """Save a consistent backup, full or incremental."""
    from quorate.api import connect, save_backup

    async def go(time: int | None) -> int:
        async with connect(f"quorate://{access.at}", **access.login) as db:
            return await save_backup(db.ranges(keyspace), file, as_of=time, after=after)

    check_paths(file)
    _report(f"saved {keyspace}", asyncio.run(go(_parse_time(as_of))))


@app.command()
@for_clients
def restore(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a declared, empty keyspace in ranges.")],
    files: Annotated[list[Path], typer.Argument(help="A full backup and its increments, in any order.")],
    until: Annotated[str | None, typer.Option(help=f"Leave out the writes after {_TIME}.")] = None,
) -> None:
    """Verify backups, then write them to an empty keyspace."""
    from quorate.api import connect, restore_backup

    async def go(time: int | None) -> int:
        async with connect(f"quorate://{access.at}", **access.login) as db:
            return await restore_backup(db.ranges(keyspace), files, until=time)

    _report(f"restored {keyspace}", asyncio.run(go(_parse_time(until))))


def _parse_time(text: str | None) -> int | None:
    if text is None:
        return None
    try:
        moment = _EPOCH + timedelta(microseconds=int(text)) if text.isdigit() else datetime.fromisoformat(text)
        return (moment - _EPOCH) // timedelta(microseconds=1)
    except (TypeError, ValueError, OverflowError):
        raise UsageError(f"expected {_TIME}, got {text!r}") from None


def _report(what: str, time: int) -> None:
    from quorate.client import format_time

    typer.echo(f"{what} as of {format_time(time)}")
