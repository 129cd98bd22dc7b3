"""The state of one open transaction, apart from its workspace."""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from quorate.kernel import marks, seconds
from quorate.sql.concurrent import kept_steps
from quorate.sql.concurrent.branch_ids import take_over_all_ids
from quorate.sql.concurrent.branches import WHOLE_DATABASE, Branch, keys_of_reads, table_keys
from quorate.sql.concurrent.defaults import Defaults, UsedFunctions
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.key_uses import KeyUses
from quorate.sql.concurrent.known_listings import known_listing
from quorate.sql.concurrent.options import READ_COMMITTED, SERIALIZABLE
from quorate.sql.concurrent.orphan_lists import OrphanList
from quorate.sql.concurrent.orphans import Orphans
from quorate.sql.concurrent.own_sequences import SEQUENCES, SequencePositions
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.read_locks import UnlockedReads
from quorate.sql.concurrent.row_keys import add_referenced
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.spooled import RowLog, ScratchFile
from quorate.sql.concurrent.spooled_rows import TaggedRows
from quorate.sql.concurrent.stored_runs import StoredRun
from quorate.sql.concurrent.temporary_tables import BEGINNING, are_independent
from quorate.sql.concurrent.transaction_marks import Savepoint, ShownResult
from quorate.sql.concurrent.visits import Visit
from quorate.sql.concurrent.workspace import LogMark, Stop, Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sql.databases.keys import Step
from quorate.sql.databases.read_log import ReadLog
from quorate.sql.databases.sessions import Session
from quorate.sql.dbapi.results import SeenResult
from quorate.sqlbase.core import Head, added_references, broken_reference, conflicts_of, messages

# A write may begin on a version that was current this long ago. Its pages are still stored, and probably cached.
_YOUNG: Final = seconds(5)
_READ_COUNT_MAX: Final = 1_000
PACK_KEY_COUNT: Final = 20_000
"""A transaction packs its locks whenever it has got this many more."""


