"""Follows the statements of triggers while SQLite runs them, to give each one the rules of `steps.py`.

Earlier releases run the same stored triggers, so their text cannot call new functions. But SQLite's trace reports the
start of each trigger and of each statement in it. It reports no end. A statement has ended when its trigger goes on,
or when a trigger starts that it cannot have fired.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any

import apsw

from quorate.sql.concurrent.spooled_rows import RowsByNumber
from quorate.sql.typed.referential_actions import ActionQueue, RemovedKeys
from quorate.sql.typed.row_notes import affected_twice
from quorate.sql.typed.trigger_bodies import TriggerBody, TriggerStatement, single_spaced
from quorate.sql.typed.trigger_stand_ins import CONFLICT, StandIns
from quorate.sqlbase.core import Values, folded


@dataclass
class _TriggerRun:
    """A trigger that has started, and its latest statement."""

    body: TriggerBody
    started_count: int = 0
    statement: TriggerStatement | None = None
    # SQLite's depth of the statement's own changes, once there is one.
    depth: int | None = None
    rowids: RowsByNumber = field(default_factory=RowsByNumber)
    removed: RemovedKeys = field(default_factory=RemovedKeys)

    def writes(self, table: str) -> bool:
        return self.statement is not None and self.statement.table == table

    def continues_with(self, text: str) -> bool:
        statements = self.body.statements
        return self.started_count < len(statements) and statements[self.started_count].text == text


class TriggerRuns:
    """Those of one write, and its actions. Without a queue, SQLite runs the actions."""

    def __init__(self, stand_ins: StandIns, upserted: frozenset[str], queue: ActionQueue | None) -> None:
        # Whether the changes are now those of an action. SQLite gives these the depth 0 too.
        self.is_acting = False
        self._bodies = {single_spaced(f"TRIGGER {one.name}"): one for one in stand_ins.bodies.values()}
        self._stand_ins = stand_ins
        # The rows of each table are counted. Table → waiting trigger → its values, by the number of their row.
        self._row_counts: Counter[str] = Counter()
        self._fired: defaultdict[str, dict[str, RowsByNumber]] = defaultdict(dict)
        self._running: set[str] = set()
        self._upserted = upserted
        self._queue = queue
        # The innermost is the last.
        self._runs: list[_TriggerRun] = []
        self._removed = RemovedKeys()
        # SQLite ignores an error in its trace and its hook, so the first one waits here.
        self._failure: BaseException | None = None

    def on_trace(self, event: dict[str, Any]) -> None:
        """Handle the start of a trigger or a statement."""
        if event["trigger"] and self._failure is None:
            try:
                self._on_start(single_spaced(event["sql"]).removeprefix("-- "))
            except BaseException as error:  # noqa: BLE001  (raised by `check`)
                self._failure = error

    def _on_start(self, text: str) -> None:
        runs = self._runs
        if (body := self._bodies.get(text)) is not None:
            while runs and (not runs[-1].writes(body.table) or any(one.body is body for one in runs)):
                if runs[-1].started_count < len(runs[-1].body.statements) and self._is_fired_by_action(body):
                    break
                self._act(runs.pop().removed)
            runs.append(_TriggerRun(body))
            return
        for place, run in reversed(list(enumerate(runs))):
            if run.continues_with(text):
                self._end_runs(place)
                runs.append(_TriggerRun(run.body, run.started_count + 1, run.body.statements[run.started_count]))
                return

    def _is_fired_by_action(self, body: TriggerBody) -> bool:
        """Return whether one of SQLite's own actions may have fired a trigger in the middle of a statement."""
        return self._queue is None and all(one.body is not body for one in self._runs)

    def on_change(self, update: apsw.PreUpdate) -> None:
        """Handle a row that is about to change."""
        removed = self._removed
        if self._runs and (run := self._run_of(update)):
            removed = run.removed
            self._check_upsert(run, update)
        if self._queue is not None:
            self._queue.note(update, removed)
        if (table := folded(update.table_name)) in self._stand_ins.waiting_tables:
            self._row_counts[table] += 1
            removed.add(self._fire, table, (self._row_counts[table],))

    def on_report(self, kind: str, table: str, *values: Any) -> None:
        """Handle the call of a temporary trigger."""
        if kind == CONFLICT:
            self._on_conflict(table, *values)
        elif values[0] not in self._running:  # SQLite's triggers do not fire themselves
            waiting = self._fired[table].setdefault(values[0], RowsByNumber())
            waiting[self._row_counts[table]] = values[1:]

    def _on_conflict(self, table: str, text: str, rowid: int) -> None:
        """A probe fires for each insert into its table. That belongs to the innermost statement which inserts there."""
        runs = (one for one in reversed(self._runs) if one.writes(table))
        run = next((one for one in runs if one.statement and one.statement.is_insert), None)
        if run and run.statement and run.statement.text == text and rowid in run.rowids:
            raise affected_twice()

    def _fire(self, table: str, row: Values) -> None:
        (number,) = row
        fired = {name: waiting[number] for name, waiting in self._fired[table].items() if number in waiting}
        for name in sorted(fired):
            self._running.add(name)
            self._stand_ins.fire(name, fired[name])
            self._end_runs(0)
            self._running.discard(name)

    def _run_of(self, update: apsw.PreUpdate) -> _TriggerRun | None:
        for run in reversed(self._runs):
            if update.depth < (run.depth or 1):
                run.statement = None  # it has ended, but a hook must not run its actions
            elif run.writes(folded(update.table_name)) and run.depth in (None, update.depth):
                run.depth = update.depth
                return run
        return None

    def _check_upsert(self, run: _TriggerRun, update: apsw.PreUpdate) -> None:
        statement = run.statement
        assert statement is not None, "it is changing a row"
        if statement.has_typed_rules and statement.upserts_several_rows and statement.table in self._upserted:
            if update.op == "UPDATE" and update.rowid in run.rowids:
                self._failure = self._failure or affected_twice()
            run.rowids[update.rowid_new] = ()

    def check(self) -> None:
        """Raise the error of a statement in a trigger."""
        if self._failure is not None:
            raise self._failure

    def finish(self) -> None:
        """Run the remaining actions, after the last row of the write."""
        self._end_runs(0)
        self._act(self._removed)

    def _end_runs(self, kept_count: int) -> None:
        while len(self._runs) > kept_count:
            self._act(self._runs.pop().removed)

    def _act(self, removed: RemovedKeys) -> None:
        """Run the actions of a statement that has ended. Each is a statement with triggers of its own."""
        if not removed:
            return
        outer = (self._runs, self._removed, self.is_acting)
        self._runs = []
        self._removed = removed
        self.is_acting = True
        try:
            while removed:
                self.check()
                removed.run_next()
                self._end_runs(0)
        finally:
            self._runs, self._removed, self.is_acting = outer
