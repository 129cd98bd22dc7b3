"""The SQL shell."""

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.backup_options import BackupKey, Encrypt
from quorate.cli.output import echo, visible
from quorate.kernel import BYTE_ORDER_MARK, decode_lines
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.sql import Connection, Script, Shell

_ARGUMENT = "the argument"
_Show = Callable[[Any], None]


@for_clients
def sql(
    access: Access,
    keyspace: Annotated[
        str, typer.Argument(metavar="NAME", help="A database, its URL, or a keyspace in ranges with its tables.")
    ] = "",
    script: Annotated[str | None, typer.Argument(help="Statements. Default: read them from standard input.")] = None,
    notation: Annotated[
        Literal["csv", "exact-csv", "jsonl", "spreadsheet"],
        typer.Option("--format", help="exact-csv and jsonl tell NULL from empty text; spreadsheet has no formulas."),
    ] = "csv",
    batch: Annotated[
        int, typer.Option(help="For large dumps: ignore BEGIN and COMMIT, and commit every N statements.", min=0)
    ] = 0,
    place: Annotated[
        str | None, typer.Option("--keyspace", help="The keyspace that holds the database: one in ranges, or default.")
    ] = None,
    source: Annotated[Path | None, typer.Option("--import", help="Copy this SQLite file into the database.")] = None,
    target: Annotated[Path | None, typer.Option("--export", help="Copy the database into this SQLite file.")] = None,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite the tables or the file that exist.")] = False,
    upgrade: Annotated[
        bool, typer.Option("--upgrade", help="Give the database SQL format 2, which earlier clients cannot open.")
    ] = False,
    activity: Annotated[
        bool, typer.Option("--activity", help="Show open transactions, waits, slow statements and sizes.")
    ] = False,
    ended: Annotated[str | None, typer.Option("--end", metavar="ID", help="Roll back this open transaction.")] = None,
    encrypt: Encrypt = False,
    backup_key: BackupKey = "",
) -> None:
    """Run SQL and print CSV, or import or export an SQLite file. A script stops at its first error."""
    from quorate.api import connect_sync
    from quorate.cli.sql_activity import show_or_end
    from quorate.cli.sql_databases import (
        copy_file,
        is_in_ranges,
        opened,
        refuse_file_as_input,
        upgrade_database,
        warn_if_new,
    )
    from quorate.sql import DatabaseScript, Script, Shell, connect

    copies = [one for one in (source, target) if one is not None]
    if len(copies) + (script is not None or batch > 0) + upgrade + activity + (ended is not None) > 1:
        raise UsageError("give only one of these: statements, --import, --export, --upgrade, --activity, --end")
    if encrypt and target is None:
        raise UsageError("--encrypt needs --export")
    if replace and not copies:
        raise UsageError("--replace needs --import or --export")
    if not keyspace and not activity:
        raise UsageError("give the NAME of a database; `quorate sql --activity` lists them")
    if activity or ended is not None:
        asyncio.run(show_or_end(access, keyspace, place, ended, is_json=notation == "jsonl"))
        return
    show = _printer(notation)
    with ExitStack() as stack:
        db = None if "://" in keyspace else stack.enter_context(connect_sync(f"quorate://{access.at}", **access.login))
        if db is not None and place is None and is_in_ranges(db, keyspace):
            if copies:
                raise UsageError(
                    f"{keyspace} is a keyspace in ranges, but files need a database: NAME --keyspace {keyspace}"
                )
            if upgrade:
                raise UsageError(f"{keyspace} is a keyspace in ranges; name its database: NAME --keyspace {keyspace}")
            tables = connect(db.ranges(keyspace), autocommit=True)
            _run(tables, keyspace, script, show, lambda name: Script(tables, name, batch))
            return
        database = stack.enter_context(opened(db, keyspace, place, access, is_typed=upgrade))
        if upgrade:
            upgrade_database(database)
        elif copies:
            copy_file(
                database, copies[0], imports=source is not None, replace=replace, key=backup_key, encrypts=encrypt
            )
        else:
            if script is None:
                refuse_file_as_input()
            warn_if_new(database)
            shell = Shell(database, show)
            _run(shell, database.name, script, show, lambda name: DatabaseScript(shell, name, batch))


def _run(
    connection: "Connection | Shell", title: str, script: str | None, show: _Show, make: Callable[[str], "Script"]
) -> None:
    from quorate.runtime import STANDARD_INPUT, input_lines

    if script is not None:
        name, lines = _ARGUMENT, decode_lines([os.fsencode(script)], _ARGUMENT, keeps_ends=True)
    elif sys.stdin.isatty():
        _converse(connection, title, show)
        return
    else:
        name, lines = STANDARD_INPUT, input_lines(keeps_ends=True)
    running = make(name)
    try:
        for cursor in running.run(lines):
            show(cursor)
    except (KeyboardInterrupt, OSError, UnicodeEncodeError) as cause:
        echo(f"stopped: {str(cause) or 'interrupted'}. {running.outcome()}", err=True)
        raise typer.Exit(130 if isinstance(cause, KeyboardInterrupt) else 1) from cause


def _printer(notation: str) -> _Show:
    from quorate.sql import OUTPUT_FORMATS

    # Without the mark, Excel reads the file as Windows-1252.
    start = BYTE_ORDER_MARK if notation == "spreadsheet" else ""
    encoding = sys.stdout.encoding if notation == "csv" else "utf-8"
    is_terminal = sys.stdout.isatty()  # a pipe or file gets the exact data

    def show(cursor: Any) -> None:
        nonlocal start
        if cursor.description:
            for line in OUTPUT_FORMATS[notation]([column[0] for column in cursor.description], cursor):
                shown = visible(line.replace("\r\n", "\n")) if is_terminal else line
                sys.stdout.buffer.write((start + shown).encode(encoding))
                start = ""
            sys.stdout.buffer.flush()

    return show


def _converse(connection: "Connection | Shell", keyspace: str, show: _Show) -> None:
    from quorate.sql import Error, split_statements

    for statement in split_statements(_prompt(keyspace)):
        try:
            if cursor := connection.execute(statement):
                show(cursor)
        except Error as cause:
            echo(f"error: {cause}", err=True)
    if connection.in_transaction:
        raise UsageError("the input ended without COMMIT; the open transaction was rolled back")


def _prompt(keyspace: str) -> Iterator[str]:
    echo("End each statement with a semicolon. Ctrl-D exits.")
    with suppress(EOFError):
        while True:
            yield input(f"{keyspace}> ") + "\n"