@dataclass(eq=False, slots=True)
class RowTransaction:
    """See the module."""

    space: Workspace
    level: str
    # It has the results of the application's functions.
    calls: ReadLog
    new_holder: Callable[[], LockHolder]
    # Created by the first statement that needs the database.
    holder: LockHolder | None = None
    has_snapshot: bool = False
    savepoints: list[Savepoint] = field(default_factory=list)
    began_with_savepoint: bool = False
    steps: list[Step] = field(default_factory=list)
    uses: KeyUses = field(default_factory=KeyUses)
    results: list[ShownResult] = field(default_factory=list)
    # For each `StoredRun` among them.
    result_file: ScratchFile = field(default_factory=ScratchFile)
    # What SET has said: a name, a value or None for the default, and whether it is local.
    settings: list[tuple[str, str | None, bool]] = field(default_factory=list)
    # Those of deferred triggers; see `sql/typed/routines/firing.py`.
    trigger_events: TaggedRows[Any] = field(default_factory=TaggedRows)
    # Whether a later statement could replace a table by the temporary copy that the running one makes.
    may_rebuild: bool = True
    # Why it accepts nothing but a rollback.
    failure: Exception | None = None
    # Why not even a rollback to a savepoint helps.
    refusal: str = ""
    has_turn: bool = False
    branch: Branch | None = None
    # Whether it has violated a foreign key in a way that `orphans` does not show.
    needs_full_check: bool = False
    # The defaults in its snapshot that later commits have replaced, for the tables in which it has locks.
    old_defaults: Defaults = field(default_factory=dict)
    # The last check of a snapshot that stays.
    last_visit: Visit | None = None
    functions: UsedFunctions = field(default_factory=UsedFunctions)
    orphans: Orphans = field(init=False)
    unlocked: UnlockedReads = field(init=False)
    # The number of ordinary locks after it has last packed them, and after it has last locked whole tables.
    _unpacked_count: int = 0
    _table_lock_count: int = 0

    def __post_init__(self) -> None:
        self.orphans = Orphans(self.space)
        self.unlocked = UnlockedReads(self.space.session)

    @property
    def locks(self) -> LockHolder:
        """Its holder."""
        if self.holder is None:
            self.holder = self.new_holder()
        return self.holder

    @property
    def writes_pages(self) -> bool:
        """Whether it may have changes that are not in its log."""
        return self.has_turn or self.branch is not None

    def extend_log(self, entries: RowLog) -> None:
        """Add those of a statement."""
        if self.branch is None:
            self.space.log.extend(entries)
        else:
            self.branch.rows.extend_log(entries)

    # -- versions --------

    def show_current(self) -> None:
        """Show the version that a query needs."""
        is_fixed = self.has_snapshot and self.level != READ_COMMITTED
        self.space.move(self.space.head if is_fixed else current_head(self.space.session))
        self.has_snapshot = True

    def show_recent(self) -> bool:
        """Show a version for a statement that the coordinator will validate. Return whether it is already valid."""
        head, seen_ns = self.space.session.store.latest
        if self.level == READ_COMMITTED and (
            self.space.log or (head.sequence and self.space.session._now() - seen_ns < _YOUNG)
        ):
            self.space.move(self.space.head if self.has_snapshot else head)
            self.has_snapshot = True
            return False
        self.show_current()
        return True

    def head_in(self, answer: messages.LockAnswer) -> Head:
        """Return the current version from an answer that has it."""
        store = self.space.session.store
        store.latest = (head := store.pages.to_head(answer.head or None), store.presence.now())
        return head

    # -- results that must still hold at the commit --------

    def note_result(
        self,
        tables: tuple[str, ...],
        is_repeated: Callable[[], bool] | None,
        source: SeenResult | StatementRun | StoredRun | None = None,
    ) -> None:
        """Add a result. Beyond a limit, only its tables are kept."""
        if not tables and is_repeated is None:  # it has read only temporary tables
            return
        if tables == (SEQUENCES,):  # as in PostgreSQL, they are not a part of a snapshot
            return
        if len(self.results) < _READ_COUNT_MAX:
            self.results.append(ShownResult(len(self.space.log), tables, is_repeated, source))
        else:
            self.results[-1] = ShownResult(0, tuple(dict.fromkeys(self.results[-1].tables + tables)), None)

    @property
    def read_tables(self) -> tuple[str, ...]:
        """The tables whose changes concern its commit."""
        return self.tables_of_results if self.level == SERIALIZABLE else ()

    @property
    def tables_of_results(self) -> tuple[str, ...]:
        """The tables that its results have read."""
        return tuple({table: None for result in self.results for table in result.tables})

    def results_in_doubt(self, changed: messages.Keys | None) -> list[ShownResult]:
        """Return the results that changes of some tables, or of unknown ones, may affect."""
        return [one for one in self.results if changed is None or any(table in changed for table in one.tables)]

    def move_checking(self, head: Head, results: list[ShownResult]) -> None:
        """Continue on a version as if the transaction had begun there. Raise SerializationFailure."""

        def check(result: ShownResult) -> None:
            if result.is_repeated is None or not result.is_repeated():
                raise not_serializable("another transaction has changed what this one has read")

        stops: list[Stop] = [(one.position, partial(check, one)) for one in results if head.tag != self.space.head.tag]
        self.calls.is_replaying = True
        try:
            self.space.rebase(head, stops)
        finally:
            self.calls.is_replaying = False

    # -- many locks --------

    def pack_locks(self) -> None:
        """Pack the locks of earlier statements, if they have become many. No pack reaches across a savepoint."""
        locks = self.locks
        if len(locks.held) < self._unpacked_count + PACK_KEY_COUNT:
            return
        ends = [0, *(one.trail_count for one in self.savepoints), len(locks.trail)]
        for number in reversed(range(len(ends) - 1)):
            length = len(locks.trail)
            try:
                locks.pack_between(ends[number], ends[number + 1], self.branch.owned if self.branch else ())
            finally:
                for later in self.savepoints[number:]:
                    later.trail_count += len(locks.trail) - length
        self._unpacked_count = len(locks.held)

    def lock_part(
        self, keys: messages.Keys, snapshot: bytes = b"", patience: messages.Patience = messages.Patience.WAIT
    ) -> list[messages.LockAnswer]:
        """Lock a part of many keys, with their groups, in packs as far as possible."""
        locks = self.locks
        answers = []
        if (answer := self.lock_tables()) is not None:
            answers.append(answer)
        # Each request has the groups, because only they tell of the commits that have not listed their keys.
        groups = {key: mode for key, mode in keys.items() if "\0" not in key}
        whole = tuple(key + "\0" for key in groups if locks.held.get(key) == messages.WRITE)
        raised = {key: mode for key, mode in keys.items() if locks.held.get(key, mode) < mode}
        new = {key: mode for key, mode in keys.items() if key not in locks.held and not key.startswith(whole)}
        request = partial(messages.LockRequest, snapshot=snapshot, patience=patience)
        if raised:
            answers += [locks.ask(request(keys=groups | part)) for part in in_parts(raised)]
        if new:
            answers += [locks.ask_packed(request(keys=groups | part)) for part in in_parts(new)]
        return answers

    def lock_deferred(self) -> None:
        """Lock the parents of its deferred foreign keys."""
        for part in self.uses.deferred_parts():
            self.lock_part({messages.group_of(key): messages.SHARE for key in part} | part)

    # -- wider locks --------

    def lock_tables(self, *wanted: messages.Keys) -> messages.LockAnswer | None:
        """Lock whole tables if it cannot have more keys, as when the coordinator does not pack them."""
        held = self.locks.held
        if len(held) + sum(map(len, wanted)) <= max(messages.HELD_COUNT_MAX, self._table_lock_count + PACK_KEY_COUNT):
            return None
        counts = Counter(messages.group_of(key) for key in chain(held, *wanted) if "\0" in key)
        open_groups = [pair for pair in counts.most_common() if held.get(pair[0], 0) < messages.WRITE]
        keys = {group: messages.WRITE for group, own in open_groups if 4 * own > open_groups[0][1] > 100}
        self._table_lock_count = len(held)
        if not keys:
            return None
        marks.hit("sql: a transaction locked whole tables")
        return self.locks.ask(messages.LockRequest(snapshot=self.space.head.tag, keys=keys))

    def new_branch(self, keys: messages.Keys, *, is_for_commit: bool = False) -> Branch | None:
        """Lock some tables, and begin a branch on the current version. For a statement, None advises the turn."""
        space, locks, trail_count = self.space, self.locks, len(self.locks.trail)
        if messages.DATABASE in keys:  # the coordinator takes a request for that key as one for the turn
            return None
        try:
            if not self._maybe_lock_branch(keys, is_for_commit=is_for_commit):
                locks.release(trail_count)
                return None
            before_commit = len(locks.trail)
            tables = self.read_tables if is_for_commit else self.tables_of_results
            request = messages.LockRequest(snapshot=space.head.tag, tables=tables)
            request.keys, request.written = {messages.COMMIT: messages.WRITE}, messages.Written({}, {})
            answer = locks.ask(request)  # the commits in progress may have no logs
            locks.release(before_commit)
            space.finish_queries()
            head = self.head_in(answer)
            if space.temporary.has_changes:  # SQLite will commit them before the cluster has decided
                space.reset()
            if space.has_temporary:
                space.temporary.keep_image(BEGINNING)
            is_reusable = len(space.log) >= messages.ROW_COUNT_MAX and not space.counts_violations
            # See `following.py` for lost locks. The savepoints of a branch that goes on must be on its origin.
            if is_reusable and is_for_commit and self.level == READ_COMMITTED and not locks.loss_count:
                space.move(head)
                space.need()
            else:
                if space.origin.tag != head.tag or not is_reusable:
                    space.reset()
                    listing = known_listing(space)
                    if listing is None or listing.has_virtual_table:  # its module is unaware of replays
                        space.file.forget_content()
                doubtful = self.results_in_doubt(answer.changed) if tables or not is_for_commit else []
                self.move_checking(head, doubtful)
        except BaseException:
            locks.release(trail_count)
            raise
        self._end_log()
        branch = Branch(space, locks, self.orphans)
        if not is_for_commit:
            branch.open()
        return branch

    def _maybe_lock_branch(self, keys: messages.Keys, *, is_for_commit: bool) -> bool:
        """Lock some keys, and make other commits store their logs. Return False if the turn is advised.

        It never waits for BRANCH while it has the keys, or the other way round, because their holder may need both.
        """
        locks = self.locks
        trail_count = len(locks.trail)
        while True:
            if is_for_commit:
                self.lock_deferred()
            for part in filter(None, in_parts(keys)):
                locks.ask(messages.LockRequest(keys=part))
            wanted = {messages.BRANCH: messages.WRITE, messages.LARGE_LOGS: messages.WRITE}
            answer = locks.ask(messages.LockRequest(keys=wanted, patience=messages.Patience.NOWAIT))
            if not answer.busy:
                return is_for_commit or not answer.advises_turn
            if is_for_commit and messages.LARGE_LOGS in answer.busy and not self.space.has_private_log:
                marks.hit("sql: a large commit passed an open definition")
                locks.ask(messages.LockRequest(keys={messages.FOLLOW: messages.SHARE}))
                return True
            locks.release(trail_count)
            locks.ask(messages.LockRequest(keys={messages.BRANCH: messages.PASS}))

    def _end_log(self) -> None:
        """Note the constraints that the log violates on the current version. Later statements may repair that."""
        space = self.space
        self.find_orphans_of_log()
        if any(space.planner.schema.table(space.engine, name).exclusions for name in space.log.tables):
            for exclusion, rowid in conflicts_of(space.engine, space.planner.schema, space.log):
                space.deferrals.late[exclusion.name].add(rowid)

    def find_orphans_of_log(self) -> None:
        """Replace the `orphans` of stored tables with those that the log leaves on the shown version."""
        space = self.space
        self.orphans.rows = OrphanList(row for row in self.orphans.rows if row.schema.database == "temp")
        if space.log and space.has_foreign_keys and broken_reference(space.engine, space.schema, space.log):
            self.orphans.add_from(space.schema, space.log)

    def _can_branch(self) -> bool:
        """Show a version, unless a statement without a log needs the turn."""
        space = self.space
        if self.level != READ_COMMITTED:
            if space.has_wide_locks:
                return False
            # The driver does not find out what the queries of such a connection read.
            if len(space.engine.db_names()) > 2 or space.engine.authorizer is not None:
                return False
            if space.has_temporary and not are_independent(space.schema_of("temp")):
                return False
        self.show_current()
        return bool(space.head.size_bytes)

    def _open_branch(self, keys: messages.Keys) -> None:
        read = keys_of_reads(table for result in self.results for table in result.tables)
        self.branch = self.new_branch(keys | read)
        if self.branch is not None and self.level != READ_COMMITTED:
            marks.hit("sql: a branch locked what it had read")
            self.branch.locks_reads = True
            self.branch.own(read)

    def lock_for_definition(self, keys: messages.Keys) -> None:
        """Lock some tables on a branch, or else take the turn. Then no other transaction changes the schema."""
        if not self.writes_pages and self._can_branch():
            self._open_branch(keys)
        self.space.finish_queries()
        if self.branch is not None:
            self.branch.lock(keys)
        elif not self.has_turn:
            self.take_turn()

    def maybe_lock_for(self, text: str, parameters: Any, *, with_reads: bool = False) -> bool:
        """Prepare for a statement on a branch, which it may begin. Return False if it needs the turn instead."""
        space = self.space
        if self.branch is None:
            if self.has_turn or not self._can_branch():
                return False
            if self.level != READ_COMMITTED and current_head(space.session).schema != space.head.schema:
                self._open_branch({})  # the statement is meant for the current schema
            else:
                self._open_branch(
                    table_keys(space.engine, space.planner.schema, text, parameters, with_reads=with_reads)
                )
            if self.branch is None:
                return False
        space.finish_queries()
        self.branch.lock(self.branch.keys_for(text, parameters, with_reads=with_reads))
        return True

    def take_turn(self) -> None:
        """Wait for the whole database, and continue on its current version."""
        space, session, locks = self.space, self.space.session, self.locks
        trail_count = len(locks.trail)
        try:
            if locks.held:
                marks.hit("sql: a transaction with row locks took the turn")
                locks.ask(messages.LockRequest(keys=dict(WHOLE_DATABASE)))
            else:
                locks.release(0)
            head = locks.wait_for_turn()
            if head.sequence != locks.held_at and locks.has_guards:
                raise not_serializable("another transaction had the whole database first")
            self.unlocked.check(None)
            space.finish_queries()
            space.reset()
            self.move_checking(head, self.results)
            self._end_log()
        except BaseException:
            session.give_up_turn()
            locks.release(trail_count)
            raise
        self.has_turn = self.has_snapshot = True
        take_over_all_ids(space, locks)

    # -- deferrable constraints --------

    def set_constraints(self, modes: Mapping[str, bool]) -> None:
        """Replace `Deferrals.modes`, unless a constraint that is then immediate is violated."""
        space, deferrals = self.space, self.space.deferrals
        before, deferrals.modes = deferrals.modes, modes
        trail_count = len(self.locks.trail)
        try:
            if self.writes_pages:
                if not all(modes.values()):
                    self.settle_branch()
                deferrals.check(space.engine, deferrals.late, with_deferred=False)
                self.check_all_references()
            elif space.log:
                self._lock_due_parents()
                self.show_current()
                space.check_immediate(space.log)
            if not self.writes_pages:
                self.orphans.check(space.is_immediate)
        except BaseException:
            deferrals.modes = before
            if len(self.locks.trail) > trail_count:
                self.locks.release(trail_count)
            raise

    def settle_branch(self) -> None:
        """Lock the deferred parents of the rows of a branch, and see the commits that add or remove them."""
        if self.branch is not None and (self.space.log or self.orphans.rows):
            self.lock_deferred()
            self.branch.lock({})

    def _lock_due_parents(self) -> None:
        space = self.space
        changes = iter(space.log)
        while space.has_foreign_keys and (part := list(islice(changes, messages.KEY_COUNT_MAX))):
            keys: messages.Keys = {}
            for change in part:
                references = added_references(space.schema.table(space.engine, change.table), change)
                add_referenced(keys, (one for one in references if space.is_immediate(one[0])), messages.SHARE)
            self.lock_part(keys)

    def check_all_references(self, *, with_deferred: bool = False) -> None:
        """Raise IntegrityError if a foreign key is violated, for a transaction without a log."""
        space = self.space
        self.orphans.check(bool if with_deferred else space.is_immediate)
        if space.has_foreign_keys and (self.needs_full_check or space.counts_violations):
            self.orphans.check_all_tables(with_deferred=with_deferred)

    # -- savepoints --------

    def add_savepoint(self, name: str) -> None:
        """Set a savepoint."""
        space, trail_count = self.space, len(self.holder.trail) if self.holder else 0
        if space.engine.in_transaction:
            space.run(f"SAVEPOINT q{len(self.savepoints)}")
        self.savepoints.append(
            Savepoint(
                name,
                trail_count,
                len(self.steps),
                len(self.uses),
                space.deferrals.modes,
                len(self.settings),
                (self.orphans.rows, len(self.orphans.rows)),
                space.defers_all,
                len(self.trigger_events),
                len(space.sequences.definitions),
                had_log=not self.writes_pages,
            )
        )
        space.savepoints.append(LogMark(len(space.log), space.head))

    def release_savepoint(self, number: int) -> None:
        """Forget a savepoint and the later ones."""
        if self.space.engine.in_transaction:
            self.space.run(f"RELEASE q{number}")
        del self.savepoints[number:], self.space.savepoints[number:]
        self.space.temporary.forget_from(number)

    def roll_back_to(self, number: int) -> None:
        """Take back everything after a savepoint, with its locks. The number -1 stands for the beginning."""
        space = self.space
        space.finish_queries()
        if number < 0:
            savepoint = Savepoint("")
            length = 0
        else:
            savepoint = self.savepoints[number]
            length = space.savepoints[number].length
        positions = self._save_steps(savepoint, number)
        has_image = space.temporary.has_image(number)
        space.roll_back_to(number, may_replay=not self.writes_pages)
        space.definition_count += space.has_definitions
        if space.deferrals.modes != savepoint.modes and space.defers_all != savepoint.defers_all:
            space.defers_all = savepoint.defers_all  # SET CONSTRAINTS has set it
            space.engine.pragma("defer_foreign_keys", int(space.defers_all))
        space.deferrals.modes = savepoint.modes
        for result in self.results:
            if result.position > length:
                check = result.is_repeated if result.position - length <= messages.ROW_COUNT_MAX else None
                result.is_repeated = check and partial(
                    space.holds_after, RowLog(space.log.between(length, result.position)), check
                )
                result.position = length
        del self.savepoints[number + 1 :], space.savepoints[number + 1 :]
        space.log.cut(length)
        if has_image and self.writes_pages and number >= 0:  # that savepoint was set while it still had a log
            space.move(space.head)
        self.uses.cut(savepoint.use_count)
        self.trigger_events.cut(savepoint.event_count)
        del self.steps[savepoint.step_count :], self.settings[savepoint.setting_count :]
        if savepoint.had_log and self._can_resume_log(number):
            self._resume_log()
        elif has_image and self.branch is not None:
            self.branch = self.branch.restarted(self.orphans)
        self.orphans.rows, count = savepoint.orphans
        self.orphans.rows.cut(count)
        if savepoint.had_log and self.writes_pages:
            self.find_orphans_of_log()
        if self.branch is not None:
            self.branch.applied = space.head.sequence
            self.branch.release_tables(savepoint.trail_count)
        if self.holder is not None and not self.writes_pages and len(self.holder.trail) > savepoint.trail_count:
            self.holder.release(savepoint.trail_count)
        kept_steps.restore_own(self, positions)

    def _save_steps(self, savepoint: Savepoint, number: int) -> SequencePositions:
        """Prepare its sequences for a rollback, and return their positions. See `kept_steps.py`."""
        positions = kept_steps.positions_to_keep(self, savepoint.definition_count)
        del self.space.sequences.definitions[savepoint.definition_count :]
        if positions and self._can_resume_log(number):
            if savepoint.had_log:
                kept_steps.commit_all(self, positions)
            elif self.branch is not None and messages.DATABASE not in self.branch.owned:
                later = dict(self.locks.trail[savepoint.trail_count :])
                kept_steps.commit_released(self, positions, self.branch.owned.keys() - later)
        return positions

    def _can_resume_log(self, number: int) -> bool:
        """Above read committed only its locks protect its latest reads, so they last until it fails or ends."""
        if self.branch is not None and not self.branch.locks_reads:
            return True
        return self.writes_pages and number < 0

    def _resume_log(self) -> None:
        """Give up the branch or the turn, after a rollback to a point at which the log had all changes."""
        space = self.space
        if self.has_turn:
            space.session.give_up_turn()
        self.branch = None
        space.branch = None
        self.has_turn = False
        self.needs_full_check = False
        space.recorder.repositioned.clear()
        space.forget_schema()


def current_head(session: Session) -> Head:
    """Return a version that has every commit which has ended."""
    head = session.latest_view().head
    session.store.latest = (head, session.store.presence.now())
    return head
