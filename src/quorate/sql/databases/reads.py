"""Lets a transaction write although others have committed since it began to read.

SQLite would refuse that. Here the transaction takes the turn, and runs its queries again on the current version. If
they return what the application has fetched, it continues there, as if it had begun there. That holds for queries with
the time or random numbers too, whereas two repetitions could agree with each other and not with the first run. It has
written nothing yet, so a rollback loses only its savepoints, and those are set again.

Slow queries would hold up all other writers. So they are first repeated without the turn, which also shows the blocks
that each of them reads. With the turn, a query then runs only if one of its blocks has changed once more.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

import apsw

from quorate.kernel import marks
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.pages import Pages
from quorate.sql.dbapi.results import SeenResult
from quorate.sqlbase.core import FANOUT, View

_SLOW_S: Final = 0.1
# The part of the header from the schema cookie on, without the counter of commits.
_SETTINGS: Final = slice(40, 92)


def catch_up(engine: apsw.Connection, file: DatabaseFile, finish_cursors: Callable[[], None]) -> None:
    """Take the turn, and move to the current version if that changes nothing that was read. Otherwise stay."""
    session, log = file.session, file.reads
    old, new = file.view, session.reserve()
    if new is None or old.top.tag == new.top.tag:
        return
    file.keeps_turn = True
    try:
        finish_cursors()
        if (not engine.in_transaction and not session.is_joined) or not log.is_repeatable:
            return
        results = log.results[:]
        if sum(seen.took_s for seen in results) > _SLOW_S:
            marks.hit("sql: slow queries were repeated without the turn")
            session.give_up_turn()
            blocks: dict[SeenResult, set[int]] = {}
            between = session.latest_view()
            if not _move(engine, file, old, between, (_trace(engine, file, between, one, blocks) for one in results)):
                return
            if (new := session.reserve()) is None:
                return
            old = between
            changed = session.runner.run(_changed(session.store.pages, old, new, set().union(*blocks.values())))
            results = [seen for seen in results if seen not in blocks or not changed.isdisjoint(blocks[seen])]
        _move(engine, file, old, new, (seen.is_repeated_by(engine) for seen in results))
    finally:
        file.keeps_turn, file.forced = False, None


def _move(engine: apsw.Connection, file: DatabaseFile, old: View, new: View, checks: Iterator[bool]) -> bool:
    """Continue on a new version if all checks, which run there, succeed. Return whether they have."""
    log, is_valid = file.reads, False
    if log.depends_on_schema and old.head.schema != new.head.schema:
        return False
    log.is_replaying = True
    try:
        is_valid = _restart(engine, file, new) and all(checks)
    finally:
        log.is_replaying = False
        if not is_valid:
            _restart(engine, file, old)
    if is_valid:
        marks.hit("sql: a transaction moved to a newer version")
        file.session.adopt(new)
    return is_valid


def _trace(
    engine: apsw.Connection, file: DatabaseFile, view: View, seen: SeenResult, blocks: dict[SeenResult, set[int]]
) -> bool:
    """Return whether a query gives the same rows, and note the blocks that they depend on, if those are known."""
    traced = file.traced = set[int]()
    try:
        is_repeated = _restart(engine, file, view) and seen.is_repeated_by(engine)
    finally:
        file.traced = None
    # SQLite reads block 0 only if it has emptied its cache. Pragmas also show the size of the file.
    if 0 in traced and "pragma" not in seen._text.lower():
        blocks[seen] = traced
    return is_repeated


async def _changed(pages: Pages, old: View, new: View, numbers: set[int]) -> set[int]:
    """Return those of some blocks that may differ between a committed state and a later one."""
    if old.head.schema != new.head.schema or old.top.header[_SETTINGS] != new.top.header[_SETTINGS]:
        return numbers

    async def differing(level: int, some: set[int]) -> set[int]:
        before, after = [await pages.tags(view.head, level, sorted(some)) for view in (old, new)]
        return {number for number in some if before[number] != after[number]}

    runs = await differing(1, {number // FANOUT for number in numbers})
    recent = {*old.head.recent, *new.head.recent}
    changed = await differing(0, {number for number in numbers if number // FANOUT in runs or number in recent})
    return changed.union(*(layer.numbers() for layer in new.layers))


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
