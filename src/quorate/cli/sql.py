"""The SQL shell."""

import asyncio
import io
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
from quorate.kernel import BYTE_ORDER_MARK
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.cli.sql_databases import Opener
    from quorate.sql import Connection, Script, Shell

_ARGUMENT = "the argument"
_ONLY_ONE = "give only one of these: statements, --import, --export, --mirror, --upgrade, --activity, --end"
_Show = Callable[[Any], None]
_Name = Annotated[
    str, typer.Argument(metavar="NAME", help="A database, its URL, or a keyspace in ranges with its tables.")
]
_Notation = Annotated[
    Literal["csv", "exact-csv", "jsonl", "spreadsheet"],
    typer.Option("--format", help="--import reads exact-csv back unchanged; spreadsheet has no formulas."),
]
_Batch = Annotated[
    int, typer.Option(help="For large dumps: ignore BEGIN and COMMIT, and commit every N statements.", min=0)
]
_Place = Annotated[
    str | None, typer.Option("--keyspace", help="The keyspace that holds the database: one in ranges, or default.")
]
_Upgrade = Annotated[
    bool, typer.Option("--upgrade", help="Give the database SQL format 2, which earlier clients cannot open.")
]
_Activity = Annotated[
    bool, typer.Option("--activity", help="Show open transactions, waits, slow statements and sizes.")
]
_Dialect = Annotated[
    Literal["sqlite", "postgresql"] | None, typer.Option(help="Default: postgresql for a database of SQL format 2.")
]
_MayDiffer = Annotated[
    bool, typer.Option("--accept-differences", help="Import from PostgreSQL despite its order of text or time zone.")
]
_Table = Annotated[str, typer.Option(help="The table for a CSV file. Default: the name of the file.")]
_Decimal = Annotated[Literal[".", ","] | None, typer.Option(help="The decimal mark, if a CSV file does not show it.")]
_Dates = Annotated[Literal["dmy", "mdy"] | None, typer.Option(help="The order in dates, if it does not show that.")]


@for_clients
def sql(
    access: Access,
    keyspace: _Name = "",
    script: Annotated[str | None, typer.Argument(help="Statements. Default: read them from standard input.")] = None,
    notation: _Notation = "csv",
    dialect: _Dialect = None,
    batch: _Batch = 0,
    place: _Place = None,
    source: Annotated[str | None, typer.Option("--import", help="An SQLite or CSV file, or postgresql://…")] = None,
    target: Annotated[str | None, typer.Option("--export", help="Copy into an SQLite file or postgresql://…")] = None,
    partial: Annotated[bool, typer.Option("--partial", help="With PostgreSQL: omit what cannot be copied.")] = False,
    differ: _MayDiffer = False,
    table: _Table = "",
    decimal: _Decimal = None,
    dates: _Dates = None,
    mirror: Annotated[Path | None, typer.Option(help="Keep this SQLite file current, for reports.")] = None,
    once: Annotated[bool, typer.Option("--once", help="Update the mirror once, and exit.")] = False,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite the tables or the file that exist.")] = False,
    upgrade: _Upgrade = False,
    activity: _Activity = False,
    ended: Annotated[str | None, typer.Option("--end", metavar="ID", help="Roll back this open transaction.")] = None,
    encrypt: Encrypt = None,
    backup_key: BackupKey = "",
) -> None:
    """Run SQL and print CSV, or import, export or mirror a database. A script stops at its first error."""
    from quorate.cli.sql_activity import show_or_end
    from quorate.cli.sql_copies import copy_postgresql, is_postgresql, keep_mirror
    from quorate.cli.sql_databases import copy_csv, copy_file, is_in_ranges, opener, upgrade_database
    from quorate.sql import Script, connect

    copies = [str(one) for one in (source, target, mirror) if one is not None]
    is_server, imports = is_postgresql(source or target or ""), source is not None
    is_csv = imports and not is_server and (table or copies[0].lower().endswith((".csv", ".tsv")))
    for is_wrong, text in (
        (len(copies) + (script is not None or batch > 0) + upgrade + activity + (ended is not None) > 1, _ONLY_ONE),
        (encrypt and (target is None or is_server), "--encrypt needs --export to a file"),
        (replace and not copies, "--replace needs --import or --export, or --mirror"),
        (partial and not is_server, "--partial needs --import or --export with a URL of PostgreSQL"),
        (differ and not (is_server and imports), "--accept-differences needs --import with a URL of PostgreSQL"),
        ((table or decimal or dates) and not is_csv, "--table, --decimal and --dates need --import with a CSV file"),
        (once and mirror is None, "--once needs --mirror"),
        (not keyspace and not activity, "give the NAME of a database; `quorate sql --activity` lists them"),
    ):
        if is_wrong:
            raise UsageError(text)
    if activity or ended is not None:
        asyncio.run(show_or_end(access, keyspace, place, ended, is_json=notation == "jsonl"))
        return
    with ExitStack() as stack:
        db = None if "://" in keyspace else stack.enter_context(access.connect_sync())
        if db is not None and place is None and is_in_ranges(db, keyspace):
            if copies or upgrade or dialect:
                raise UsageError(f"{keyspace} is a keyspace in ranges; name its database: NAME --keyspace {keyspace}")
            tables = connect(db.ranges(keyspace), autocommit=True)
            _run(tables, keyspace, script, _printer(notation), lambda name: Script(tables, name, batch))
            return
        open_ = stack.enter_context(opener(db, keyspace, place, access))
        if upgrade:
            upgrade_database(open_(dialect="postgresql"))
        elif mirror is not None:
            keep_mirror(open_, mirror, replace=replace, is_once=once)
        elif is_server:
            copy_postgresql(open_, copies[0], imports=imports, replace=replace, is_partial=partial, may_differ=differ)
        elif is_csv:
            reading = {"is_exact": notation == "exact-csv", "decimal": decimal or "", "dates": dates or ""}
            copy_csv(open_, Path(copies[0]), table, dialect, replace=replace, **reading)
        elif copies:
            copy_file(open_, Path(copies[0]), imports=imports, replace=replace, key=backup_key, encrypts=encrypt)
        else:
            _run_on_database(open_, dialect, script, notation, batch)


def _run_on_database(open_: "Opener", dialect: str | None, script: str | None, notation: str, batch: int) -> None:
    from quorate.cli.sql_databases import in_dialect, refuse_file_as_input, warn_if_new
    from quorate.sql import DatabaseScript, Shell, csv_exact

    if script is None:
        refuse_file_as_input()
    warn_if_new(database := in_dialect(open_, dialect))
    if notation == "exact-csv" and database._typed:
        database._typed.own_decoder = csv_exact.exact_decoder
    show = _printer(notation)
    shell = Shell(database, show)
    _run(shell, database.name, script, show, lambda name: DatabaseScript(shell, name, batch))


def _run(
    connection: "Connection | Shell", title: str, script: str | None, show: _Show, make: Callable[[str], "Script"]
) -> None:
    from quorate.base.runtime import STANDARD_INPUT, input_lines, lines_of

    if script is not None:
        name, lines = _ARGUMENT, lines_of(io.BytesIO(os.fsencode(script)), _ARGUMENT, keeps_ends=True)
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
    from quorate.sql import Error, Shell
    from quorate.sqlbase.core import SQLITE, split_script

    rules = connection._rules if isinstance(connection, Shell) else SQLITE
    for statement in filter(str.strip, split_script(_prompt(keyspace), rules)):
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
