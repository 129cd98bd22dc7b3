"""Commits a transaction that has row locks.

The node replays a small log itself, and commits it with its jobs and with other transactions. Otherwise the client
takes the lock COMMIT, moves to the current version, and writes the pages: in ranges, for a longer log, and whenever the
node has returned one. Other transactions go on meanwhile, and only their commits wait. See also `branches.py`.

A transaction commits alone if it has over 500 rows, is in ranges, belongs to `db.transaction()`, or changes an index
that needs a function or collation of the application.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from quorate.base.common.sql_errors import SerializationFailure
from quorate.kernel import marks
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.known_listings import known_listing
from quorate.sql.concurrent.options import SERIALIZABLE
from quorate.sql.concurrent.own_sequences import IDS
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.errors import broken_foreign_key, ended, not_serializable
from quorate.sql.databases.keys import Unexpected
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import Changes, Head, View, conflicts_of, messages

# Queries that took longer are not repeated while other commits wait.
_REPEAT_S_MAX: Final = 0.05
ATTEMPT_COUNT_MAX: Final = 5
# A larger log is committed as a branch.
BRANCH_ROW_COUNT: Final = 5_000
_STORED_LOG_BYTES_MAX: Final = 1 << 20


def commit(tx: RowTransaction) -> None:
    """Commit. After an error other than TimedOut, nothing has happened."""
    space, session = tx.space, tx.space.session
    check_temporary_keys(tx)
    if tx.has_turn:
        _commit_with_turn(tx)
        return
    if not space.log and not tx.steps and tx.branch is None:
        return
    if suits_node(tx) and commit_on_node(tx, session.runner.run(_as_attachment(tx)) if tx.steps else b""):
        tx.holder = None
        return
    listing = known_listing(space)
    for left_count in reversed(range(ATTEMPT_COUNT_MAX)):
        version = build(tx)()
        try:
            session.runner.run(_store(version, tx))
            break
        except Unexpected:  # after an election, another transaction may get the lock too
            if not left_count:
                raise
    if tx.branch is not None:
        space.file.keep_schema(version.head)
        # After a replay, the modules of virtual tables have to drop their caches.
        if tx.branch.applied == tx.branch.origin.sequence and not space.replayed_count:
            space.file.keep_content(version.head)
        if listing is not None and space.has_definitions:
            session.store.listing = (version.head.schema, listing)
    session.store.latest = (version.head, session.store.presence.now())
    session.store.note_commit(session.runner.call_soon)


async def _store(version: Commit, tx: RowTransaction) -> None:
    await version.prepare()
    await version.send(tx.steps)


def _announcement(tx: RowTransaction) -> messages.LockRequest:
    """Return `_report` with the deferred keys. If they are too many for one request, lock them now."""
    request = _report(tx)
    parts = list(islice(tx.uses.deferred_parts(), 2))
    if len(parts) > 1:
        tx.lock_deferred()
    elif parts:
        request.keys = parts[0]
    tx.unlocked.add_to(request, tx.locks.held)
    return request


def _report(tx: RowTransaction) -> messages.LockRequest:
    """Return a request with what the transaction has used."""
    last_ids: dict[str, int] = {}
    for change in tx.space.log:
        is_new = change.old is None or (change.new is not None and change.new_rowid != change.old_rowid)
        if is_new and last_ids.get(change.table, 0) < change.new_rowid <= messages.ID_MAX:
            last_ids[change.table] = change.new_rowid
        if change.table == IDS and change.new is not None:
            table, last_id = change.new
            if isinstance(last_id, int) and last_ids.get(table, 0) < last_id <= messages.ID_MAX:
                last_ids[str(table)] = last_id
    written = messages.Written(tx.uses.reported(), last_ids)
    return messages.LockRequest(snapshot=tx.space.head.tag, tables=tx.read_tables, written=written)


def suits_node(tx: RowTransaction) -> bool:
    """Return whether the node may be able to commit a transaction."""
    is_small = len(tx.space.log) <= messages.ROW_COUNT_MAX
    return is_small and not tx.writes_pages and not tx.space.session.store.pages.keys.name


async def _as_attachment(tx: RowTransaction) -> bytes | None:
    """Return the commands of the services that have joined a transaction; None if they have parts of their own."""
    part = tx.space.session.store.pages.db.transaction()
    try:
        for step in tx.steps:
            await step(part)
        return None if part.participants else part._as_command([])[0].args[1]
    finally:
        part.leave()


def commit_on_node(tx: RowTransaction, attached: bytes | None) -> messages.LockAnswer | None:
    """Have the node commit the rows with the body of a QUORATE.EXEC. Return None if it has not, and never will."""
    space, rows = tx.space, tx.space.log.encoded(messages.ROW_COUNT_MAX, messages.ROWS_BYTES_MAX)
    if rows is None or attached is None or len(attached) > messages.ROWS_BYTES_MAX or space.has_private_log:
        return None
    if space.missing and space.temporary.has_changes:  # SQLite will commit those, and must not keep a copied schema
        space.need()
    tx.locks.attached = attached
    if not tx.locks.held:  # only a registration keeps a repeated commit from happening twice
        tx.locks.ask(messages.LockRequest())
    request = _announcement(tx)
    assert request.written is not None, "a commit is announced"
    request.keys[messages.COMMIT] = messages.SHARE
    request.written.rows, request.written.schema = rows, space.head.schema
    request.written.checks_references = space.has_foreign_keys
    if (answer := tx.locks.ask(request)).verdict is not messages.Verdict.COMMITTED:
        return None
    tx.locks.end(is_released=True)
    space.session.store.note_commit(space.session.runner.call_soon)
    return answer


def build(tx: RowTransaction) -> Callable[[], Commit]:
    """Make the pages for the current version. Other commits wait from now until the transaction has ended."""
    space, pages = tx.space, tx.space.session.store.pages
    tag, logs = pages.new_tag(), None
    if tx.branch is not None:
        if not tx.branch.is_uploaded:
            tx.unlocked.confirm(tx.locks)
            tx.settle_branch()
            check_references(tx)
        # Its rows are not announced, so that every open statement runs again, and sees the new schema.
        written = messages.Written(tx.branch.tables_with_new_ids(), {}, tag + messages.UNLISTED)
        return tx.branch.finish(messages.LockRequest(keys={messages.COMMIT: messages.WRITE}, written=written), tag)
    if not tx.has_turn:
        marks.hit("sql: a client made the pages for its rows")
        if space.temporary.has_changes:  # SQLite will commit them before the cluster has decided
            space.reset()
        rows = tx.space.log.encoded(BRANCH_ROW_COUNT, _STORED_LOG_BYTES_MAX)
        if rows is None and (merged := _maybe_build_as_branch(tx)) is not None:
            return merged
        trail_count = len(tx.locks.trail)
        logs = [rows] if _move_to_current(tx, tag).keeps_logs and rows is not None else None
        if logs and space.has_private_log:  # it waits for the branch that would have to replay it
            tx.locks.release(trail_count)
            tx.locks.ask(messages.LockRequest(keys={messages.BRANCH: messages.WRITE}))
            tag, logs = pages.new_tag(), None
            _move_to_current(tx, tag)
        if space.counts_violations:
            space.show(space.head)  # SQLite's count is not reliable after a replay
        if rows is None and messages.BRANCH not in tx.locks.held:  # its holder needs this log
            check_references(tx)
            return _finish_with_log(tx, Branch(space, tx.locks, tx.orphans), tag)
    check_references(tx)
    assert space.origin.tag == space.head.tag, "the pages are made for the version that the write expects"
    return partial(Commit, pages, space.head, space.take_changes(tag), logs)


def _maybe_build_as_branch(tx: RowTransaction) -> Callable[[], Commit] | None:
    """Commit a large log without making other commits wait for long. Return None if one of them is in the way."""
    tx.unlocked.confirm(tx.locks)
    tag = tx.space.session.store.pages.new_tag()
    branch = tx.new_branch({messages.MERGE: messages.WRITE}, is_for_commit=True)
    assert branch is not None, "only a statement can use the turn instead"
    tx.orphans.check(bool)
    tx.space.deferrals.check(tx.space.engine, tx.space.deferrals.late, with_deferred=True)
    loss_count = tx.locks.loss_count
    branch.owned = dict.fromkeys(tx.read_tables, branch.applied)
    with contextlib.suppress(SerializationFailure):
        merged = _finish_with_log(tx, branch, tag)
        if tx.locks.loss_count == loss_count:  # otherwise only a replay of its own log shows that it still applies
            return merged
    tx.space.reset()
    return None


def _finish_with_log(tx: RowTransaction, branch: Branch, tag: bytes) -> Callable[[], Commit]:
    request = _report(tx)
    assert request.written is not None, "a commit is announced"
    request.keys[messages.COMMIT] = messages.WRITE
    request.written.tag = tag
    return branch.finish(request, tag, None if tx.space.has_private_log else tx.space.log)


def _move_to_current(tx: RowTransaction, tag: bytes) -> messages.LockAnswer:
    locks, trail_count = tx.locks, len(tx.locks.trail)
    tx.space.finish_queries()
    for _ in range(ATTEMPT_COUNT_MAX):
        request = _announcement(tx)
        assert request.written is not None, "a commit is announced"
        request.keys[messages.COMMIT], request.written.tag = messages.WRITE, tag
        answer = locks.ask(request)
        tx.unlocked.check(answer.changed)
        results = tx.results_in_doubt(answer.changed) if tx.level == SERIALIZABLE else []
        if is_slow := sum(one.source.took_s for one in results if one.source) > _REPEAT_S_MAX:
            locks.release(trail_count)
        tx.move_checking(tx.head_in(answer), results)
        if not is_slow:
            return answer
    raise not_serializable("other transactions keep changing the tables that its slow queries have read")


def check_references(tx: RowTransaction) -> None:
    """Raise IntegrityError for a violated exclusion, or foreign key that SQLite may not have counted."""
    space = tx.space
    if tx.writes_pages:
        space.deferrals.check(space.engine, space.deferrals.late, with_deferred=True)
        tx.check_all_references(with_deferred=True)
    elif space.log:
        for exclusion, _ in conflicts_of(space.engine, space.planner.schema, space.log):
            raise exclusion.error()
        tx.find_orphans_of_log()
        tx.orphans.check(bool)


def check_temporary_keys(tx: RowTransaction) -> None:
    """Raise IntegrityError for an orphan in a temporary table, unless `check_references` is going to find it."""
    space = tx.space
    if not tx.writes_pages:
        tx.orphans.check(bool)
    if space.temporary.needs_full_check and space.engine.execute("PRAGMA temp.foreign_key_check").fetchall():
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
