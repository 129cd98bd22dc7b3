"""Branches: long work on some tables that does not stop the writers of the others.

A change of the schema has no row log, and a very large log takes too long to replay while other commits wait. So the
roles are swapped. The transaction stays on one version, its *origin*, and locks the tables that it defines. While it
has the lock BRANCH, every other commit stores its row log in its record, and the branch replays these on top of its own
pages. It uploads its pages without a lock. Only then do other commits wait, for it to replay the last few logs and to
make its file the new version.

A definition has BRANCH for as long as its transaction is open. A large log does not wait for that. It becomes a second
branch, which gets the logs of the others through FOLLOW, and stores its own for the first one. It has the lock MERGE
meanwhile, so the definition cannot commit in between.

The later writes of a definition's transaction lock only rows in the other tables; see `branch_rows.py`.

Above read committed, a replay must not change what the transaction has seen. So it repeats its earlier queries on the
origin, and locks every table that it reads or writes until it ends. It then behaves as if it ran at its commit.

If its locks were lost, it finds a commit without a log or a row of its own tables, and fails.
"""

import contextlib
import weakref
from collections.abc import Container, Iterable, Iterator
from functools import partial
from typing import Any, Final

import apsw

from quorate.kernel import marks
from quorate.kernel.errors import DefiniteError
from quorate.sql.concurrent.branch_ids import take_over_all_ids, take_over_ids
from quorate.sql.concurrent.branch_rows import BranchRows
from quorate.sql.concurrent.following import MissingLogError, commits_between, keys_of_longer_logs
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.orphans import Orphans
from quorate.sql.concurrent.own_sequences import SEQUENCES
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.plans import Planner
from quorate.sql.concurrent.row_keys import KEY_SHARERS, RowKeys
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.staging import MergedCommit, StagedPages
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import ended, not_serializable
from quorate.sqlbase.core import (
    Changes,
    Exclusion,
    Head,
    RowChange,
    RowDiffersError,
    Schema,
    TableFacts,
    Tokens,
    View,
    conflicts_of,
    folded,
    messages,
    pragma_rows,
    replay,
)

WHOLE_DATABASE: Final = {messages.ALONE: messages.WRITE, messages.DATABASE: messages.WRITE}
# Other commits are stopped once the branch is at most this many behind, or has tried this often to get there.
_BEHIND_COUNT_MAX: Final = 8
_ROUND_COUNT_MAX: Final = 5
_ON_SECOND_NAME: Final = (
    apsw.SQLITE_CREATE_INDEX,
    apsw.SQLITE_DROP_INDEX,
    apsw.SQLITE_CREATE_TRIGGER,
    apsw.SQLITE_DROP_TRIGGER,
    apsw.SQLITE_ALTER_TABLE,
)
_ON_ROWS: Final = (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE)


def table_keys(
    engine: apsw.Connection, origin: Schema, text: str, parameters: Any, *, with_reads: bool, with_sources: bool = True
) -> messages.Keys:
    """Compile a statement, and return what a branch has to lock for it."""
    keys, actions = list[str](), list(_actions(engine, text, parameters))
    if with_sources and _fills_new_table(origin, actions):
        # It may be rebuilding a table. What others wrote between this copy and DROP TABLE would be lost.
        for name in filter(None, map(origin.stored_table, _sources(engine, text, parameters))):
            keys += [name, name + messages.REFERENCES]
    tokens = Tokens(text if "references" in text.lower() else "")
    for place in (at + 1 for at, word in enumerate(tokens.words) if word == "references"):
        keys += [parent + messages.REMOVALS] if (parent := origin.stored_table(tokens.name(place))) else []
    for action, first, second in actions:
        name = second if action in _ON_SECOND_NAME else first
        entry = origin.entries.get(folded(name))
        if action in (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE):
            parents = (origin.stored_table(row[2]) for row in pragma_rows(engine, "foreign_key_list", name))
            keys += [parent + messages.REMOVALS for parent in parents if parent]
        if entry is None or name.startswith("sqlite_"):
            continue
        # The module of a virtual table caches what it has read, unaware of replays.
        is_virtual = entry.kind == "table" and not entry.root_page
        if action in (*_ON_ROWS, apsw.SQLITE_ALTER_TABLE) or (action == apsw.SQLITE_READ and with_reads):
            keys += [origin.owner_of(name) or entry.name, entry.name + messages.REFERENCES]
        elif action in _ON_SECOND_NAME or (action == apsw.SQLITE_READ and is_virtual):
            keys.append(entry.name)
    if engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, -1):
        keys = [messages.DATABASE]
    return dict.fromkeys(keys, messages.WRITE)


