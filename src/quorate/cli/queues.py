"""The command that shows queues and handles their dead letters."""

import functools
import json
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from quorate.cli.access import Access, for_clients, listing
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.kernel.errors import Refused, UsageError

if TYPE_CHECKING:
    from quorate.services import Client, Queue


@for_clients
def queues(
    access: Access,
    name: Annotated[str, typer.Argument(help="Print the dead letters of this queue, as lines of JSON.")] = "",
    retry: Annotated[list[int] | None, typer.Option(help="First run this dead letter again; may be repeated.")] = None,
    discard: Annotated[list[int] | None, typer.Option(help="First remove this dead letter; may be repeated.")] = None,
    *,
    cancel: Annotated[list[int] | None, typer.Option(help="First cancel this waiting job; may be repeated.")] = None,
    pause: Annotated[bool | None, typer.Option("--pause/--resume", help="Start no jobs or ticks, or go on.")] = None,
) -> None:
    """Show the numbers of jobs in all queues, or the dead letters of one queue."""
    if (retry or discard or cancel or pause is not None) and not name:
        raise UsageError("--retry, --discard, --cancel, --pause and --resume need the name of a queue")

    async def change_and_show(db: "Client") -> None:
        from quorate.services import operating

        queue = db.queue(name)
        if not await db.execute("EXISTS", queue.key):  # a user of this queue may not list the others
            raise UsageError(f"there is no queue {name!r}; `quorate queues` lists them")
        cancel_waiting = functools.partial(operating.cancel_job, running=False)
        for change, ids in ((operating.retry_job, retry), (operating.discard_job, discard), (cancel_waiting, cancel)):
            for job_id in ids or ():
                await change(queue, job_id)
        if pause is None:
            await _show_failed(queue)
        else:
            await operating.set_paused(db, name, is_paused=pause)

    with listing("queue", name):
        access.run(change_and_show if name else _show_counts)


async def _show_counts(db: "Client") -> None:
    from quorate.services import Counts

    table = Table("queue", *Counts._fields, box=None)
    for name in await db.queue_names():
        try:
            title = f"{name} (paused)" if await db.queue(name).is_paused() else name
            table.add_row(title, *(f"{count:,}" for count in await db.queue(name).counts()))
        except Refused as error:  # it is damaged or being deleted
            echo(f"{name}: {error}", err=True)
    Console().print(table)


async def _show_failed(queue: "Queue") -> None:
    from quorate.base.payloads import decode_for_display, encode

    async for job in queue.failed():
        echo(json.dumps(decode_for_display(encode(job._asdict(), "the job", is_limited=False), "the job")))
