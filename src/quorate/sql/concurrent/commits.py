"""Commits a transaction that has row locks.

The node replays a small log itself, together with those of other transactions. Otherwise the client takes the lock
COMMIT, moves to the current version, and writes the pages: with jobs, in ranges, for a large log, and whenever the node
has returned one. Other transactions go on meanwhile, and only their commits wait.
"""

from typing import Final

import apsw

from quorate.kernel import marks
from quorate.sql.concurrent.holder import in_parts
from quorate.sql.concurrent.options import SERIALIZABLE
from quorate.sql.concurrent.row_keys import merge
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.errors import broken_foreign_key, ended, not_serializable
from quorate.sql.databases.keys import Unexpected
from quorate.sql.databases.sessions import Session
from quorate.sqlcore import Changes, Head, View, broken_reference, messages

# Queries that took longer are not repeated while other commits wait.
_REPEAT_S_MAX: Final = 0.05
ATTEMPT_COUNT_MAX: Final = 5


def commit(tx: RowTransaction) -> None:
    """Commit. After an error other than TimedOut, nothing has happened."""
    space, session = tx.space, tx.space.session
    if tx.has_turn:
        _commit_with_turn(tx)
        return
    if not space.log and not tx.steps:
        return
    if _maybe_commit_on_node(tx):
        tx.locks.end(is_released=True)
        tx.holder = None
    else:
        for left_count in reversed(range(ATTEMPT_COUNT_MAX)):
            version = Commit(session.store.pages, *build(tx))
            try:
                session.runner.run(_store(version, tx))
                break
            except Unexpected:  # after an election, another transaction may get the lock too
                if not left_count:
                    raise
        session.store.latest = (version.head, session.store.presence.now())
    session.store.note_commit(session.runner.call_soon)


async def _store(version: Commit, tx: RowTransaction) -> None:
    await version.prepare()
    await version.send(tx.steps)


def _announcement(tx: RowTransaction) -> messages.LockRequest:
    """Return a request with the deferred keys, and with what the transaction has used."""
    used: messages.Keys = {}
    deferred: messages.Keys = {}
    for use in tx.uses:
        merge(used, use.used)
        merge(deferred, use.deferred)
    merge(used, deferred)
    if len(used) > messages.KEY_COUNT_MAX:
        used = dict.fromkeys(map(messages.group_of, used), messages.WRITE)
    if len(deferred) > messages.HELD_COUNT_MAX:
        deferred = dict.fromkeys(map(messages.group_of, deferred), messages.WRITE)
    *parts, last = in_parts(deferred)
    for part in parts:
        tx.locks.ask(messages.LockRequest(keys=part))
    last_ids: dict[str, int] = {}
    for change in tx.space.log:
        is_new = change.old is None or (change.new is not None and change.new_rowid != change.old_rowid)
        if is_new and last_ids.get(change.table, 0) < change.new_rowid <= messages.ID_MAX:
            last_ids[change.table] = change.new_rowid
    written = messages.Written(used, last_ids)
    return messages.LockRequest(snapshot=tx.space.head.tag, keys=last, tables=tx.read_tables, written=written)


def _maybe_commit_on_node(tx: RowTransaction) -> bool:
    space = tx.space
    is_large = len(space.log) > messages.ROW_COUNT_MAX or space.recorder.size_bytes > 8 * messages.ROWS_BYTES_MAX
    if tx.steps or is_large or space.session.store.pages.keys.name:
        return False
    if len(rows := messages.encode(space.log)) > messages.ROWS_BYTES_MAX:
        return False
    request = _announcement(tx)
    assert request.written is not None, "a commit is announced"
    request.keys[messages.COMMIT] = messages.SHARE
    request.written.rows, request.written.schema = rows, space.head.schema
    request.written.checks_references = space.has_foreign_keys
    return tx.locks.ask(request).verdict is messages.Verdict.COMMITTED


def build(tx: RowTransaction) -> tuple[Head, Changes]:
    """Return the current version and the changes to it. Other commits wait until the transaction has ended."""
    space, tag = tx.space, tx.space.session.store.pages.new_tag()
    if not tx.has_turn:
        marks.hit("sql: a client made the pages for its rows")
        _move_to_current(tx, tag)
    check_references(tx)
    if not tx.has_turn and space.engine.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]:
        space.show(space.head)  # SQLite has counted a violation on a version that it has not been told of
    taken = [Changes(space.head.size_bytes, space.head.header)]

    def take(view: View, changes: Changes | None) -> View:
        taken[0] = changes or taken[0]
        taken[0].tag = tag
        return View(view.head, (taken[0],))

    taken[0].tag = tag
    space.commit_engine(take)
    return space.head, taken[0]


def _move_to_current(tx: RowTransaction, tag: bytes) -> None:
    locks, trail_count = tx.locks, len(tx.locks.trail)
    tx.space.finish_queries()
    for _ in range(ATTEMPT_COUNT_MAX):
        request = _announcement(tx)
        assert request.written is not None, "a commit is announced"
        request.keys[messages.COMMIT], request.written.tag = messages.WRITE, tag
        answer = locks.ask(request)
        results = tx.results_in_doubt(answer.changed) if tx.level == SERIALIZABLE else []
        if is_slow := sum(one.source.took_s for one in results if one.source) > _REPEAT_S_MAX:
            locks.release(trail_count)
        tx.move_checking(tx.head_in(answer), results)
        if not is_slow:
            return
    raise not_serializable("other transactions keep changing the tables that its slow queries have read")


def check_references(tx: RowTransaction) -> None:
    """Raise IntegrityError for a violated foreign key that SQLite may not have counted."""
    space = tx.space
    if not space.has_foreign_keys:
        return
    if tx.has_turn:
        is_broken = tx.needs_full_check and bool(space.run("SELECT 1 FROM pragma_foreign_key_check LIMIT 1").get)
    else:
        is_broken = bool(space.log) and broken_reference(space.engine, space.planner.schema, space.log) is not None
    if is_broken:
        raise broken_foreign_key()


def _commit_with_turn(tx: RowTransaction) -> None:
    """Send the pages while SQLite commits, so that a failure also takes back what it writes to local files."""
    session, sent = tx.space.session, list[View]()

    def send(view: View, changes: Changes | None) -> View:
        if not sent:
            if session.ticket is None:
                raise ended(tx.locks.refusal)
            sent.append(Session.commit(session, view, changes, tx.steps))
        return sent[0]

    check_references(tx)
    tx.space.commit_engine(send)
    send(View(tx.space.head), None)
    session.store.latest = (Head(), 0)
