"""The command that shows queues and handles their dead letters."""

import json
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from quorate.cli.access import Access, for_clients, listing
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.kernel.errors import Refused, UsageError

if TYPE_CHECKING:
    from quorate.services import Client


@for_clients
def queues(
    access: Access,
    name: Annotated[str, typer.Argument(help="Print the dead letters of this queue, as lines of JSON.")] = "",
    retry: Annotated[list[int] | None, typer.Option(help="First run this dead letter again; may be repeated.")] = None,
    discard: Annotated[list[int] | None, typer.Option(help="First remove this dead letter; may be repeated.")] = None,
) -> None:
    """Show the numbers of jobs in all queues, or the dead letters of one queue."""
    if (retry or discard) and not name:
        raise UsageError("--retry and --discard need the name of a queue")
    with listing("queue", name):
        access.run(lambda db: _show_failed(db, name, retry or [], discard or []) if name else _show_counts(db))


async def _show_counts(db: "Client") -> None:
    from quorate.services import Counts

    table = Table("queue", *Counts._fields, box=None)
    for name in await db.queue_names():
        try:
            table.add_row(name, *(f"{count:,}" for count in await db.queue(name).counts()))
        except Refused as error:  # it is damaged or being deleted
            echo(f"{name}: {error}", err=True)
    Console().print(table)


async def _show_failed(db: "Client", name: str, retry: list[int], discard: list[int]) -> None:
    from quorate.base.payloads import decode_for_display, encode

    queue = db.queue(name)
    if not await db.execute("EXISTS", queue.key):  # a user of this queue may not list the others
        raise UsageError(f"there is no queue {name!r}; `quorate queues` lists them")
    for change, ids in ((queue.retry, retry), (queue.discard, discard)):
        for job_id in ids:
            if not await change(job_id):
                raise UsageError(f"the queue {name!r} has no dead letter {job_id}")
    async for job in queue.failed():
        echo(json.dumps(decode_for_display(encode(job._asdict(), "the job", is_limited=False), "the job")))
