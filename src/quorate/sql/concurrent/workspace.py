"""The state that a transaction sees: a version of the database, and its own changes on top of that.

The changes are in an open transaction of SQLite, and also in a row log. To move to another version, the workspace rolls
SQLite back and replays the log there, with its savepoints. With a long log it replays the commits of the others
instead; see `following.py`. On an open branch it always does; see `branch_rows.py`.
"""

import contextlib
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

import apsw

from quorate.kernel import marks
from quorate.sql.concurrent import following
from quorate.sql.concurrent.cached_ids import CachedIds
from quorate.sql.concurrent.deferrals import Deferrals
from quorate.sql.concurrent.foreign_definitions import STATISTICS, SchemaDifference, listing_of, term_tables
from quorate.sql.concurrent.own_sequences import OwnSequences
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.concurrent.recorder import Recorder
from quorate.sql.concurrent.results import PendingRows
from quorate.sql.concurrent.shown_schemas import ShownSchemas
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.temporary_tables import BEGINNING
from quorate.sql.databases.errors import broken_foreign_key, ended, not_serializable
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import (
    Changes,
    ForeignKey,
    Head,
    RowChange,
    RowDiffersError,
    Schema,
    View,
    broken_reference,
    conflicts_of,
    folded,
    messages,
    replay,
)

_FOREIGN_KEYS, _TRIGGERS = apsw.SQLITE_DBCONFIG_ENABLE_FKEY, apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER

Stop = tuple[int, Callable[[], object]]
"""A length of the log, and what to do when a replay has reached it."""


class LogMark(NamedTuple):
    """A savepoint: the length of the log, and the version that SQLite shows after a rollback to it."""

    length: int
    head: Head


class SchemaChangedError(Exception):
    """The running statement was compiled for another schema. It has had no effect."""


def is_about_foreign_key(error: Exception) -> bool:
    """Return whether an error reports a missing parent. That of RESTRICT has another code."""
    code = getattr(error, "extendedresult", None) or getattr(error, "sqlite_errorcode", None)
    return code == apsw.SQLITE_CONSTRAINT_FOREIGNKEY


