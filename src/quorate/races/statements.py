"""What a statement may read, write and lock. Too much only costs runs; too little would hide a race.

A write inside a transaction takes locks at once, but others see its rows only from the commit. So "locks of T" is
written by the statement and by the end of its transaction, and "rows of T" only by that end.

Both are by row if the statement can be parsed and shows all that it does. Behind a view or a trigger they are by table.
"""

import contextlib
import functools
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from quorate.races.orders import Access
from quorate.races.row_sets import KnownRows, RowFilter, RowImage
from quorate.races.row_use import RowUse
from quorate.races.shapes import TableShape
from quorate.sqlbase.core import SQLITE, LexicalRules, Tokens, formats
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.syntax.routine_model import FUNCTION_PREFIX
from quorate.sqlbase.syntax.tree_search import walk

# Every statement reads this, so one whose tables are not known writes it.
ALL_TABLES: Final = "all tables"
# Every commit writes a row of this, so a snapshot reads it.
_ANY_ROWS: Final = "rows of any table"
_DATABASE_LOCK: Final = "the database lock"
_LOCKING: Final = ("for update", "for share", "for key share", "for no key update")
_SEQUENCE_CALLS: Final = ("nextval", "setval", "pg_nextval", "pg_setval")
_LAST_ID_CALLS: Final = ("currval", "lastval", "last_insert_rowid")
_ROW_VERBS: Final = ("insert", "replace", "update", "delete")
_ENDINGS: Final = ("commit", "rollback", "abort", "release")
# With these, a change of the schema lets later statements reach tables that they do not name.
_REWIRING: Final = ("trigger", "function", "view", "references", "rename", "unique", "exclude")

FixtureRows: TypeAlias = Mapping[str, Sequence[Mapping[str, object]]]


def _words_of(tokens: Tokens) -> set[str]:
    """Strings count too, because SQLite accepts them as names."""
    names = {tokens.name(place).lower() for place in range(len(tokens))}
    return names.union(*(name.split() for name in names))


def _has_shared_state(tokens: Tokens) -> bool:
    """Return whether a text uses an advisory lock or a sequence."""
    calls = [tokens.name(place - 1) for place in tokens.closing]
    return any(name in _SEQUENCE_CALLS or "advisory_" in name for name in calls)


def first_change(tokens: Tokens) -> tuple[str, str]:
    """Return the verb and the table of the first write in a text, or empty names."""
    for place, word in enumerate(tokens.words):
        if word in _ROW_VERBS and tokens[place - 1] not in ("for", "key", "on") and tokens[place + 1] != "(":
            name = place + 3 if tokens[place + 1] == "or" else place + 1
            while tokens[name] in ("into", "from", "only", ".") or tokens[name + 1] == ".":
                name += 1
            return word, tokens.name(name).lower()
    return "", ""


@functools.lru_cache(1024)
def _parsed(sql: str, rules: LexicalRules) -> tuple[nodes.Query | nodes.Change | None, list[Any], dict[int | str, int]]:
    with contextlib.suppress(sqlite3.Error, RecursionError):
        parser = Parser(sql if rules is SQLITE else plain_statements(sql)[0].text)
        tree = parser.statement()
        return tree, list(walk(tree)), parser.parameters
    return None, [], {}


@dataclass
class Reading:
    """What the text of one execution of a statement shows."""

    # Such as "select", "lock" for a locking query, "insert" or "commit".
    verb: str
    words: set[str]
    # The table that it writes.
    target: str = ""
    is_locking: bool = False
    tree: nodes.Query | nodes.Change | None = None
    # All nodes of the tree.
    parts: Sequence[Any] = ()
    # By the numbers that they have in the tree.
    parameters: dict[int, object] = field(default_factory=dict)
    # Its rows, once `Tables` has looked for them.
    use: RowUse | None = None

    @classmethod
    def of(cls, sql: str, values: Any = (), rules: LexicalRules = SQLITE) -> "Reading":
        """Read a statement with the values of its parameters."""
        tokens = Tokens(sql, rules)
        verb = next((word for word in tokens.words if word != "("), "")
        change, target = first_change(tokens)
        is_locking = any(
            tokens.has(at, one) for at, word in enumerate(tokens.words) if word == "for" for one in _LOCKING
        )
        if verb == "with":
            verb = change or "select"
        if _has_shared_state(tokens) or ";" in tokens.words:
            verb = "script"
        elif verb == "select":
            verb = "lock" if is_locking else "select"
            target = ""
        reading = cls("commit" if verb == "end" else verb, _words_of(tokens), target, is_locking)
        if verb in ("select", "lock", *_ROW_VERBS):
            reading.tree, reading.parts, numbers = _parsed(sql, rules)
            # For SQLite `$2` is a name, and a name also takes a position.
            has_names = rules is SQLITE and any(word[0] in "$:@" for word in tokens.words)
            if isinstance(values, list | tuple) and not has_names:
                values = dict(enumerate(values))
            if isinstance(values, dict):
                reading.parameters = {number: values[key] for key, number in numbers.items() if key in values}
        return reading

    @property
    def is_local(self) -> bool:
        """Whether it concerns only its own connection."""
        if self.verb == "select":
            return "from" not in self.words and bool(self.words)
        if self.verb == "begin":
            return self.words.isdisjoint(("immediate", "exclusive"))
        if self.verb == "set":
            return "constraints" not in self.words
        return self.verb in ("", "savepoint", "start") or (self.verb == "pragma" and "user_version" not in self.words)


