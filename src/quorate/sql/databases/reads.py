"""Lets a transaction write although others have committed since it began to read.

SQLite would refuse that. Here the transaction takes the turn, and runs its queries again on the current version. If
they return what the application has fetched, it continues there, as if it had begun there. That holds for queries with
the time or random numbers too, whereas two repetitions could agree with each other and not with the first run. It has
written nothing yet, so a rollback loses only its savepoints, and those are set again.
"""

import contextlib
from collections.abc import Callable

import apsw

from quorate.kernel import marks
from quorate.sql.databases.file import DatabaseFile
from quorate.sqlcore import View


def catch_up(engine: apsw.Connection, file: DatabaseFile, finish_cursors: Callable[[], None]) -> None:
    """Take the turn, and move to the current version if that changes nothing that was read. Otherwise stay."""
    old, new, log = file.view, file.session.reserve(), file.reads
    if new is None or old.top.tag == new.top.tag:
        return
    file.keeps_turn = True
    try:
        finish_cursors()
        if not engine.in_transaction and not file.session.is_joined:
            return
        if not log.is_repeatable or (log.depends_on_schema and old.head.schema != new.head.schema):
            return
        is_valid = False
        log.is_replaying = True
        try:
            is_valid = _restart(engine, file, new) and all(seen.is_repeated_by(engine) for seen in log.results[:])
        finally:
            log.is_replaying = False
            if not is_valid:
                _restart(engine, file, old)
        if is_valid:
            marks.hit("sql: a transaction moved to a newer version")
            file.session.adopt(new)
    finally:
        file.keeps_turn, file.forced = False, None


def run_outside(engine: apsw.Connection, file: DatabaseFile, pragma: str) -> bool:
    """Leave a transaction that has only read, and continue it after a pragma. Return whether that has set a value."""
    rows = None

    def run() -> None:
        nonlocal rows
        with contextlib.suppress(apsw.Error):  # the caller runs it again, and gets the error
            rows = engine.execute(pragma).fetchall()

    file.keeps_turn = True
    try:
        if file.reads.has_all_controls:
            _restart(engine, file, file.view, run)
    finally:
        file.keeps_turn, file.forced = False, None
    return rows == []


def _restart(engine: apsw.Connection, file: DatabaseFile, view: View, between: Callable[[], object] = bool) -> bool:
    """Begin the transaction again on a version. Return False if a running statement holds on to another one."""
    file.forced = view
    authorizer = engine.authorizer
    try:
        if authorizer is not None:  # it may forbid pragmas
            engine.authorizer = None
        if engine.in_transaction:
            defers = engine.pragma("defer_foreign_keys")
            engine.execute("ROLLBACK")
            between()
            for text in file.reads.controls:
                with contextlib.suppress(apsw.SQLError):  # it has failed the first time too
                    engine.execute(text)
            if defers:
                engine.pragma("defer_foreign_keys", defers)
        engine.pragma("schema_version")  # takes the shared lock
    finally:
        if authorizer is not None:
            engine.authorizer = authorizer
    return file.view.top.tag == view.top.tag
