"""`quorate cluster owner`."""

from typing import Annotated

import typer

from quorate.base.common.projects import OWNER_KEY, UNDECIDED, digest_of_project
from quorate.base.common.queue_messages import HEADER_PREFIX
from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.client import Database
from quorate.kernel.errors import UsageError


async def _has_keys(db: Database, prefix: bytes) -> bool:
    return bool([item async for item in db.scan(prefix, limit=1)])


@for_admin
def owner(
    project: Annotated[str, typer.Argument(help="The name at the end of the application's URL, such as shop.")],
    access: Access,
    force: Annotated[
        bool, typer.Option("--force", help="Also replace another owner, or choose a project that has no tasks.")
    ] = False,
) -> None:
    """Choose the project that keeps the workflows, queues, streams and locks that are stored without a project."""
    chosen = digest_of_project(project).encode()
    recorded = access.run(lambda db: db.get(OWNER_KEY))
    if recorded != chosen and not force:
        if recorded not in (None, UNDECIDED):
            raise UsageError(
                f"another project is the owner. With --force, {project!r} takes over that project's runs, jobs and "
                "locks, and no longer sees its own; stop the processes of both first"
            )
        queues = HEADER_PREFIX + f"{{{project}:".encode()
        if not access.run(lambda db: _has_keys(db, queues)):
            raise UsageError(f"the project {project!r} has no queue of tasks here; correct the name, or add --force")
    access.run(lambda db: db.put(OWNER_KEY, chosen))
    echo(f"{project} is the owner. Restart the processes of all other projects, which then use names of their own.")
