"""Commands for a repository to which a copy of its cluster has written."""

from contextlib import closing
from typing import TYPE_CHECKING, Annotated, cast

import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.backup_options import BackupKey, RepositoryArgument, open_for_writing
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.client import Database, RemoteExecutor


def owner(
    location: RepositoryArgument,
    choose: Annotated[int | None, typer.Option(help="Make this history the owner, and end the alert.")] = None,
    backup_key: BackupKey = "",
) -> None:
    """Show which clusters have written to a repository, or choose the one that a restore takes."""
    from quorate.node import backups

    histories = backups.Histories(open_for_writing(location, backup_key))
    if choose is not None:
        histories.choose(choose)
    record = histories.read()
    if not record.histories:
        histories.root.numbers()  # reports a wrong location
        echo("no owner is recorded: these are backups of stopped nodes, or of an earlier release")
    for history in record.histories:
        echo(str(history))
        try:
            for line in backups.Timeline(histories.repository(history.number)).describe():
                echo(f"  {line}")
        except UsageError as cause:
            echo(f"  {cause}")


@for_admin
def detach(
    access: Access,
    location: RepositoryArgument,
    force: Annotated[bool, typer.Option("--force", help="Also if the cluster looks like the owner.")] = False,
    backup_key: BackupKey = "",
) -> None:
    """Turn a running copy into a cluster of its own, which never writes to this repository again. Its data stays."""
    from quorate.node import backups

    ownership = backups.Ownership(open_for_writing(location, backup_key), echo)

    async def run(db: "Database") -> None:
        with closing(backups.Source(cast("RemoteExecutor", db.executor))) as source:
            await ownership.detach(source, is_forced=force)

    access.run(run)
    echo("this cluster now has a history of its own; give it another repository under [backups], or none")
