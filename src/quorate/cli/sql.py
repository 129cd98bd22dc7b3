"""The SQL shell."""

import csv
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated

import typer

from quorate.cli.access import Access, for_clients
from quorate.kernel.errors import UsageError


@for_clients
def sql(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")],
    script: Annotated[str | None, typer.Argument(help="Statements. Default: read them from standard input.")] = None,
) -> None:
    """Run SQL on a keyspace in ranges and print CSV. A script stops at its first error."""
    from quorate.api import connect_sync
    from quorate.sql import Error, connect, split_statements

    is_interactive = script is None and sys.stdin.isatty()
    lines = _prompt(keyspace) if is_interactive else sys.stdin if script is None else [script]
    output = csv.writer(sys.stdout, lineterminator="\n")
    with connect_sync(f"quorate://{access.at}", **access.login) as db:
        connection = connect(db.ranges(keyspace), autocommit=True)
        for statement in split_statements(lines):
            try:
                cursor = connection.execute(statement)
                if cursor.description:
                    output.writerows([[column[0] for column in cursor.description], *cursor])
            except Error as cause:
                if not is_interactive:
                    raise
                typer.echo(f"error: {cause}", err=True)
        if connection.in_transaction:
            raise UsageError("the input ended without COMMIT; the open transaction was rolled back")


def _prompt(keyspace: str) -> Iterator[str]:
    typer.echo("End each statement with a semicolon. Ctrl-D exits.")
    with suppress(EOFError):
        while True:
            yield input(f"{keyspace}> ") + "\n"
