"""What `quorate sql` does with PostgreSQL and with mirrors."""

import re
import signal
import sqlite3
import time
from pathlib import Path
from typing import Final

import typer
from rich.progress import BarColumn, Progress, TextColumn

from quorate.cli.console import Console
from quorate.cli.output import echo, visible
from quorate.cli.sql_databases import Opener, for_copy
from quorate.kernel.errors import Denied, OperationError, UsageError

_SCHEME: Final = re.compile(r"([a-z0-9]++)(?:\+\w++)?://")
_LINE_INTERVAL_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.25


def is_postgresql(place: str) -> bool:
    """Return whether the source or target of a copy is a server, and not a file."""
    if (url := _SCHEME.match(place)) and url[1] not in {"postgresql", "postgres"}:
        raise UsageError(f"a copy needs a file or postgresql://, got {url[0]}")
    return url is not None


class _Report:
    """Writes to standard error: a bar on a terminal, otherwise a line every few seconds."""

    def __init__(self) -> None:
        console = Console(stderr=True)
        columns = BarColumn(), TextColumn("{task.description}", markup=False)
        self.bar = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
        self._task, self._shown_at_s = self.bar.add_task("reading the schema", total=None), time.monotonic()

    def note(self, text: str) -> None:
        self.bar.console.print(visible(text), markup=False, highlight=False, emoji=False, soft_wrap=True)

    def progress(self, what: str, done_count: int, estimated_count: int) -> None:
        if done_count:
            what += f": {done_count:,} rows" + f" of about {estimated_count:,}" * (estimated_count > done_count)
        self.bar.update(
            self._task, description=visible(what), completed=done_count / (estimated_count or 1e18), total=1
        )
        if self.bar.disable and time.monotonic() > self._shown_at_s + _LINE_INTERVAL_S:
            self._shown_at_s = time.monotonic()
            self.note(what)


def copy_postgresql(
    open_: Opener, url: str, *, imports: bool, replace: bool, is_partial: bool, may_differ: bool
) -> None:
    """Import or export a whole database."""
    try:
        from quorate.sql import moving
    except ImportError as cause:
        raise UsageError(f"a copy with PostgreSQL needs psycopg: install the extra `postgresql` ({cause})") from cause
    database, report = for_copy(open_, must_exist=not imports), _Report()
    typed = open_(dialect="postgresql", isolation=None, isolation_level=None, statement_timeout=0, idle_timeout=0)
    with report.bar:
        if imports:
            counts = moving.import_postgresql(
                url, typed, database, report, replace=replace, is_partial=is_partial, may_differ=may_differ
            )
        else:
            counts = moving.export_postgresql(url, typed, database, report, replace=replace, is_partial=is_partial)
    places = f"from PostgreSQL into {database.name}" if imports else f"from {database.name} into PostgreSQL"
    echo(f"copied and verified {sum(counts.values()):,} rows {places}")


def keep_mirror(open_: Opener, path: Path, *, replace: bool, is_once: bool) -> None:
    """Update a mirror until the command is stopped. While the cluster is unreachable, the file stays as it is."""
    from quorate.sql import mirrors

    database = for_copy(open_, must_exist=True)
    mirror, reported, is_current = mirrors.Mirror(database, path, replace=replace), set[str](), None
    handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        while True:
            try:
                mirror.update()
            except (sqlite3.OperationalError, OperationError) as error:
                cause = error.__cause__ if isinstance(error, sqlite3.Error) else error
                if is_once or isinstance(cause, Denied) or not isinstance(cause, OperationError):
                    raise
                if is_current is not False:
                    echo(f"{path} is not being updated: {error}", err=True)
                is_current = False
            else:
                for name in sorted({*mirror.left_out} - reported):
                    echo(f"note: the view {name} is left out, because it needs functions that SQLite lacks", err=True)
                if not is_current:
                    echo(f"{path} is current" + f", and follows {database.name}" * (not is_once))
                reported, is_current = {*mirror.left_out}, True
            if is_once:
                return
            time.sleep(_POLL_INTERVAL_S)
    except KeyboardInterrupt as cause:
        raise typer.Exit(0 if is_current else 130) from cause
    finally:
        signal.signal(signal.SIGTERM, handler)
        mirror.close()
