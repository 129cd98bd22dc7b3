"""Runs a statement that writes or locks with the narrowest locks that it can have: rows, tables, or the database."""

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Any

from quorate.kernel import marks
from quorate.sql.concurrent.branches import Branch, table_keys
from quorate.sql.concurrent.estimates import Estimates
from quorate.sql.concurrent.kinds import StatementKind, kind_of
from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.concurrent.locking_clauses import MAY_HAVE_CLAUSE, has_clause, is_impatient, without_clauses
from quorate.sql.concurrent.own_sequences import SEQUENCES
from quorate.sql.concurrent.runs import UnloggableError
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.unlogged import (
    may_be_temporary,
    maybe_prepare_temporary,
    maybe_prepare_temporary_on_branch,
    run_unlogged,
    write_checked,
    write_each_checked,
)
from quorate.sql.concurrent.wide_locks import FILLING_VERBS, copies_into_temporary, has_outdated_results
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.concurrent.writes import LockingStatement
from quorate.sql.dbapi.results import Outcome
from quorate.sql.dbapi.statements import Statement
from quorate.sqlbase.core import Tokens, messages


class WriteScope(Enum):
    """What a statement still has to lock."""

    # It changes only temporary tables, or tables that its branch has alone.
    NOTHING = auto()
    ROWS = auto()
    TABLES = auto()
    DATABASE = auto()