def keys_of_reads(tables: Iterable[str]) -> messages.Keys:
    """Return what keeps some tables unchanged. As in PostgreSQL, sequences are not a part of a snapshot."""
    return {name: messages.WRITE for name in tables if name != SEQUENCES}


def _fills_new_table(origin: Schema, actions: Iterable[tuple[int, str, str]]) -> bool:
    filled = (name for action, name, _ in actions if action in (apsw.SQLITE_INSERT, apsw.SQLITE_CREATE_TABLE))
    return any(folded(name) not in origin.entries and not name.startswith("sqlite_") for name in filled)


def _is_own(origin: Schema, owned: Container[str], table: str) -> bool:
    name = origin.stored_table(table)
    return name is None or name in owned or messages.DATABASE in owned


def _referenced_places(table: TableFacts) -> set[tuple[int, ...]]:
    return {tuple(one.place for one in key.parent_columns) for key in table.referrers}


def _sources(engine: apsw.Connection, text: str, parameters: Any) -> list[str]:
    """Return the names from which a statement selects."""
    if "select" not in text.lower():
        return []
    has_keys, tokens = engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1), Tokens(text)
    engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)  # SQLite would add the parents that it checks
    try:
        names = [name for action, name, _ in _actions(engine, text, parameters) if action == apsw.SQLITE_READ]
    finally:
        engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, has_keys)
    # It does not report a table whose rows it can copy as they are.
    places = (at + 2 for at in range(len(tokens)) if tokens.has(at, "* from"))
    return names + [tokens.name(at + 2 * (tokens[at + 1] == ".")) for at in places]


def _actions(engine: apsw.Connection, text: str, parameters: Any) -> Iterator[tuple[int, str, str]]:
    """Return what a statement does, except to temporary tables."""
    found: dict[tuple[int, str, str], None] = {}

    def note(action: int, first: str | None, second: str | None, database: str | None, *_: object) -> int:
        if database != "temp":
            found[action, first or "", second or "" if action in _ON_SECOND_NAME else ""] = None
        return apsw.SQLITE_OK

    cursor, before = engine.cursor(), engine.authorizer
    cursor.exec_trace, engine.authorizer = lambda *_: False, note
    try:
        with contextlib.suppress(apsw.ExecTraceAbort):
            cursor.execute(text, parameters, can_cache=False)
    finally:
        engine.authorizer = before
    return iter(found)


