"""What `quorate sql` does only for databases: finds them, and copies files."""

import io
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, TypeAlias

import typer
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn

from quorate import api, sql
from quorate.base.runtime import encryption
from quorate.cli.access import Access
from quorate.cli.backup_options import export_keys
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.kernel.errors import Denied, Refused, UsageError
from quorate.sql.files import checked_file, copy_database
from quorate.sqlbase.core import formats

Opener: TypeAlias = Callable[..., sql.Database]
"""Opens a connection, which ends with the command. Its keywords replace those of the URL."""


def is_in_ranges(db: api.SyncDatabase, name: str) -> bool:
    """Return whether a name is that of a keyspace in ranges which this user may use."""
    try:
        db.ranges(name).ranges()
    except Denied, Refused, UsageError:
        return False
    return True


@contextmanager
def opener(db: api.SyncDatabase | None, name: str, keyspace: str | None, access: Access) -> Iterator[Opener]:
    """Find a database by its name, or without a client by its URL. Errors of SQLite become those of the command."""
    options: dict[str, Any] = {"isolation_level": None}
    with ExitStack() as stack:
        if db is None:
            options |= api.connection_options(name)
            location = sql.parse_url(name)
            login: dict[str, Any] = access.login | location.options
            db = stack.enter_context(
                api.open_sync(location.directory) if location.directory else api.connect_sync(location.cluster, **login)
            )
            name, keyspace = location.name, keyspace or location.keyspace
        source = db.ranges(keyspace) if keyspace and keyspace != "default" else db
        try:
            yield lambda **own: stack.enter_context(closing(sql.open(source, name, **options | own)))
        except sqlite3.Error as cause:
            raise sql.reported(cause) from cause.__cause__


@contextmanager
def opened(db: api.SyncDatabase | None, name: str, keyspace: str | None, access: Access) -> Iterator[sql.Database]:
    """Like `opener`, for one connection."""
    with opener(db, name, keyspace, access) as open_:
        yield open_()


def in_dialect(open_: Opener, dialect: str | None) -> sql.Database:
    """Open a connection for statements. By default they mean what they mean for the application of the database."""
    if dialect is None:
        database = open_()
        [(mark,)] = database.execute("PRAGMA application_id").fetchall()
        if mark not in formats.MARKED_FORMATS:
            return database
    return open_(dialect=dialect or "postgresql")


def for_copy(open_: Opener, *, must_exist: bool) -> sql.Database:
    """Open a connection without an isolation level, and without the limits that a URL sets for an application."""
    database = open_(dialect="sqlite", isolation=None, isolation_level=None, statement_timeout=None, idle_timeout=None)
    if must_exist and not size_bytes(database):
        raise UsageError(f"there is no database {database.name!r}; nothing was written")
    return database


def refuse_file_as_input() -> None:
    """Raise UsageError if standard input is an SQLite file, which would be reported as text in a wrong encoding."""
    stream = sys.stdin.buffer
    if isinstance(stream, io.BufferedReader) and not stream.isatty() and stream.peek().startswith(b"SQLite format 3\0"):
        raise UsageError("standard input is an SQLite file, not a script; give it with --import FILE")


def warn_if_new(database: sql.Database) -> None:
    """Report a database that does not exist yet, because its name may be mistyped."""
    if not size_bytes(database):
        echo(f"note: there is no database {database.name!r} yet; the first write creates it", err=True)


def size_bytes(database: sql.Database) -> int:
    """Return the size of a database; 0 if it does not exist."""
    size: int = database.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").fetchone()[0]
    return size


def upgrade_database(database: sql.Database) -> None:
    """Give the database of a typed connection format 2, and report what has changed."""
    from quorate.sql import _typed

    if not size_bytes(database):
        raise UsageError(f"there is no database {database.name!r}")
    database.execute("BEGIN")
    with database:
        _typed.lock_database(database)
        with _typed.keeping_generated_values(database, "drop it, and add it again afterwards"):
            changed = _typed.upgrade(database)
    echo(f"{database.name} has SQL format 2; upgraded tables: {', '.join(changed) or 'none'}")
    if left := _typed.untyped_columns(database._catalog()):
        echo(
            f"note: {len(left)} columns, such as {left[-1]}, work as before, because their types need the models or "
            "untyped SQL uses them; see docs/sql/upgrading-tables.md",
            err=True,
        )


def _offers_row_locks(database: sql.Database) -> bool:
    """Return False for a cluster below format 4."""
    try:
        database._file.session.cluster_format()
    except Refused:
        return False
    return True


def copy_csv(open_: Opener, path: Path, table: str, dialect: str | None, **options: Any) -> None:
    """Import a CSV file into a table, by default one with the name of the file."""
    from quorate.sql import csv_import

    table = table or path.stem.lower()
    if dialect is None and options["is_exact"] and csv_import.needs_types(path):
        dialect = "postgresql"
    database = in_dialect(open_, dialect)
    if database.isolation is None and _offers_row_locks(database):
        database = open_(dialect="sqlite", isolation="read committed", statement_timeout=0)
    count = csv_import.import_csv(database, path, table, report=echo, **options)
    echo(f"copied {count:,} row{'s' * (count != 1)} from {path} into the table {table}")


def _replace_by_file(database: sql.Database, path: Path, report: Callable[[int, int], object]) -> None:
    from quorate.sql import _undo

    with checked_file(path) as source:
        try:
            if not size_bytes(database):
                copy_database(source, database, report)
                return
            notes = _undo.replace_database(source, database, report).notes
        except sqlite3.DatabaseError as cause:
            # SQLite also calls a schema corrupt if it needs a function of the application.
            if getattr(cause, "sqlite_errorcode", 0) != sqlite3.SQLITE_CORRUPT:
                raise
            copy_database(source, database, report)
            echo(f"warning: ids may repeat, because their positions cannot be read: {cause}", err=True)
            return
    for note in ("ids and sequences continue; waiting jobs may refer to rows that are gone", *notes):
        echo(f"note: {note}", err=True)


def copy_file(open_: Opener, path: Path, *, imports: bool, replace: bool, key: str, encrypts: bool | None) -> None:
    """Import or export a file. Progress goes to standard error: a bar on a terminal, otherwise a line per tenth."""
    database = for_copy(open_, must_exist=not imports)
    console, total, shown_tenths = Console(stderr=True), 0, 0
    columns = TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn(), TimeRemainingColumn()
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as bar:
        task = bar.add_task("checking" if imports else "copying", total=None)

        def report(done_bytes: int, total_bytes: int) -> None:
            nonlocal total, shown_tenths
            total = total_bytes
            bar.update(task, description="copying", completed=done_bytes, total=total_bytes)
            if not console.is_terminal and done_bytes < total and (tenths := 10 * done_bytes // total) > shown_tenths:
                shown_tenths = tenths
                echo(f"copied {done_bytes:,} of {total:,} bytes", err=True)

        try:
            keys = export_keys(key, encrypts=encrypts)
            with (
                encryption.decrypted(path, key)
                if imports
                else encryption.encrypting(path, keys, replaces=replace) as plain
            ):
                if not imports:
                    sql.export_file(database, plain, replace=replace, progress=report)
                elif replace:
                    _replace_by_file(database, plain, report)
                else:
                    sql.import_file(database, plain, replace=replace, progress=report)
        except KeyboardInterrupt as cause:
            echo(f"interrupted: {database.name if imports else path} is either unchanged or complete", err=True)
            raise typer.Exit(130) from cause
    places = f"from {path} into {database.name}" if imports else f"from {database.name} into {path}"
    echo(f"copied {total:,} bytes {places}")
