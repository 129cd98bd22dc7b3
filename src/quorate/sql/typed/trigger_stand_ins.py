"""Temporary triggers, for the two things that `trigger_runs.py` cannot do by watching the stored ones.

- SQLite does not report a conflict whose DO UPDATE has a false condition. A *probe* finds the row of each conflict.
- A trigger that depends on referential actions has to wait for them. Then all stored triggers are off, and copies run.
  An AFTER trigger only reports its row. Its body is on a view of that row, which is written when its time has come.

They exist only during one write, because earlier releases share the stored triggers.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import apsw

from quorate.sql.typed.row_notes import NOTED_VALUE, REPORT, RowNotes
from quorate.sql.typed.trigger_bodies import TriggerBody, TriggerStatement, body_of
from quorate.sqlbase.core import ROWID_NAMES, Schema, Tokens, Values, folded, quoted
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import Effects
from quorate.sqlbase.syntax.schema_model import listed

CONFLICT: Final = "conflict"
"""After this first argument, REPORT takes a folded table, the text of an upsert and a rowid."""
FIRED: Final = "fired"
"""After this one, it takes a folded table, the name of a trigger, and the old and new values."""
_ROW: Final = "quorate_row"
_STORED_TRIGGERS: Final = apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER


class StandIns:
    """Those of one write."""

    def __init__(self, engine: apsw.Connection, notes: RowNotes, effects: Effects) -> None:
        # The application's triggers, as they run.
        self.bodies = {one.name: body_of(one) for one in effects.triggers}
        # The tables whose AFTER triggers wait.
        self.waiting_tables: set[str] = set()
        self._engine = engine
        self._notes = notes
        self._effects = effects
        # The statement that fires each of those triggers.
        self._firing: dict[str, str] = {}
        self._created: list[str] = []

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Create them for a while. After an error, the rollback of the write removes them."""
        for statement in dict.fromkeys(one for body in self.bodies.values() for one in body.statements):
            if statement.guarded_key and statement.table in self._effects.upserted_by_triggers:
                self._add_probe(statement)
        copies = self._effects.triggers_wait and self._engine.config(_STORED_TRIGGERS, -1)
        if copies:
            self._add_copies()
            self._engine.config(_STORED_TRIGGERS, 0)
        try:
            yield
        finally:
            if copies:
                self._engine.config(_STORED_TRIGGERS, 1)
        for what in reversed(self._created):
            self._engine.execute(f"DROP {what}")

    def fire(self, name: str, values: Values) -> None:
        """Run an AFTER trigger for a row that it has reported."""
        self._notes.lists[_ROW] = [values]
        self._engine.execute(self._firing[name])

    def _create(self, kind: str, rest: str, name: str = "") -> str:
        name = quoted(name or f"quorate_stand_in_{len(self._created)}")
        self._engine.execute(f"CREATE TEMP {kind} {name} {rest}", can_cache=False)
        self._created.append(f"{kind} temp.{name}")
        return name

    def _columns(self, table: str) -> dict[str, str]:
        """Return the collation of each column, and then those of the free names of the rowid."""
        names = [folded(name) for (name,) in self._engine.execute("SELECT name FROM pragma_table_xinfo(?)", (table,))]
        if not self._engine.execute("SELECT max(wr) FROM pragma_table_list(?)", (table,)).get:
            names += ROWID_NAMES
        return {name: self._engine.column_metadata(None, table, name)[1] for name in names}

    def _add_probe(self, upsert: TriggerStatement) -> None:
        table = quoted(upsert.table)
        columns = self._columns(upsert.table)
        row = ", ".join(f"new.{quoted(name)} AS {quoted(name)}" for name in columns)
        proposed = f"SELECT {upsert.guarded_key} FROM (SELECT {row}) AS {table} WHERE {upsert.key_condition}"
        report = f"{REPORT}('{CONFLICT}', {literal(upsert.table)}, {literal(upsert.text)}, {[*columns][-1]})"
        query = f"SELECT {report} FROM {table} WHERE ({upsert.guarded_key}) = ({proposed}) AND ({upsert.key_condition})"
        self._create("TRIGGER", f"BEFORE INSERT ON {table} BEGIN {query}; END")

    def _add_copies(self) -> None:
        schema = Schema(self._engine)
        temporary = {name for (name,) in self._engine.execute("SELECT name FROM temp.sqlite_schema")}
        has_namesake = any(name in self.bodies or folded(name) in schema.entries for name in temporary)
        events = Counter((one.table, one.verb) for one in self.bodies.values() if not one.is_after)
        if has_namesake or max(events.values(), default=0) > 1:  # temporary triggers have no certain order
            what = (
                "a trigger that depends on a cascade, beside temporary ones or several BEFORE triggers for one event,"
            )
            raise unsupported(what, "define it with CREATE FUNCTION")
        for entry in schema.triggers:
            tokens = Tokens(entry.sql)
            body = self.bodies.get(entry.name)
            if body is not None and body.is_after:
                self._add_waiting(body, tokens)
                continue
            if body is not None:  # the start of this statement shows that the last one has ended
                tokens.texts[len(tokens) - 1] = " SELECT 1; END"
                self.bodies[entry.name] = body_of(entry._replace(sql=tokens.text()))
            self._create("TRIGGER", tokens.text(3), entry.name)

    def _add_waiting(self, body: TriggerBody, tokens: Tokens) -> None:
        after_table = tokens.find(("for", "when", "begin"), tokens.find(("on",)) + 2)
        columns = self._columns(body.table)
        sides = {"insert": ["new"], "update": ["old", "new"], "delete": ["old"]}[body.verb]
        fields = [f"{side}.{quoted(name)}" for side in sides for name in columns]
        report = f"{REPORT}('{FIRED}', {literal(body.table)}, {literal(body.name)}, {', '.join(fields)})"
        self._create("TRIGGER", f"{tokens.text(3, after_table)} BEGIN SELECT {report}; END")
        values = [f"{NOTED_VALUE}('{_ROW}', 0, {place})" for place in range(len(fields))]
        old = ", ".join(f"{one} COLLATE {quoted(own)}" for one, own in zip(values, columns.values(), strict=False))
        new = ", ".join(values[-len(columns) :])
        view = self._create("VIEW", f"{listed(columns)} AS SELECT {old}")
        self._create("TRIGGER", f"INSTEAD OF {body.verb} ON {view} {tokens.text(after_table)}", body.name)
        self._firing[body.name] = {
            "insert": f"INSERT INTO {view} VALUES ({new})",
            "update": f"UPDATE {view} SET {listed(columns)} = ({new})",
            "delete": f"DELETE FROM {view}",
        }[body.verb]
        self.waiting_tables.add(body.table)
