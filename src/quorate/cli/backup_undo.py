"""`quorate backup undo`: brings rows, tables or a whole database back into the running database."""

import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.backup_copy import PastState, replace_and_report
from quorate.cli.backup_options import TIME, BackupKey, RepositoryArgument, parse_time
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.services import Client
    from quorate.sql import Database, _undo

_Names = list[str] | None

_QUICK_ROW_COUNT_MAX: Final = 50_000


@for_clients
def undo(
    access: Access,
    database: Annotated[str, typer.Option(help="The SQL database.")],
    location: RepositoryArgument = "",
    table: Annotated[_Names, typer.Option(help="Bring back this table; repeat for several.")] = None,
    where: Annotated[_Names, typer.Option(help="Only rows with this condition, then or now; one per table.")] = None,
    whole: Annotated[bool, typer.Option("--whole", help="Replace all of the database instead.")] = False,
    before: Annotated[str | None, typer.Option(help=f"Take the state before {TIME}.")] = None,
    before_index: Annotated[int | None, typer.Option(help="Take the state before this entry of the log.")] = None,
    group: Annotated[int, typer.Option(help="The group of --before-index.")] = 1,
    backup: Annotated[int | None, typer.Option(help="Take the state of this backup without the log.")] = None,
    source: Annotated[str | None, typer.Option("--from", help="Take the state of this other database.")] = None,
    keyspace: Annotated[str, typer.Option(help="The keyspace of the database.")] = "",
    remove_later: Annotated[bool, typer.Option("--remove-later", help="Remove rows that were added since.")] = False,
    keep_changed: Annotated[bool, typer.Option("--keep-changed", help="Keep rows that were updated since.")] = False,
    skip_column: Annotated[_Names, typer.Option(help="Do not bring back this column; repeat for several.")] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Apply the changes without asking.")] = False,
    lock: Annotated[bool, typer.Option("--lock", help="With --yes: writers also wait during the comparison.")] = False,
    backup_key: BackupKey = "",
) -> None:
    """Bring back tables, or some of their rows, as of a time. It shows the changes first, and sets no id back."""
    from quorate.api import SyncDatabase
    from quorate.cli.sql_databases import opener, size_bytes
    from quorate.sql import _undo
    from quorate.sqlbase.core import Layout, folded

    if [before, before_index, backup, source].count(None) != 3:
        raise UsageError("give one of --before, --before-index, --backup and --from")
    if source == database or not (source or location):
        raise UsageError("give the REPOSITORY, set QUORATE_BACKUPS, or name another database with --from")
    if whole == bool(table) or (whole and (where or remove_later or keep_changed or skip_column)):
        raise UsageError("give --table, or --whole without the options for rows")
    if lock and not yes:
        raise UsageError("--lock needs --yes, so that writers do not wait for your answer")
    conditions = _conditions([folded(name) for name in table or ()], where or [])
    options = _undo.UndoOptions(remove_later, keep_changed, {folded(name) for name in skip_column or ()})
    keyspace = "" if keyspace == "default" else keyspace
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    with ExitStack() as stack:
        db = stack.enter_context(access.connect_sync())
        present = stack.enter_context(opener(db, database, keyspace, access))(timeout=_undo.LOCK_TIMEOUT_S)
        if source is None:
            state = PastState(access, location, backup_key, parse_time(before), before_index, group, backup)
            db = stack.enter_context(SyncDatabase(_client_of(state.serving(keyspace or 0, Layout(database).prefix))))
        past = stack.enter_context(opener(db, source or database, keyspace, access))()
        if not size_bytes(past):
            raise UsageError(f"there is no database {past.name!r} in that state; nothing was changed")
        if lock:
            stack.enter_context(_undo.keeping_turn(present))
        if whole:
            _undo_whole(past, present, is_confirmed=yes)
        else:
            _undo_rows(past, present, conditions, options, is_confirmed=yes)


@asynccontextmanager
async def _client_of(node: AbstractAsyncContextManager[str]) -> "AsyncIterator[Client]":
    """Run the node in the thread of its client. The undo needs the main thread, where Ctrl-C stops it."""
    from quorate.api import connect

    async with node as url, connect(url, timeout=60) as db:
        yield db


def _conditions(tables: list[str], where: list[str]) -> dict[str, str]:
    if len(set(tables)) < len(tables):
        raise UsageError("give each --table once")
    if not where:
        return dict.fromkeys(tables, "")
    if len(where) != len(tables) or not all(one.strip() for one in where):
        raise UsageError("give one --where for each --table, in the same order; `true` selects all rows")
    return dict(zip(tables, where, strict=True))


def _ask() -> bool:
    if sys.stdin.isatty() and typer.confirm("Apply these changes?"):
        return True
    echo("nothing was changed; --yes applies this")
    return False


def _undo_whole(past: "Database", present: "Database", *, is_confirmed: bool) -> None:
    from quorate.cli.sql_databases import size_bytes
    from quorate.node import backups
    from quorate.sql import _undo

    echo(f"{present.name}: {size_bytes(present):,} bytes to replace by {size_bytes(past):,}, with all tables")
    if (count := _undo.later_commit_count(past, present)) is not None:
        echo(f"later commits to discard: {count:,}")
    if is_confirmed or _ask():
        progress = backups.Progress(partial(echo, err=True))
        replace_and_report(past, present, lambda done, total: progress.tell("copying", done, total, "bytes"))


def _undo_rows(
    past: "Database",
    present: "Database",
    conditions: dict[str, str],
    options: "_undo.UndoOptions",
    *,
    is_confirmed: bool,
) -> None:
    from quorate.sql import _undo

    with _undo.planned(past, present, conditions, options) as plans:
        for plan in plans:
            echo("\n".join(plan.describe([one.past.name for one in plans])))
        if not any(plan.counts or plan.is_dropped for plan in plans):
            echo("there is nothing to undo")
            return
        if (count := _undo.later_commit_count(past, present)) is not None:
            echo(f"later commits: {count:,}; this discards only their changes to the rows above")
        row_count = sum(plan.counts.total() for plan in plans)
        if row_count > _QUICK_ROW_COUNT_MAX and not _undo.locks_only_rows(plans):
            echo(f"warning: other writers wait for all {row_count:,} rows, and may time out; --where splits the undo")
        if is_confirmed or _ask():
            for note in _undo.apply_plans(present, plans):
                echo(f"note: {note}")
            echo(f"rows undone: {row_count:,}; ids and sequences continue")
