"""Runs a statement that writes or locks rows, until it has its locks and its rows are unchanged since its snapshot.

Under read committed, a statement whose snapshot is stale runs again on the current version, and keeps its locks
unless it has to wait again. At the other levels the snapshot stays, and a changed row fails the transaction.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, takewhile
from typing import Any, Final

import apsw

from quorate.kernel import marks
from quorate.kernel.errors import HistoryCollected
from quorate.sql.concurrent import following
from quorate.sql.concurrent.defaults import check_defaults
from quorate.sql.concurrent.fixed_snapshots import UnseenCommits
from quorate.sql.concurrent.holder import describe_wait
from quorate.sql.concurrent.key_uses import KeyParts, KeyUse, as_groups
from quorate.sql.concurrent.large_runs import LargeRunLocks, RunValidity, is_large, lock_newcomers, maybe_carry_over
from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.concurrent.new_ids import lowest_new_id
from quorate.sql.concurrent.options import READ_COMMITTED, SERIALIZABLE
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.read_locks import reader_keys
from quorate.sql.concurrent.row_keys import merge
from quorate.sql.concurrent.runs import StatementRun, UnloggableError
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.stored_runs import StoredRun
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import is_about_foreign_key
from quorate.sql.databases.errors import lock_timeout
from quorate.sql.dbapi.parameters import kept
from quorate.sql.dbapi.statements import Steps
from quorate.sqlbase.core import Head, TableFacts, View, messages

_WAIT, _SKIP = messages.Patience.WAIT, messages.Patience.SKIP
_NOWAIT: Final = messages.Patience.NOWAIT
_YIELD_COUNT_MAX: Final = 20
_FORGOTTEN_COUNT_MAX: Final = 3
_IN_MEMORY_COUNT_MAX: Final = 10_000
_ABOUT_OTHER_ROWS: Final = (
    apsw.SQLITE_CONSTRAINT_UNIQUE,
    apsw.SQLITE_CONSTRAINT_PRIMARYKEY,
    apsw.SQLITE_CONSTRAINT_ROWID,
)


class LockingStatement:
    """One statement of a transaction, for each of some sets of parameters."""

    def __init__(
        self, transaction: RowTransaction, clock: StatementClock, text: str, items: Sequence[Any], steps: Steps | None
    ) -> None:
        # Whether its error has ended the transaction, as with INSERT OR ROLLBACK.
        self.has_rolled_back = False
        self._tx, self._space, self._locks = transaction, transaction.space, transaction.locks
        self._clock, self._text = clock, text
        self._steps = steps
        self._may_move = transaction.level == READ_COMMITTED
        self._items = items if self._may_move else list(map(kept, items))
        self._run: StatementRun | None = None
        self._schema = b""
        transaction.pack_locks()
        self._trail_count = len(self._locks.trail)
        # See `_misplaced_keys`; and how often it has released them.
        self._misplaced: set[str] = set()
        self._yield_count = 0
        # How many large runs were in vain, because others had changed their rows.
        self._overtaken_count = 0
        # Whether the shown version has all commits that this statement must see.
        self._is_fresh = False
        # Keys that stay locked although the last run may not need them.
        self._kept: messages.Keys = {}
        # The rows that it has waited for. As in PostgreSQL, they stay locked even if they no longer match.
        self._awaited: messages.Keys = {}
        self._passed: messages.Keys = {}
        self._unseen = UnseenCommits(transaction, self._passed)
        # The rows that it would have skipped for, under a lenient plan.
        self._obstacles: KeyParts | None = None

    def execute(self) -> StatementRun:
        """Return the run that counts. After an error, the statement has changed and locked nothing."""
        trail_count = self._trail_count
        self._space.finish_queries()
        if self._is_outrun:
            self._tx.show_current()
        self._is_fresh = self._tx.show_recent() or self._is_outrun
        try:
            while (run := self._try_version()) is None:
                marks.hit("sql: a statement ran again")
                self._clock.check()
        except BaseException:
            self._undo()
            self._clock.deadline_ns, deadline_ns = float("inf"), self._clock.deadline_ns
            self._locks.release(trail_count)
            self._clock.deadline_ns = deadline_ns
            raise
        finally:
            if self._run is not None and (table := self._run.plan.inserted) and self._run.plan.cache_count > 1:
                self._space.cached_ids.take_back(table.name, self._run.ids[table])
        self._locks.release(trail_count, self._kept | self._awaited)
        self._space.forgotten_count = 0
        return run

    @property
    def _is_outrun(self) -> bool:
        """Whether definitions commit faster than it runs. It is then validated by its rows, as a large one is.

        The workspace counts, because a typed statement begins again for each new schema.
        """
        return self._space.forgotten_count >= _FORGOTTEN_COUNT_MAX

    def _undo(self) -> None:
        if self._run is not None:
            self._run.undo()

    def _try_version(self) -> StatementRun | None:
        try:
            return self._try_run()
        except apsw.SQLError, apsw.IOError, sqlite3.NotSupportedError, UnloggableError:
            # An old version may have another schema, or be gone.
            failure = self._space.file.failure
            may_be_old = failure is None or isinstance(failure.__cause__, HistoryCollected)
            if self._is_fresh or not may_be_old or self._tx.branch is not None:
                raise
        self._space.file.take_failure()
        self._undo()
        self._tx.show_current()
        self._is_fresh = True
        return None

    def _planned(self) -> StatementRun:
        space = self._space
        self._undo()
        space.move(space.head)
        if self._run is not None and space.expected_schema is not None and space.check_dependencies is not None:
            space.check_dependencies()  # a new compilation would give up the locks and effects of the earlier runs
        else:
            space.check_schema()
        plan = space.plans.plan(space.engine, self._text, self._items[0], has_foreign_keys=space.has_foreign_keys)
        if not plan.is_loggable:
            raise UnloggableError
        space.need(plan.needed_tables)
        # The planner may have dropped its plans meanwhile. The run has to stay, because it has the ids.
        if self._run is None or self._schema != space.head.schema:
            self._run, self._schema = StatementRun(space, plan, self._items, self._steps), space.head.schema
        if plan.may_skip and self._obstacles is None:
            self._obstacles = self._run.obstacles()
        if (table := self._run.plan.inserted) and plan.cache_count > 1:
            space.cached_ids.lend(space.engine, table, self._run.ids[table])
        return self._run

    def _maybe_get_id_first(self, run: StatementRun, table: TableFacts) -> bool:
        """Make the only request of a plain INSERT before its run, if a guessed id would probably be wrong.

        That saves the second run. Return False if the answer has shown another version.
        """
        plan = run.plan
        supply = run.ids[table]
        is_request_known = plan.is_blind and plan.takes_one_id and plan.has_plain_row and len(self._items) == 1
        if not is_request_known or supply.granted or not self._may_move or run.error is not None:
            return True
        if table.name not in self._space.planner.contended_tables or self._locks.held.get(table.name) == messages.WRITE:
            return True
        snapshot = self._space.head
        supply.begin_run(lowest_new_id(self._space.engine, table), 0)
        supply.take(None)
        self._maybe_get_ids(run, {})
        return self._space.head is snapshot

    def _try_run(self) -> StatementRun | None:
        """Run the statement once, and return None if it has to run again."""
        space = self._space
        run = self._planned()
        self._misplaced.clear()
        if run.plan.inserted is not None and not self._maybe_get_id_first(run, run.plan.inserted):
            return None
        began = self._clock.now()
        run.start(guesses_ids=all(self._locks.held.get(table.name) != messages.WRITE for table in run.ids))
        run.took_s = (self._clock.now() - began) / 1e9
        has_rolled_back, obstacles = not space.engine.in_transaction, self._obstacles or KeyParts()
        if run.error is not None:
            run.undo()
            if space.has_lost_branch:  # the driver ends the transaction
                raise run.error
            if space.temporary.are_lost:
                self.has_rolled_back = True
                raise run.error
            space.move(space.head)
            run.name_foreign_key()
            if getattr(run.error, "extendedresult", None) in _ABOUT_OTHER_ROWS or is_about_foreign_key(run.error):
                obstacles = self._unseen.refusals = run.obstacles()
        if is_large(run, obstacles) or self._is_outrun:
            uses = self._maybe_lock_large(run, obstacles)
        else:
            uses = self._maybe_lock_small(run, obstacles)
        if uses is None:
            return None
        for supply in run.ids.values():
            if supply.is_cached and supply.era != self._locks.era:
                supply.drop()
                return None
        if self._unseen.doubts:
            self._unseen.check_on_current(run)
        # ROLLBACK TO gives up the locks that protect a result, but the application still knows it.
        may_lose_locks = self._tx.level == SERIALIZABLE and self._tx.savepoints and not run.plan.is_blind
        if not self._may_move and (may_lose_locks or not run.is_decided_by_keys):
            self._note_result(run)
        if run.error is not None:
            self.has_rolled_back = has_rolled_back
            raise run.error
        if self._tx.old_defaults:
            check_defaults(space, self._tx.old_defaults, self._text, run.changes)
        run.add_temporary_orphans(self._tx.orphans)
        entries = run.log_entries()
        for use in uses:
            self._tx.uses.add(*use)
        self._tx.extend_log(entries)
        run.keep()
        if run.guards or (run.conflicts and any(one.is_lock for one in entries)):
            self._locks.has_guards = True
        return run

    def _note_result(self, run: StatementRun) -> None:
        """Keep what the commit needs to find out whether the outcome still holds."""
        tx = self._tx
        if run.plan.reads_temporary:
            tx.note_result(run.plan.tables, None)
            return
        if len(self._items) > 1 and len(self._space.log) > _IN_MEMORY_COUNT_MAX and run.error is None:
            with suppress(ValueError):
                stored = StoredRun(self._space, run, self._items, self._steps, tx.result_file)
                tx.note_result(run.plan.tables, stored.is_repeated, stored)
                return
        tx.note_result(run.plan.tables, partial(run.is_repeated, run.outcome), run)

    # -- large runs --------

    def _following(self, run: StatementRun) -> messages.Keys:
        """Return the keys of a follower if the log is getting long."""
        row_count = len(self._space.log) + len(run.changes)
        if self._may_move and self._tx.branch is None and row_count >= following.ROW_COUNT_MIN:
            return following.keys_of_follower(row_count)
        return {}

    def _maybe_lock_large(self, run: StatementRun, obstacles: KeyParts) -> Iterable[KeyUse] | None:
        """Like `_maybe_lock_small`. See `large_runs.py`."""
        large = LargeRunLocks(self._tx, run, self._kept)
        has_right_ids = large.maybe_get_ids()
        if not self._is_fresh and not run.is_decided_by_keys and not self._maybe_get(run, messages.LockRequest()):
            return None
        if not has_right_ids or not self._maybe_lock_impatient(run, large):
            return None
        whole = dict.fromkeys(run.plan.locked_tables, messages.WRITE)
        for keys in chain(run.guards.get(_WAIT, ()), [whole]):
            large.lock(keys)
        large.lock_changes(self._following(run) | self._reading(run))
        for keys in obstacles:
            large.lock(keys)
        for keys in chain([whole], *run.guards.values()):
            large.uses.add(as_groups(keys), {})
            large.note_needed(keys)
        if not self._may_move:
            changed = large.answer.changed or {}
            for keys in obstacles:
                self._passed |= {key: mode for key, mode in keys.items() if mode == messages.PASS and key in changed}
            return large.keep() if self._stays_valid(run, large.answer) else None
        if large.validity is RunValidity.UNCHANGED:
            return large.keep()
        snapshot = self._space.head
        # The log does not show what has become of the rows that a run has skipped or failed for. A second run began
        # after the wait for those rows, so its outcome is right for its own snapshot.
        may_count = large.validity is RunValidity.UNKNOWN and (
            self._overtaken_count or not (obstacles.latest or run.error)
        )
        if may_count and (run.error is not None or maybe_carry_over(self._tx, run)):
            return large.keep()
        if may_count and not run.can_be_moved and self._overtaken_count >= _FORGOTTEN_COUNT_MAX:
            raise UnloggableError  # only a lock on its tables brings it to an end
        run.undo()
        self._tx.show_current()
        large.keep_awaited()
        self._is_fresh = True
        self._obstacles = None
        self._overtaken_count += 1
        if self._overtaken_count > 1:
            lock_newcomers(self._tx, run, snapshot)
        return None

    def _maybe_lock_impatient(self, run: StatementRun, large: LargeRunLocks) -> bool:
        """Get the keys of NOWAIT and SKIP LOCKED. A few are not packed, because the next run may want others."""
        for patience, parts in run.guards.items():
            if patience is _WAIT:
                continue
            if parts.earlier is None:
                if not self._maybe_lock(run, {patience: parts.latest}):
                    return False
            elif busy := large.lock_free_rows(parts, patience):
                run.skip(busy, self._locks)
                return False
        return True

    # -- locks --------

    def _maybe_lock_small(self, run: StatementRun, obstacles: KeyParts) -> Iterable[KeyUse] | None:
        """Get the locks and ids of a run. Return None if the statement has to run again."""
        written, deferred = self._space.keys_of(run.changes, dict(run.conflicts))
        if len(written) > messages.HELD_COUNT_MAX // 10:  # a row with a range has dozens of keys
            return self._maybe_lock_large(run, obstacles)
        follow = self._following(run)
        if not (run.guards or obstacles.latest or follow) and self._needs_no_request(run, written):
            self._kept |= written
            return [KeyUse(written, deferred)]
        for table in run.plan.locked_tables:
            written[table] = messages.WRITE
        if run.guards:
            wanted = {patience: dict(keys.latest) for patience, keys in sorted(run.guards.items(), reverse=True)}
            merge(wanted.setdefault(_WAIT, {}), written)
        else:
            wanted = {_WAIT: written.copy()}
        if obstacles.latest or follow:
            merge(wanted[_WAIT], obstacles.latest | follow)
        reading = self._reading(run, *wanted.values())
        if reading:  # with the first request, so that they need none of their own
            first = next(iter(wanted))
            wanted[first] = reading | wanted[first]
        if len(self._locks.trail) > self._trail_count:
            self._misplaced = self._misplaced_keys(wanted)
        if not self._maybe_lock(run, wanted):
            return None
        self._kept |= written | follow
        for keys in run.guards.values():
            self._kept |= keys.latest
            merge(written, {key: mode for key, mode in keys.latest.items() if "\0" in key})
        return [KeyUse(written, deferred)]

    def _needs_no_request(self, run: StatementRun, written: messages.Keys) -> bool:
        """Return whether a run has written only what was locked before, as after FOR UPDATE or with an early id."""
        if not (written.keys() <= self._locks.held.keys() and run.is_decided_by_keys):
            return False
        return not any(supply.guessed for supply in run.ids.values()) and not self._missing(written)

    def _reading(self, run: StatementRun, *wanted: messages.Keys) -> messages.Keys:
        """Return the keys that make it wait for LOCK TABLE on the tables in which it locks no row."""
        if not self._space.session.heeds_locks or run.is_decided_by_keys:
            return {}
        own = {run.plan.changed_table: messages.SHARE} if run.plan.changed_table else {}
        keys = own | reader_keys(run.plan.tables, own, self._locks.held, *wanted)
        self._kept |= keys
        return keys

    def _misplaced_keys(self, wanted: dict[messages.Patience, messages.Keys]) -> set[str]:
        """Return the keys of earlier runs that the statement would not have yet if this run were its first.

        It must not wait with them. An upsert that has tried to insert has the key of its value, and may now find a row
        whose holder needs that key to delete it. A sorted query may now find a row before those that it has, whose
        holder goes on in the same order. PostgreSQL has neither deadlock.

        They are released only for a wait, because they keep others from making the next run stale too. A statement that
        has done that often keeps its rows, and so comes to an end.
        """
        held = self._locks.held
        misplaced = {key for key, _ in self._locks.trail[self._trail_count :] if "\0" in key and key not in self._kept}
        rows = (key for keys in wanted.values() for key in keys if "\0" in key)
        misplaced.difference_update(takewhile(lambda key: key in held or key in self._passed, rows))
        if self._yield_count >= _YIELD_COUNT_MAX:
            return {key for key in misplaced if "\0\0" not in key}
        return misplaced

    def _release_misplaced(self) -> None:
        marks.hit("sql: a statement gave up locks before a wait")
        self._yield_count += 1
        own = self._locks.trail[self._trail_count :]
        self._locks.release(self._trail_count, {key: mode for key, mode in own if key not in self._misplaced})

    def _missing(self, keys: messages.Keys) -> messages.Keys:
        """Return the keys that need a request, after their groups. Those tell of commits that locked whole tables."""
        held, missing = self._locks.held, {}
        for key, mode in keys.items():
            if (own := held.get(key, 0)) >= mode:
                continue
            if held.get(group := messages.group_of(key)) == messages.WRITE or self._passed.get(key) == mode:
                continue
            if own == messages.LOCK and "\0\0" in key:
                self._locks.note_written(key)
            else:
                missing[group], missing[key] = keys[group], mode
        return missing

    def _maybe_lock(self, run: StatementRun, wanted: dict[messages.Patience, messages.Keys]) -> bool:
        """Get the locks and ids of a run, and return whether it stays valid."""
        held = self._locks.held
        guessing = {
            table: one
            for table, one in run.ids.items()
            if one.guessed and not (self._may_move and held.get(table.name) == messages.WRITE)
        }
        for table, supply in guessing.items():
            for number in supply.guessed:
                wanted[_WAIT].pop(messages.row_key(table.name, number), None)
        answer = self._tx.lock_tables(*wanted.values())
        if answer is not None:
            self._kept |= {key: mode for key, mode in held.items() if "\0" not in key}
            return self._stays_valid(run, answer) and not guessing and self._maybe_lock(run, wanted)
        if guessing and run.plan.has_triggers:  # the other keys may contain these ids
            return self._maybe_get_ids(run, {}) and self._maybe_lock(run, wanted)
        for patience, keys in wanted.items():
            missing = self._missing(keys)
            *parts, last = in_parts(missing)
            if parts and not all(
                self._maybe_get(run, messages.LockRequest(keys=part, patience=patience)) for part in parts
            ):
                return False
            if patience is _WAIT and guessing:
                return self._maybe_get_ids(run, last)
            is_unchecked = patience is _WAIT and not self._is_fresh and not run.is_decided_by_keys
            if (last or is_unchecked) and not self._maybe_get(run, messages.LockRequest(keys=last, patience=patience)):
                return False
        return True

    def _maybe_get_ids(self, run: StatementRun, keys: messages.Keys) -> bool:
        """Get the ids that a run has guessed, and some keys. Return whether it stays valid."""
        is_right = True
        while guessing := {table: one for table, one in run.ids.items() if one.guessed}:
            count_max = messages.KEY_COUNT_MAX // len(guessing)
            request = messages.LockRequest(keys={table.name: messages.SHARE for table in guessing} | keys)
            for table, supply in guessing.items():
                count = max(len(supply.guessed), run.plan.cache_count if table is run.plan.inserted else 1)
                request.wanted_ids[table.name] = (min(count, count_max), supply.lowest)
            answer, keys = self._ask(run, request), {}
            if not (answer.ids or answer.busy or self._may_move):
                answer.ids = self._ids_on(self._tx.head_in(answer), run, request)
                is_right = False
            for table, supply in guessing.items():
                ids = answer.ids.get(table.name, [])
                if not supply.grant(ids, self._locks.era):
                    is_right = False
                    self._space.planner.contended_tables.add(table.name)
                self._kept |= {messages.row_key(table.name, one): messages.WRITE for one in ids}
                self._kept[table.name] = messages.SHARE
                self._space.planner.likely_ids[table.name] = ids[-1] + 1 if ids else 0
            if not self._stays_valid(run, answer) or not answer.ids:
                return False
        return is_right

    def _ids_on(self, head: Head, run: StatementRun, request: messages.LockRequest) -> dict[str, list[int]]:
        """Get ids for a snapshot that is older than the coordinator knows. The lowest ones depend on later commits."""
        with side_view(self._space.session, View(head)) as engine:
            lowest = {table.name: lowest_new_id(engine, table) for table in run.ids}
        wanted = {name: (count, max(low, lowest[name])) for name, (count, low) in request.wanted_ids.items()}
        return self._locks.ask(messages.LockRequest(snapshot=head.tag, wanted_ids=wanted)).ids

    def _maybe_get(self, run: StatementRun, request: messages.LockRequest) -> bool:
        return self._stays_valid(run, self._ask(run, request))

    def _ask(self, run: StatementRun, request: messages.LockRequest) -> messages.LockAnswer:
        request.snapshot = self._space.head.tag
        must_yield = request.patience is _WAIT and bool(self._misplaced)
        if must_yield:
            request.patience = _NOWAIT
        if not self._is_fresh:
            request.tables = () if run.is_decided_by_keys else run.plan.tables
            request.patience = request.patience or messages.Patience.IF_VALID
        answer = self._locks.ask(request)
        is_outdated = answer.head is not None and self._may_move
        if not answer.busy:
            self._passed |= {key: mode for key, mode in request.keys.items() if mode == messages.PASS}
        elif must_yield:
            self._release_misplaced()
        elif request.patience is _NOWAIT and not is_outdated:
            raise lock_timeout(f"NOWAIT did not get {describe_wait(answer)}")
        elif request.patience is _SKIP:
            run.skip(answer.busy, self._locks)
        elif answer.has_waited:  # if it waited for the earlier rows again, two busy ones could keep it forever
            earlier = takewhile(lambda key: key not in answer.busy, request.keys)
            self._passed |= {key: messages.PASS for key in earlier if request.keys[key] == messages.PASS}
        self._is_fresh |= bool(request.tables) or is_outdated
        return answer

    def _stays_valid(self, run: StatementRun, answer: messages.LockAnswer) -> bool:
        if answer.head is not None and self._may_move:
            run.undo()
            if answer.changed is None:
                self._space.forgotten_count += 1
            self._space.move(self._tx.head_in(answer))
            if answer.has_waited:
                self._awaited |= run.remaining_rows(answer.changed or {})
            self._is_fresh, self._obstacles = True, None
            return False
        if answer.head is not None and (answer.has_waited or not answer.busy):
            self._unseen.add_doubt(run, answer)
        return not answer.busy