class Tables:
    """The tables of all databases, from the type, the table and the text of each entry of their schemas."""

    def __init__(self, entries: Iterable[tuple[str, str, str]] = (), rows: FixtureRows | None = None) -> None:
        entries = [(kind, table.lower(), text) for kind, table, text in entries]
        self._names = {table for _, table, _ in entries}
        # Table → those that its use also uses, those that its writes also write, and those that they must not lose.
        self._sources: defaultdict[str, set[str]] = defaultdict(set)
        self._changed: defaultdict[str, set[str]] = defaultdict(set)
        self._parents: defaultdict[str, set[str]] = defaultdict(set)
        self._shapes: dict[str, TableShape] = {}
        self._triggered: set[str] = set()
        # The views and tables whose definitions do more than use rows.
        self._volatile: set[str] = set()
        self._is_outdated = False
        for entry in sorted(entries, key=lambda one: one[0] == "index"):
            self._read(*entry)
        # Two databases or schemas may have a table of the same name.
        definitions = Counter(table for kind, table, _ in entries if kind in ("table", "view"))
        self._known: dict[str, KnownRows] = {}
        for table, shape in self._shapes.items():
            if shape.is_regular and definitions[table] == 1:
                # A row without values stands for any rows.
                self._known[table] = KnownRows(shape, (rows or {}).get(table, [{}]))

    def _read(self, kind: str, table: str, text: str) -> None:
        if kind == "index":
            self._shapes.get(table, TableShape()).add_index(text)
            return
        tokens = Tokens(text)
        words = _words_of(tokens)
        if kind == "table" and tokens[1] != "virtual":
            self._shapes[table] = TableShape.of(text)
            for key in self._shapes[table].parent_keys:
                self._parents[table].add(key.parent)
                if key.has_action:
                    self._changed[key.parent].add(table)
            return
        if kind == "trigger":
            self._triggered.add(table)
            self._changed[table] |= words & self._names
        else:
            self._sources[table] |= words & self._names
        if tokens.name(2).startswith(formats.GUARD_PREFIX):  # its trigger calls a function, which may do anything
            self._changed[table] |= self._names
            self._volatile.add(table)
        if _has_shared_state(tokens):
            self._volatile.add(table)

    def _reached(self, tables: Iterable[str], *, is_write: bool = False) -> set[str]:
        found: set[str] = set()
        rest = set(tables)
        while rest:
            found.add(table := rest.pop())
            rest |= self._sources[table] - found
            if is_write:
                rest |= self._changed[table] - found
        return found

    def of(self, reading: Reading) -> set[str]:
        """Return the tables that a statement may use, also through views, triggers and cascades."""
        return self._reached(reading.words & self._names, is_write=bool(reading.target))

    def with_functions(self, reading: Reading) -> Reading:
        """Return a reading that shows nothing if the statement may call a stored function."""
        if any(FUNCTION_PREFIX + word in self._names for word in reading.words):
            return Reading("call", reading.words, reading.target, reading.is_locking)
        return reading

    def forget(self, tables: Iterable[str] | None = None) -> None:
        """Handle a write of unknown rows in some tables; by default in all."""
        for table in self._known.keys() & (self._names if tables is None else tables):
            self._known[table].forget()

    def accesses(self, reading: Reading, *, has_snapshot: bool, has_level: bool) -> tuple[Access, Access]:
        """Return what a statement accesses at once, and what the end of its transaction does for it.

        Call it before the statement and after it, because others may add rows while it waits for a lock.
        """
        now = Access({ALL_TABLES})
        later = Access()
        if has_snapshot:
            now.filters[_ANY_ROWS].add(RowFilter())
            later.add(now)
        if reading.verb in _ENDINGS:
            return now, later
        tables = self.of(reading)
        is_query = reading.verb in ("select", "values")
        is_understood = is_query or reading.verb == "begin"
        if reading.verb in (*_ROW_VERBS, "lock"):
            is_understood = bool(tables) and reading.target in ("", *tables)
        if not is_understood or self._is_outdated or tables & self._volatile:
            now.writes.add(ALL_TABLES)
        if not is_understood and (reading.verb != "script" or ";" in reading.words):
            self.forget()
            self._is_outdated |= not reading.words.isdisjoint(_REWIRING)
        if reading.target and not reading.words.isdisjoint(_LAST_ID_CALLS):  # it writes an id that its text lacks
            now.writes.add(ALL_TABLES)
        if reading.verb == "lock" and reading.tree is None:  # LOCK TABLE also stops readers
            now.writes.add(ALL_TABLES)
        if not is_query:
            (now.reads if has_level and reading.verb != "begin" else now.writes).add(_DATABASE_LOCK)
        self._add_rows(self._use_of(reading, tables), now, later)
        if reading.tree is not None and not self._has_only_tables(reading.parts):
            now.writes.add(ALL_TABLES)
        if reading.target:
            self._add_draws(reading, tables, now)
        if now.writes or not is_query:
            later.add(Access(now.reads - now.draws, now.writes, filters=now.filters, images=now.images))
        return now, later

    def _has_only_tables(self, parts: Sequence[Any]) -> bool:
        """Return False if it reads something else, such as a sequence, which changes without a commit."""
        named = {one.origin.lower() for one in parts if isinstance(one, nodes.FromItem) and isinstance(one.origin, str)}
        named -= {one.name.lower() for one in parts if isinstance(one, nodes.CommonTable)}
        return named <= self._names and "sqlite_sequence" not in named

    def _use_of(self, reading: Reading, tables: set[str]) -> RowUse:
        use = reading.use = reading.use or RowUse(self._known, reading.parameters)
        if reading.tree is not None and self._shows_its_rows(reading):
            use.add(reading.tree, reading.parts, is_locking=reading.is_locking)
            return use
        for table in tables:
            use.reads[table].append(RowFilter())
            if reading.target or reading.is_locking:
                use.waits[table].append(RowFilter())
                use.locks[table].append(RowImage())
            if reading.target:
                use.writes[table].append(RowImage())
                self.forget([table])
                for parent in self._parents[table]:
                    use.waits[parent].append(RowFilter())
        return use

    def _shows_its_rows(self, reading: Reading) -> bool:
        tree = reading.tree
        if not isinstance(tree, nodes.Change):
            return True
        written = self._reached([reading.target], is_write=True)
        if tree.resolution == "or replace" or written & self._triggered or not written <= self._known.keys():
            return False
        assignments = [*tree.assignments, *(one for conflict in tree.conflicts for one in conflict.assignments)]
        named = [*tree.target.column_names, *(name for names, _ in assignments for name in names)]
        # Otherwise it uses another name of the key, such as rowid.
        return {name.lower() for name in named} <= set(self._shapes[reading.target].columns)

    def _add_rows(self, use: RowUse, now: Access, later: Access) -> None:
        for kind, by_table in (("rows", use.reads), ("locks", use.waits)):
            for named, filters in by_table.items():
                for table in self._reached([named]):
                    now.filters[f"{kind} of {table}"].update(filters)
        for named, rows in use.locks.items():
            for table in self._reached([named]):
                now.images[f"locks of {table}"].update(rows)
        for table, rows in use.writes.items():
            later.images[f"rows of {table}"].update(rows)
            later.images[_ANY_ROWS].add(RowImage())
        now.writes |= {f"ids of {table}" for table in use.freed}

    def _add_draws(self, reading: Reading, tables: set[str], now: Access) -> None:
        """A table without ids counts too, because a query without ORDER BY shows the order of its inserts."""
        if reading.tree is not None and self._shows_its_rows(reading):
            tables = {reading.target} if reading.verb == "insert" or "default" in reading.words else set()
        for table in tables:
            now.draws |= {f"ids of {name}" for name in (table, *self._shapes.get(table, TableShape()).sequences)}
        now.reads |= now.draws

    def learn_ids(self, reading: Reading, returned: Sequence[Sequence[object]]) -> None:
        """Handle the rows that an insert has returned."""
        if reading.use is not None and isinstance(reading.tree, nodes.Change):
            reading.use.learn_ids(reading.tree, returned)
