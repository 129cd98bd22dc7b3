"""The SQL shell."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from quorate.cli.access import Access, for_clients
from quorate.kernel import BYTE_ORDER_MARK, decode_lines
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.sql import Connection, Cursor

_ARGUMENT = "the argument"


@for_clients
def sql(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")],
    script: Annotated[str | None, typer.Argument(help="Statements. Default: read them from standard input.")] = None,
    notation: Annotated[
        Literal["csv", "exact-csv", "jsonl", "spreadsheet"],
        typer.Option("--format", help="exact-csv and jsonl tell NULL from empty text; spreadsheet has no formulas."),
    ] = "csv",
    batch: Annotated[
        int, typer.Option(help="For large dumps: ignore BEGIN and COMMIT, and commit every N statements.", min=0)
    ] = 0,
) -> None:
    """Run SQL on a keyspace in ranges and print CSV. A script stops at its first error."""
    from quorate.api import connect_sync
    from quorate.runtime import STANDARD_INPUT, input_lines
    from quorate.sql import Script, connect

    show = _printer(notation)
    with connect_sync(f"quorate://{access.at}", **access.login) as db:
        connection = connect(db.ranges(keyspace), autocommit=True)
        if script is not None:
            name, lines = _ARGUMENT, decode_lines([os.fsencode(script)], _ARGUMENT, keeps_ends=True)
        elif sys.stdin.isatty():
            _converse(connection, keyspace, show)
            return
        else:
            name, lines = STANDARD_INPUT, input_lines(keeps_ends=True)
        running = Script(connection, name, batch)
        try:
            for cursor in running.run(lines):
                show(cursor)
        except (KeyboardInterrupt, OSError, UnicodeEncodeError) as cause:
            typer.echo(f"stopped: {str(cause) or 'interrupted'}. {running.outcome()}", err=True)
            raise typer.Exit(130 if isinstance(cause, KeyboardInterrupt) else 1) from cause


def _printer(notation: str) -> Callable[["Cursor"], None]:
    from quorate.sql import OUTPUT_FORMATS

    # Without the mark, Excel reads the file as Windows-1252.
    start = BYTE_ORDER_MARK if notation == "spreadsheet" else ""
    encoding = sys.stdout.encoding if notation == "csv" else "utf-8"

    def show(cursor: "Cursor") -> None:
        nonlocal start
        if cursor.description:
            for line in OUTPUT_FORMATS[notation]([column[0] for column in cursor.description], cursor):
                sys.stdout.buffer.write((start + line).encode(encoding))
                start = ""
            sys.stdout.buffer.flush()

    return show


def _converse(connection: "Connection", keyspace: str, show: Callable[["Cursor"], None]) -> None:
    from quorate.sql import Error, split_statements

    for statement in split_statements(_prompt(keyspace)):
        try:
            show(connection.execute(statement))
        except Error as cause:
            typer.echo(f"error: {cause}", err=True)
    if connection.in_transaction:
        raise UsageError("the input ended without COMMIT; the open transaction was rolled back")


def _prompt(keyspace: str) -> Iterator[str]:
    typer.echo("End each statement with a semicolon. Ctrl-D exits.")
    with suppress(EOFError):
        while True:
            yield input(f"{keyspace}> ") + "\n"