class Branch:
    """The branch of one transaction. The workspace shows a version that is after all commits without logs."""

    def __init__(self, space: Workspace, locks: LockHolder, orphans: Orphans) -> None:
        self.origin, self.schema = space.origin, space.planner.schema
        # The sequence of the last commit that it has replayed.
        self.applied = space.head.sequence
        # Groups of keys that no commit after some sequence may have used.
        self.owned: dict[str, int] = {}
        # The tables that have got a unique index without a lock. Their writers have to end before the commit.
        self.indexed: list[str] = []
        # Whether a table that it fills now could replace its source before the commit.
        self.may_rebuild = True
        # Whether it is above read committed; see the module.
        self.locks_reads = False
        self.rows = BranchRows(space, orphans)
        self._space, self._locks = space, locks
        # With the `Workspace.definition_count` for which it was made. A change of `owned` drops it.
        self._planner: tuple[int, Planner] | None = None
        # The `_referenced_places` of tables in the origin.
        self._referenced: dict[str, set[tuple[int, ...]]] = {}
        self._pages, self._run = space.session.store.pages, space.session.runner.run
        self._staged: StagedPages | None = None
        # What it has replayed after the upload.
        self._late: Changes | None = None

    def open(self) -> None:
        """Prepare for further statements. The workspace then moves by replaying the commits of others."""
        self.rows.note_log()
        self._space.branch = weakref.proxy(self)  # a cycle would keep a dropped connection open

    def restarted(self, orphans: Orphans) -> "Branch":
        """Return a branch with the same locks on the shown version, after a rollback to a savepoint before this one.

        SQLite has to end its transaction to restore an image of temporary tables. The log has all that came before that
        savepoint, and the workspace has replayed it. No commit can have changed what the transaction has read, because
        these tables have stayed locked.
        """
        assert self.locks_reads, "under read committed the transaction goes on without a branch"
        marks.hit("sql: a branch began again for temporary tables")
        branch = Branch(self._space, self._locks, orphans)
        branch.locks_reads = True
        branch.owned = self.owned
        branch.open()
        return branch

    def is_own(self, table: str) -> bool:
        """Return whether no other transaction can write a table. Its ids then do not come from the coordinator."""
        return _is_own(self.schema, self.owned, table)

    @property
    def planner(self) -> Planner:
        """That for the schema with its definitions."""
        space = self._space
        if self._planner is None or self._planner[0] != space.definition_count:
            self._planner = (space.definition_count, Planner(space.schema, partial(_is_own, self.schema, self.owned)))
        return self._planner[1]

    def move(self, head: Head) -> None:
        """Show a version, or a later one."""
        if self._space.has_lost_branch:
            raise ended("an error has rolled back the transaction")
        if head.sequence < self.applied:  # an answer of a coordinator that is behind
            head = self._space.session.latest_view().head
        self._catch_up(head)

    def keys_for(self, text: str, parameters: Any, *, with_reads: bool) -> messages.Keys:
        """Return what a statement has to lock if it runs without a log."""
        space = self._space
        with_sources = space.has_wide_locks and self.may_rebuild
        keys = table_keys(space.engine, self.schema, text, parameters, with_reads=with_reads, with_sources=with_sources)
        return keys | self._read_keys(text, parameters)

    def _read_keys(self, text: str, parameters: Any) -> messages.Keys:
        if not (self.locks_reads and text):
            return {}
        tables = self.planner.reads_of(self._space.engine, text, parameters).tables
        return keys_of_reads(filter(None, map(self.schema.stored_table, tables)))

    def lock_nested_reads(self, text: str, parameters: Any) -> None:
        """Handle a query from a function. It cannot replay now, so a commit before its lock fails it later."""
        keys = self._read_keys(text, parameters)
        if not keys.keys() <= self.owned.keys():
            self._locks.ask_or_release(messages.LockRequest(keys=keys))
            self.own(keys)

    def locks_sources_of(self, text: str, parameters: Any) -> bool:
        """Return whether a statement may be rebuilding a table, and so needs all rows of that."""
        if not (self._space.has_wide_locks and self.may_rebuild and self.tables_read_by(text, parameters)):
            return False
        return _fills_new_table(self.schema, _actions(self._space.engine, text, parameters))

    def has_other_keys(self, table: str) -> bool:
        """Return whether its foreign keys refer to other columns of a table than those that other transactions know.

        Only referenced values have keys. So the two sides would lock different ones, and FOR KEY SHARE would not wait.
        """
        space = self._space
        if table + messages.REFERENCES in self.owned or self.schema.stored_table(table) != table:
            return False
        if [*self.schema.listing.mentioning(table, "table")] == [*space.schema.listing.mentioning(table, "table")]:
            return False
        if table not in self._referenced:
            with side_view(space.session, View(self.origin)) as engine:
                self._referenced[table] = _referenced_places(self.schema.table(engine, table))
        return self._referenced[table] != _referenced_places(space.schema.table(space.engine, table))

    def lock(self, keys: messages.Keys) -> None:
        """Lock some tables, and see all commits that have ended."""
        if messages.DATABASE in keys:
            keys = WHOLE_DATABASE | keys
        if missing := {key: mode for key, mode in keys.items() if self._locks.held.get(key) != mode}:
            self._locks.ask_or_release(messages.LockRequest(keys=missing))
        self._catch_up(self._space.session.latest_view().head)
        owned = self.owned
        self.own(keys)
        if messages.DATABASE in owned:
            return
        if messages.DATABASE in keys:
            take_over_all_ids(self._space, self._locks, owned)
        else:
            take_over_ids(self._space, self._locks, keys)

    def narrow_to(self, keys: messages.Keys) -> None:
        """Exchange its lock of the database for some tables. Only a rollback of the whole branch may follow."""
        locks = self._locks
        for part in in_parts(keys):
            locks.ask(messages.LockRequest(keys=part))
        self.own(keys)
        del self.owned[messages.DATABASE]
        locks.release(0, {key: mode for key, mode in locks.held.items() if key != messages.DATABASE})

    def own(self, keys: messages.Keys) -> None:
        """Note locked tables, which no commit after the shown version may have changed."""
        if not keys.keys() <= self.owned.keys():
            self.owned = dict.fromkeys(keys, self.applied) | self.owned
            self._planner = None

    def release_tables(self, trail_count: int) -> None:
        """Give up what it has locked since one of its savepoints, after a rollback to that."""
        if not self.locks_reads:  # otherwise the application still knows what it has read
            self._locks.release(trail_count, WHOLE_DATABASE)
        kept = {key: since for key, since in self.owned.items() if self._locks.held.get(key) == messages.WRITE}
        for key in self.owned.keys() - kept.keys():
            self._space.recorder.repositioned.pop(key, None)
        self.owned = kept
        self._planner = None
        self.rows.cut(len(self._space.log))

    def tables_read_by(self, text: str, parameters: Any) -> list[str]:
        """Return the tables of a query that other transactions know too."""
        return list(filter(None, map(self.schema.stored_table, _sources(self._space.engine, text, parameters))))

    def tables_with_new_ids(self) -> messages.Keys:
        """Return the tables whose ids it may have restarted; DATABASE stands for all."""
        tables = dict.fromkeys([*self.owned, *self._space.recorder.repositioned], messages.WRITE)
        return tables if len(tables) <= messages.KEY_COUNT_MAX else {messages.DATABASE: messages.WRITE}

    def _changed_tables(self) -> list[str] | None:
        """Return `Record.tables`. A key that ends like REMOVALS is no table, and matches none."""
        keys = self.tables_with_new_ids()
        if messages.DATABASE in keys:
            return None
        return sorted({*map(messages.group_of, keys), *self._space.log.tables})

    def _catch_up(self, head: Head) -> None:
        space = self._space
        if head.sequence < self.applied or head.schema != self.origin.schema:
            raise not_serializable("the database was replaced, or its schema has changed")
        if self.applied < head.sequence:
            marks.hit("sql: a branch replayed other commits")
            space.finish_queries()
            logs = commits_between(space.session, self.applied, head.sequence)
            repositioned = space.recorder.repositioned.copy()
            space.run("SAVEPOINT others")
            try:
                self._replay(logs)
            except BaseException:
                if space.engine.in_transaction:
                    space.run("ROLLBACK TO others; RELEASE others")
                raise
            finally:
                space.recorder.repositioned = repositioned  # the steps of others restart no ids
            space.run("RELEASE others")
            self.applied = head.sequence
            if space.branch is not None:
                space.head = head

    def _replay(self, commits: Iterator[tuple[int, list[RowChange]]]) -> None:
        engine = self._space.engine
        keys = RowKeys(schema := Schema(engine))
        conflicts: list[tuple[Exclusion, int]] = []
        self.rows.begin_replay()
        try:
            with self._space.without_effects():
                for sequence, changes in commits:
                    now, later = keys.of_changes(engine, changes, with_references=self._locks.loss_count > 0)
                    used = (*now, *later, messages.DATABASE)
                    if changes and any(self.owned.get(key, sequence) < sequence for key in used):
                        raise not_serializable("another transaction has changed the tables that it depends on")
                    if self._space.uses_own_words(schema, (one.table for one in changes)):
                        raise RowDiffersError("this connection has replaced a function or collation of their table")
                    replay(engine, schema, changes)
                    self.rows.note_replayed(schema, sequence, changes, self.is_own)
                    conflicts += conflicts_of(engine, schema, changes)
            for exclusion, rowid in conflicts:  # a later part of a large log may have resolved it
                if not exclusion.is_broken_by(engine, rowid):
                    continue
                if self.is_uploaded or not self.rows.maybe_defer(exclusion, rowid):
                    raise RowDiffersError(exclusion.message)
            self.rows.end_replay(has_later_check=not self.is_uploaded)
        except MissingLogError:
            raise not_serializable("its locks were lost, and other transactions have committed meanwhile") from None
        except (RowDiffersError, apsw.ConstraintError, apsw.SQLError, IndexError) as cause:
            if self.indexed and getattr(cause, "extendedresult", None) == apsw.SQLITE_CONSTRAINT_UNIQUE:
                raise  # as in PostgreSQL, the index fails, and not the writer of the duplicate
            why = f"the rows of another transaction do not apply here ({cause}); BEGIN IMMEDIATE makes others wait"
            raise not_serializable(why) from None

    @property
    def is_uploaded(self) -> bool:
        """Whether SQLite has committed its own changes."""
        return self._staged is not None

    def finish(self, request: messages.LockRequest, tag: bytes, log: RowLog | None = None) -> partial[MergedCommit]:
        """Upload the pages, get the lock COMMIT with a request, and return the commit. It may be called again.

        A log has all changes of the transaction. It is stored if a branch needs it, or that helps a follower.
        """
        space = self._space
        if self._staged is None:
            self._staged = StagedPages(self._pages, self.origin, space.take_changes(self._pages.new_tag()))
        self._run(self._staged.upload())
        if log is not None and messages.BRANCH not in self._locks.held:
            self._run(self._staged.upload_log(log.encoded_parts()))
        elif log is not None and self._locks.busy_among(keys_of_longer_logs(len(log))):
            with contextlib.suppress(DefiniteError):  # such as a lack of space
                self._run(self._staged.upload_log(log.encoded_parts()))
        space.session.pinned = View(self.origin, (*filter(None, [self._late]), self._staged.changes))
        if not space.engine.in_transaction:
            space.run("BEGIN")
        for _ in range(_ROUND_COUNT_MAX if self._staged.keys else 0):
            before = self.applied
            self._catch_up(space.session.latest_view().head)
            if self.applied - before <= _BEHIND_COUNT_MAX:
                break
        for table in self.indexed:
            self._locks.lock_yielding(table)
        if space.branch is not None and space.has_definitions:
            self._outwait_key_locks()
        if messages.MERGE not in self._locks.held:
            answer = self._locks.ask(messages.LockRequest(keys={messages.MERGE: messages.WRITE}))
            if answer.sequence > self.applied:  # a large log is replayed before other commits have to wait
                self._catch_up(space.session.latest_view().head)
        self._catch_up(head := self._pages.to_head(self._locks.ask(request).head))
        if self._locks.loss_count:
            self.rows.check_lost_locks()
        late = space.take_changes(tag)
        if self._late is None:
            self._late = late
        else:
            self._late.absorb(late)
        return partial(MergedCommit, self._staged, head, self._late, self._changed_tables())

    def _outwait_key_locks(self) -> None:
        """Wait for the row locks that the new schema would make ineffective; see `has_other_keys`.

        Once the last foreign key is gone, a delete does not look for the key of an earlier FOR KEY SHARE. Waiting for
        REFERENCES would be a deadlock with the writers that wait for this branch, so these locks have their own group.
        That is usually free, and taking it is then cheaper than comparing the foreign keys.
        """
        locks = self._locks
        groups = (table + KEY_SHARERS for table in self._parents())
        keys = {group: messages.WRITE for group in groups if locks.held.get(group) != messages.WRITE}
        trail_count = len(locks.trail)
        parts = filter(None, in_parts(keys))
        if any(locks.ask(messages.LockRequest(keys=one, patience=messages.Patience.NOWAIT)).busy for one in parts):
            locks.release(trail_count)
            for group in keys:
                if self.has_other_keys(messages.table_of(group)):
                    locks.lock_yielding(group)

    def _parents(self) -> list[str]:
        """Return the tables that may have lost a foreign key to them."""
        names: list[str] = []
        current = self._space.schema.entries
        for name in map(folded, self.owned):
            if (entry := self.schema.entries.get(name)) is not None and entry != current.get(name):
                tokens = Tokens(entry.sql)
                names += [tokens.name(at + 1) for at, word in enumerate(tokens.words) if word == "references"]
        return sorted(set(filter(None, map(self.schema.stored_table, names))))

    def check_invariants(self) -> None:
        """Assert that an open branch agrees with its workspace and its locks."""
        assert self._space.branch is not None, "the workspace never replays the log of an open branch"
        assert self.applied == self._space.head.sequence, "statements are validated for the version that they read"
        assert all(self._locks.held.get(key) == messages.WRITE for key in self.owned), "what it owns is locked"
        self.rows.check_invariants()