class Workspace(ShownSchemas):
    """The part of one connection."""

    # See `wide_locks.py`.
    has_wide_locks = True

    def __init__(self, engine: apsw.Connection, file: DatabaseFile, session: PinnedSession) -> None:
        super().__init__(engine, file, session)
        self.recorder, self.deferrals = Recorder(engine), Deferrals(engine)
        self.run = engine.cursor().execute
        # The version whose pages SQLite reads. It differs from `head` once it has replayed the commits of others.
        self.origin = self.head
        self.log = RowLog()
        # The tables that must not be `missing`. Their names are not folded.
        self._needed: set[str] = set()
        # SQLite knows number N as `qN`.
        self.savepoints: list[LogMark] = []
        self.defers_all = False
        self.cached_ids = CachedIds()
        self.sequences = OwnSequences(engine)
        # Queries that may still read from the shown version.
        self.pending: weakref.WeakSet[PendingRows] = weakref.WeakSet()
        # Rows that SQLite has counted as changed although the application has not changed them; and those replayed.
        self.uncounted = self.replayed_count = 0
        # The functions and collations that the connection has defined or replaced.
        self.own_words: set[str] = set()
        # The tag of the schema for which the running statement was compiled, if it was.
        self.expected_schema: bytes | None = None
        # Like `check_schema`, but only for the objects that this statement uses.
        self.check_dependencies: Callable[[], None] | None = None
        # How many runs in a row had a snapshot that the coordinator no longer knew, as after each definition.
        self.forgotten_count = 0

    @property
    def has_foreign_keys(self) -> bool:
        """Whether the connection enforces them."""
        return bool(self.engine.config(_FOREIGN_KEYS, -1))

    @property
    def has_lost_branch(self) -> bool:
        """Whether SQLite has rolled a branch back by itself. No replay can restore that."""
        return self.branch is not None and not self.engine.in_transaction

    def check_schema(self) -> None:
        """Raise SchemaChangedError."""
        if self.expected_schema not in (None, self.head.schema):
            raise SchemaChangedError

    def finish_queries(self) -> None:
        """Read the remaining rows of open cursors ahead, so that nothing that follows affects them."""
        while self.pending:
            self.pending.pop().read_ahead()

    def pin(self, head: Head) -> None:
        """Show a version to a query outside of a transaction."""
        if head.tag != self.head.tag:
            self.finish_queries()
            self._planner = self._planner if head.schema == self.head.schema else None
        if not self.pending:
            Session.keep(self.session, head)
        self.head, self.session.pinned = head, View(head)

    def move(self, head: Head, stops: Sequence[Stop] = ()) -> None:
        """Continue on a version. Raise SerializationFailure if the log does not apply there."""
        if head.tag == self.head.tag and self.engine.in_transaction and not stops:
            return
        if self.branch is not None:
            self.branch.move(head)
        elif stops or not self.engine.in_transaction or not self._maybe_follow(head):
            self.rebase(head, stops)

    def rebase(self, head: Head, stops: Sequence[Stop] = ()) -> None:
        """Like `move`, and make that version the origin."""
        if head.tag == self.head.tag == self.origin.tag and self.engine.in_transaction and not stops:
            return
        began_ns = self.session.store.presence.now()
        self.show(head, stops)
        if self.session.store.collector.reading.get(self.session, (None,))[0] != head.sequence:
            self.session.keep_since(head, began_ns)

    def _maybe_follow(self, head: Head) -> bool:
        """Replay the commits up to a version, if that is possible and cheaper. Otherwise SQLite may be rolled back."""
        if len(self.log) < following.ROW_COUNT_MIN:
            return False
        if head.format != self.head.format or not 0 < head.sequence - self.head.sequence <= len(self.log):
            return False
        self.finish_queries()
        schema = self.planner.schema
        difference = None
        if head.schema != self.head.schema:
            difference = SchemaDifference(schema.listing, listing_of(self.session, head))
            if not (difference.can_be_copied and self._may_miss(difference.tables)):
                return False
        left_count = max(len(self.log), following.FOREIGN_COUNT_MIN)
        skip = partial(self._note_missing, schema)
        try:
            with (
                contextlib.suppress(following.MissingLogError, RowDiffersError, apsw.ConstraintError, apsw.SQLError),
                self.without_effects(),
            ):
                if difference is not None:
                    skip(difference.tables)
                for _, logged in following.commits_between(self.session, self.head.sequence, head.sequence, skip):
                    names = {one.table: None for one in logged}
                    tables = [one for one in names if schema.stored_table(one) and folded(one) not in self.missing]
                    changes = [one for one in logged if one.table in tables]
                    left_count -= len(logged)
                    if left_count < 0 or self.uses_own_words(schema, tables) or self._has_shadow_rows(tables):
                        return False
                    replay(self.engine, schema, changes)
                if difference is not None:
                    marks.hit("sql: a long transaction copied definitions")
                    self.note_definition()
                    difference.copy_to(self.engine)
                    self.forget_schema()
                marks.hit("sql: a long transaction followed other commits")
                self._advance_savepoints(head)
                self.head = head
        finally:
            if self.head is not head:  # SQLite has a part of these commits
                self.reset()
        return self.head is head

    def _may_miss(self, tables: set[str]) -> bool:
        """A function of the application may query any table. A copied index would prefer a temporary table."""
        if self.temporary.exist and not tables.isdisjoint(self.schema_of("temp").entries):
            return False
        return not self.own_words and tables.isdisjoint(map(folded, [*self._needed, *self.log.tables]))

    def _note_missing(self, schema: Schema, tables: Iterable[str]) -> None:
        names = set(map(folded, tables))
        if not self._may_miss(names):
            raise following.MissingLogError
        self.missing.update(names, STATISTICS, *(term_tables(schema.listing, name) for name in names))

    def lacks(self, tables: Collection[str]) -> bool:
        """Return whether one of some tables is missing. DATABASE stands for all."""
        return bool(self.missing) and (messages.DATABASE in tables or not self.missing.isdisjoint(map(folded, tables)))

    def need(self, tables: Collection[str] = (messages.DATABASE,)) -> None:
        """Make sure that the shown version has the rows of some tables; by default of all."""
        self._needed.update(tables)
        if self.lacks(tables):
            self.reset()
            self.rebase(self.head)

    def _advance_savepoints(self, head: Head) -> None:
        """Set the savepoints without later changes again, so that a rollback to them keeps the followed commits."""
        numbers = [number for number, one in enumerate(self.savepoints) if one.length == len(self.log)]
        if numbers and not self.temporary.has_changes:
            self.run(f"RELEASE q{numbers[0]}")
            for number in numbers:
                self.run(f"SAVEPOINT q{number}")
                self.savepoints[number] = LogMark(len(self.log), head)

    def show(self, head: Head, stops: Sequence[Stop] = ()) -> None:
        """Like `rebase`, but keep the earlier pages. An error changes nothing."""
        assert self.branch is None, "the log does not have all changes of a branch"
        if self.temporary.are_lost:
            raise ended("an error has rolled back the temporary tables of the transaction")
        before, shapes = self.head, None
        if head.schema != before.schema:
            if self.log:
                self.move(before)
                shapes = self._shapes()
            self._planner = None
            self._own_schema = None
        if self.log or head.tag != before.tag:
            self.finish_queries()
        self.reset()
        self.head, self.session.pinned = head, View(head)
        self.origin = head
        self.savepoints = [LogMark(one.length, head) for one in self.savepoints]
        try:
            self.run("BEGIN")
            self.deferrals.is_open = True
            if self.defers_all:
                self.run("PRAGMA defer_foreign_keys = ON")
            if shapes is not None and shapes != self._shapes():
                raise not_serializable("another transaction has altered its tables")
            if self.log or self.savepoints or stops:
                self._replay_all(stops)
        except BaseException as cause:
            self.reset()
            self.head, self._planner = before, None
            if isinstance(cause, apsw.ConstraintError):
                raise not_serializable(f"another transaction has written the same key ({cause})") from cause
            if isinstance(cause, RowDiffersError):
                raise not_serializable(f"another transaction has changed a row of {cause}") from None
            raise

    def _shapes(self) -> dict[str, object]:
        return {name: self.planner.schema.shape_of(self.engine, name) for name in self.log.tables}

    def _replay_all(self, stops: Sequence[Stop]) -> None:
        done = 0
        saves: list[tuple[int, Any]] = [(one.length, f"SAVEPOINT q{n}") for n, one in enumerate(self.savepoints)]
        for end, action in [*sorted([*saves, *stops], key=lambda stop: stop[0]), (len(self.log), bool)]:
            if done < end:
                self.replay(self.log, done, end)
            done = end
            self.run(action) if isinstance(action, str) else action()
        self.replayed_count += done

    def replay(self, changes: RowLog, start: int = 0, end: int | None = None) -> None:
        """Make a span of some changes in the open transaction of SQLite."""
        if changes:
            schema = self.planner.schema
            tables = [schema.table(self.engine, name) for name in changes.tables]
            with self.without_effects(
                is_needed=any(
                    one.has_triggers or one.has_guards or one.has_terms or one.references or one.referrers
                    for one in tables
                )
            ):
                replay(self.engine, schema, changes.between(start, end))

    def roll_back_to(self, number: int, *, may_replay: bool) -> None:
        """Take back in SQLite what came after a savepoint, including the commits that it has followed since."""
        if self.temporary.has_image(number):
            self.temporary.has_changes = False
            self.finish_queries()
            self.reset()
            self.temporary.return_to(number)
        elif number == BEGINNING:
            self.temporary.has_changes = False
            self.reset()
        if not self.engine.in_transaction:
            return
        length, head = self.savepoints[number]
        if may_replay and length < len(self.log) and self.replayed_count and self._has_shadow_rows(self.log.tables):
            self.reset()
        else:
            self.run(f"ROLLBACK TO q{number}")
            self.head = head

    @property
    def has_own_timing(self) -> bool:
        """Whether SET CONSTRAINTS makes a foreign key immediate that SQLite may defer."""
        modes = self.deferrals.modes
        return bool(modes) and (self.defers_all or not all(modes.values()))

    def is_immediate(self, key: ForeignKey) -> bool:
        """Return whether each statement has to leave a foreign key satisfied."""
        if self.deferrals.modes:
            return self.deferrals.is_immediate(key)
        return not (key.is_deferred or self.defers_all)

    @property
    def counts_violations(self) -> bool:
        """Whether SQLite's count of violated deferred foreign keys is above zero. See `orphans.py`."""
        return bool(self.engine.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0])

    def clear_violation_count(self) -> None:
        """Set that count to zero, which the pragma does on the side. SQLite then compiles all statements again."""
        was_on = self.engine.pragma("defer_foreign_keys")
        self.engine.pragma("defer_foreign_keys", 0)
        self.engine.pragma("defer_foreign_keys", was_on)

    def may_be_miscounted(self, error: Exception | None) -> bool:
        """Return whether an error may only be due to old orphans, which typed definitions allow."""
        is_counted = isinstance(error, apsw.ConstraintError) and is_about_foreign_key(error)
        return is_counted and self.file.has_library and self.engine.in_transaction

    @contextlib.contextmanager
    def without_refusals(self) -> Iterator[None]:
        """Keep SQLite from failing a statement for a foreign key. The caller checks the rows."""
        self.engine.pragma("defer_foreign_keys", 1)
        try:
            yield
        finally:
            self.engine.pragma("defer_foreign_keys", int(self.defers_all))

    def keys_of(
        self, changes: Iterable[RowChange], conflicts: dict[int, messages.Keys]
    ) -> tuple[messages.Keys, messages.Keys]:
        """See `RowKeys.of_changes`."""
        return self.planner.keys.of_changes(
            self.engine,
            changes,
            with_references=self.has_foreign_keys,
            is_immediate=self.is_immediate,
            conflicts=conflicts,
        )

    def check_references(self, changes: Iterable[RowChange]) -> None:
        """Raise IntegrityError if some changes, which were made, violate a foreign key that is not deferred."""
        if self.has_foreign_keys and (
            key := broken_reference(self.engine, self.planner.schema, changes, self.is_immediate)
        ):
            raise broken_foreign_key(key)

    def check_immediate(self, changes: RowLog) -> None:
        """Like `check_references`, and for exclusions too."""
        schema, is_due = self.planner.schema, self.deferrals.is_immediate
        self.check_references(changes)
        for exclusion, _ in conflicts_of(self.engine, schema, changes):
            if is_due(exclusion):
                raise exclusion.error()

    def holds_after(self, changes: RowLog, check: Callable[[], bool]) -> bool:
        """Return whether a check passes on top of some changes, and take these back."""
        self.run("SAVEPOINT undone")
        try:
            self.replay(changes)
            return check()
        except RowDiffersError, apsw.ConstraintError:
            return False
        finally:
            if self.engine.in_transaction:
                self.run("ROLLBACK TO undone; RELEASE undone")

    @contextlib.contextmanager
    def without_effects(self, *, is_needed: bool = True) -> Iterator[None]:
        """Write without triggers, cascades and counts. Each switch makes SQLite compile all statements again."""
        engine = self.engine
        switches = [one for one in (_FOREIGN_KEYS, _TRIGGERS) if is_needed and engine.config(one, -1)]
        last_id, count = engine.last_insert_rowid(), engine.total_changes()
        is_read_only = "query_only" in self.file.pragmas.settings and engine.pragma("query_only")
        try:
            if is_read_only:
                engine.pragma("query_only", 0)
            for switch in switches:
                engine.config(switch, 0)
            yield
        finally:
            for switch in switches:
                engine.config(switch, 1)
            if is_read_only:
                engine.pragma("query_only", 1)
            engine.set_last_insert_rowid(last_id)
            self.uncounted += engine.total_changes() - count

    def uses_own_words(self, schema: Schema, tables: Iterable[str]) -> bool:
        """Return whether another engine could compute other index entries or columns for some tables."""
        own = self.own_words | {"like"} if "case_sensitive_like" in self.file.pragmas.settings else self.own_words
        return bool(own) and any(own & schema.words_for(self.engine, name) for name in tables)

    @property
    def has_private_log(self) -> bool:
        """Whether only this connection can replay the log."""
        return bool(self.log) and self.uses_own_words(self.planner.schema, self.log.tables)

    def _has_shadow_rows(self, tables: Iterable[str]) -> bool:
        """Return whether some tables have data of a virtual table. Its module caches that, unaware of replays."""
        return any(map(self.planner.schema.owner_of, tables))

    def commit_engine(self, on_commit: Callable[[View, Changes | None], View]) -> None:
        """Commit in SQLite. If that has written, a function gets the changes and returns the new state."""
        self.finish_queries()
        self.session.on_commit = on_commit
        try:
            self.run("COMMIT")
        except apsw.ConstraintError as error:
            if not is_about_foreign_key(error) or self.counts_violations:
                raise
            self.clear_violation_count()  # it is below zero, because old orphans have got their parent
            self.run("COMMIT")
        finally:
            self.session.on_commit = None

    def take_changes(self, tag: bytes) -> Changes:
        """Commit in SQLite, and return what that has changed in the pinned state."""
        assert self.session.pinned is not None, "a version is shown"
        top = self.session.pinned.top
        taken = [Changes(top.size_bytes, top.header)]

        def take(view: View, changes: Changes | None) -> View:
            taken[0] = changes or taken[0]
            taken[0].tag = tag
            return View(view.head, (taken[0], *view.layers))

        taken[0].tag = tag
        self.commit_engine(take)
        return taken[0]

    def reset(self) -> None:
        """Roll SQLite back. The next `move` shows the log again."""
        self.branch = None
        if self.engine.in_transaction:
            if self.pending and self.engine.txn_state() == apsw.SQLITE_TXN_WRITE:
                self.finish_queries()
            if self.temporary.has_changes:
                self.finish_queries()
                self.temporary.roll_back_engine(len(self.savepoints))
            else:
                self.run("ROLLBACK")
            if self.log and self.replayed_count:
                self.file.forget_content()
        if self.missing:  # the origin may have another schema
            self.missing.clear()
            self.session.pinned = View(self.head)
            self.forget_schema()
            self.definition_count += 1

    def clear(self) -> None:
        """End a transaction, or a query outside of one."""
        try:
            if self.temporary.is_committed:
                self.temporary.forget_from(BEGINNING)
                if self.temporary.has_changes:  # the node has made its own pages for the other changes
                    self.clear_violation_count()
                    self.take_changes(self.session.store.pages.new_tag())
            self.roll_back_to(BEGINNING, may_replay=False)
        finally:
            self.temporary.is_committed = self.temporary.needs_full_check = False
            self.temporary.end_run()
            self.session.pinned = None
            self.definition_count, self.has_definitions = self.definition_count + self.has_definitions, False
            self.deferrals.clear()
            self.sequences.clear()
            self.recorder.repositioned.clear()
            self.log, self.savepoints, self.defers_all = RowLog(), [], False
            self.replayed_count = 0
            self._needed.clear()
            self.session.stop_writing()
            if self.file.level == apsw.SQLITE_LOCK_NONE:
                self.session.stop_reading()

    def check_invariants(self) -> None:
        """Assert that the savepoints lie in the log, and between the origin and the shown version."""
        self.temporary.check_invariants(len(self.savepoints))
        lengths = [*(one.length for one in self.savepoints), len(self.log)]
        assert lengths == sorted(lengths), "savepoints are in the order of the log"
        if self.engine.in_transaction:
            versions = [self.origin, *(one.head for one in self.savepoints), self.head]
            assert versions == sorted(versions, key=lambda one: one.sequence), "it follows only later commits"
            assert self.origin.schema == self.head.schema or self.missing, "a copied schema is never committed"