class ScopedWrite:
    """One statement for some items. Its scope only widens."""

    def __init__(
        self, space: Workspace, tx: RowTransaction | None, statement: Statement, items: Sequence[Any], *, is_plain: bool
    ) -> None:
        # Whether its error has ended a transaction without a branch, as with INSERT OR ROLLBACK.
        self.has_rolled_back = False
        self._space = space
        self._tx = tx
        self._statement = statement
        self._kind = kind_of(statement)
        self._items = items
        self._is_plain = is_plain
        self.scope = self._narrowest_scope()
        if self._kind is StatementKind.WRITE and space.sequences.includes_ids:
            space.sequences.may_have_moved = True

    @property
    def is_undoable(self) -> bool:
        """Whether an error has taken back all its items, and nothing else."""
        return self.scope is WriteScope.ROWS and not self.has_rolled_back and not self._space.has_lost_branch

    def _narrowest_scope(self) -> WriteScope:
        tx = self._tx
        if tx is None or tx.has_turn or not self._is_plain:
            return WriteScope.DATABASE
        if self._may_begin_rebuild(tx):
            if tx.branch is not None:
                maybe_prepare_temporary_on_branch(self._space, self._statement, self._items[0])
            return WriteScope.DATABASE
        if maybe_prepare_temporary(tx, self._statement, self._items[0]):
            return WriteScope.NOTHING
        if self._kind is StatementKind.OTHER:
            if tx.branch and maybe_prepare_temporary_on_branch(self._space, self._statement, self._items[0]):
                return WriteScope.TABLES
            return WriteScope.DATABASE
        if self._kind is StatementKind.SCHEMA:
            return WriteScope.TABLES
        if tx.branch is None:
            return WriteScope.ROWS
        if tx.branch.locks_reads:
            return WriteScope.TABLES
        return self._scope_on(tx.branch)

    def _may_begin_rebuild(self, tx: RowTransaction) -> bool:
        """Return whether it makes a temporary copy that could replace its source. See `wide_locks.py`."""
        space = self._space
        if not (space.has_wide_locks and tx.may_rebuild and may_be_temporary(space, self._statement)):
            return False
        if self._statement.verb not in FILLING_VERBS and not space.schema_of("temp").triggers:
            return False
        if not copies_into_temporary(tx, self._without_clauses()[0], self._items[0]):
            return False
        return space.session.may_write() and not has_outdated_results(tx)

    def _scope_on(self, branch: Branch) -> WriteScope:
        space = self._space
        engine = space.engine
        parameters = self._items[0]
        text, is_locking = self._without_clauses()
        space.finish_queries()
        keys = branch.keys_for(text, parameters, with_reads=is_locking)
        if messages.DATABASE in branch.owned or messages.DATABASE in keys:
            return WriteScope.TABLES
        if keys.keys() <= branch.owned.keys():
            branch.lock({})
            return WriteScope.NOTHING
        if branch.locks_sources_of(text, parameters) or any(map(branch.has_other_keys, keys)):
            return WriteScope.TABLES
        # See `wide_locks.py`. Sequences belong to no table, and NOWAIT and SKIP LOCKED must not wait for one.
        if space.has_wide_locks and SEQUENCES not in keys and not (is_locking and is_impatient(self._statement.text)):
            return WriteScope.TABLES
        if self._kind is StatementKind.LOCKING:
            if space.schema.listing.has_virtual_table:  # as any query, it locks those that it reads
                branch.lock(table_keys(engine, branch.schema, text, parameters, with_reads=False))
            return WriteScope.ROWS
        # The branch could not replay what others write to such tables.
        plan = space.plans.reads_of(engine, text, parameters)
        if plan.has_virtual_tables and space.schema.listing.has_virtual_table:
            return WriteScope.TABLES
        if space.uses_own_words(space.schema, filter(space.schema.stored_table, keys)):
            return WriteScope.TABLES
        return WriteScope.ROWS

    def _without_clauses(self) -> tuple[str, bool]:
        """Return the text as SQLite can run it, and whether it had a locking clause."""
        text = self._statement.text
        if self._kind is not StatementKind.SCHEMA and MAY_HAVE_CLAUSE(text) and has_clause(Tokens(text)):
            return without_clauses(text), True
        return text, False

    def maybe_run_on_rows(self, clock: StatementClock, estimates: Estimates) -> Outcome | None:
        """Run it with the scope ROWS. If no log can have its changes, widen that and return None."""
        tx = self._tx
        space = self._space
        statement = self._statement
        assert tx is not None, "only a transaction locks rows"
        if statement.has_effects:
            # A first run on an older version would have its effects for rows that no longer match.
            space.finish_queries()
            tx.show_current()
        if estimates.want(statement.planned_tables, space.session.store.latest[0], tx):
            tx.show_recent()
            estimates.refresh()
        was_counting = tx.branch is not None and space.counts_violations
        locking = LockingStatement(tx, clock, statement.text, self._items, statement.steps)
        try:
            run = locking.execute()
        except UnloggableError:
            self.scope = WriteScope.TABLES
            return None
        finally:
            self.has_rolled_back = locking.has_rolled_back
        if tx.branch is not None:
            marks.hit("sql: a branch locked rows")
            if space.counts_violations and not was_counting:  # see `orphans.py`
                space.clear_violation_count()
        return Outcome(run.rows, run.plan.columns, run.count if statement.changes_rows else -1)

    def lock_tables(self) -> None:
        """Get the locks of the scope TABLES, or else widen that."""
        assert self._tx is not None, "only a transaction locks tables"
        text, is_locking = self._without_clauses()
        if not self._tx.maybe_lock_for(text, self._items[0], with_reads=is_locking):
            self.scope = WriteScope.DATABASE

    def run_without_log(self) -> Outcome:
        """Run it once it has the locks of its scope."""
        assert self.scope is not WriteScope.ROWS, "row locks come from a log"
        tx = self._tx
        space = self._space
        statement = self._statement
        text, _ = self._without_clauses()
        space.check_schema()
        if self._kind in (StatementKind.SCHEMA, StatementKind.OTHER):
            space.note_definition()
        write = partial(run_unlogged, space.engine, statement, text)
        if self._kind is StatementKind.WRITE and tx is not None:
            if statement.steps is not None and statement.steps.postpones_keys:
                return tx.orphans.checked(partial(write, self._items), lambda _: False)
            return write_checked(tx, text, write, self._items, is_plain=self._is_plain)
        if self._kind is StatementKind.WRITE and space.file.has_library:
            return write_each_checked(space, write, self._items)
        outcome = write(self._items)
        if tx is not None and statement.verb == "drop" and space.counts_violations:
            if tx.writes_pages:
                tx.needs_full_check = True
            if space.temporary.exist:
                space.temporary.needs_full_check = True
        return outcome
