"""What row logs need to know about the tables of one version of a schema."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Any, Final, NamedTuple

import apsw

from quorate.sqlbase.core.exclusions import EXCLUSION_PREFIX, Exclusion, exclusion_of
from quorate.sqlbase.core.formats import GUARD_PREFIX
from quorate.sqlbase.core.schema_listing import SchemaListing
from quorate.sqlbase.core.tokens import Tokens, folded, quoted

ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")
TERMS_PREFIX: Final = "quorate_terms_"
"""Begins the names of the table and the triggers of a term index. The lock on a row covers its terms."""
# FTS3, FTS4, FTS5 and R*Tree keep a virtual table in ordinary ones, whose names have these ends.
_SHADOW_ENDS: Final = frozenset("config content data docsize idx node parent rowid segdir segments stat".split())  # noqa: SIM905
_VIRTUAL, _STORED = 2, 3
# SQLite calls a function for each of these operators, by its last token.
_OPERATORS: Final = {">": ("->", "->>"), **{word: (word,) for word in ("like", "glob", "regexp", "match")}}


class ColumnFacts(NamedTuple):
    """A column of a table."""

    place: int
    name: str
    declared_type: str
    collation: str
    # Its position in the primary key, from 1; otherwise 0.
    key_rank: int
    # The column `hidden` of `PRAGMA table_xinfo`.
    hidden: int

    @property
    def is_generated(self) -> bool:
        """Whether SQLite computes its value."""
        return self.hidden in (_VIRTUAL, _STORED)


class ForeignKey(NamedTuple):
    """A foreign key. Its columns are in the order that they have in the parent."""

    child: str
    child_columns: tuple[ColumnFacts, ...]
    parent: str
    parent_columns: tuple[ColumnFacts, ...]
    is_deferrable: bool
    is_deferred: bool
    # Whether it changes the children, as CASCADE and SET NULL do.
    acts_on_update: bool
    acts_on_delete: bool


@dataclass(eq=False, slots=True)
class TableFacts:
    """An ordinary table."""

    name: str
    columns: list[ColumnFacts]
    # SQL for the values that identify a row: the rowid, or else the columns of `primary_key`.
    identity: tuple[str, ...]
    # Empty if the table has a rowid.
    primary_key: list[ColumnFacts]
    # The column that is the rowid.
    alias: ColumnFacts | None
    is_autoincrement: bool
    # Whether its changes can be recorded and replayed.
    is_loggable: bool
    # The virtual table whose data it has, if any.
    owner: str
    # Whether it has triggers other than guards and those of term indexes, and whether it has each of those.
    has_triggers: bool
    has_guards: bool
    has_terms: bool
    exclusions: list[Exclusion]
    references: list[ForeignKey]
    referrers: list[ForeignKey]
    # The statements of replays.
    statements: dict[object, str] = field(default_factory=dict)
    # See `Schema.words_for`.
    words: frozenset[str] | None = None
    # Returns the values of a row that are in `references` or `referrers`. Most updates change none of them.
    linked: Callable[[tuple[Any, ...]], object] = field(init=False)

    def __post_init__(self) -> None:
        places = [one.place for key in self.references for one in key.child_columns]
        places += [one.place for key in self.referrers for one in key.parent_columns]
        self.linked = itemgetter(*places) if places else len


class Schema:
    """Reads the facts when they are first needed. Any thread may ask, with an engine that shows this schema."""

    def __init__(self, engine: apsw.Connection, database: str = "main", listing: SchemaListing | None = None) -> None:
        self.database = database
        self.listing = listing or SchemaListing.read(engine, database)
        self.triggers = [entry for entry in self.listing.special.values() if entry.kind == "trigger"]
        # Tables, views and indexes, by their folded names.
        self.entries = self.listing.by_name
        self._tables: dict[str, TableFacts] = {}

    def stored_table(self, name: str) -> str | None:
        """Return the name of an ordinary table as the schema spells it; None for anything else."""
        entry = self.entries.get(folded(name))
        return entry.name if entry is not None and entry.kind == "table" and entry.root_page else None

    def owner_of(self, name: str) -> str:
        """Return the virtual table whose data an ordinary one has, or the empty name."""
        stem, _, end = folded(name).rpartition("_")
        owner = self.entries.get(stem) if end in _SHADOW_ENDS else None
        return owner.name if owner is not None and owner.kind == "table" and not owner.root_page else ""

    def shape_of(self, engine: apsw.Connection, name: str) -> object:
        """Return what must stay the same for a log of a table to apply. A replay checks the constraints itself."""
        triggers = {one.sql for one in self.triggers if folded(one.table) == folded(name)}
        return self.stored_table(name) == name and (self.table(engine, name).columns, triggers)

    def words_for(self, engine: apsw.Connection, name: str) -> frozenset[str]:
        """Return the functions, operators and collations that a replay of a table's rows may use."""
        table = self.table(engine, name)
        if table.words is None:
            related = {folded(one) for key in table.references + table.referrers for one in (key.child, key.parent)}
            texts = (one.sql for one in self.entries.values() if folded(one.table) in {folded(name), *related})
            table.words = frozenset(["binary"]).union(*map(_computing_words, texts))
        return table.words

    def table(self, engine: apsw.Connection, name: str) -> TableFacts:
        """Return an ordinary table. Raise an error of SQLite if there is none of that name."""
        if (table := self._tables.get(name)) is None:
            if self.stored_table(name) != name:
                raise apsw.SQLError(f"no such table: {name}")
            table = self._tables[name] = self._read_table(engine, name)
        return table

    def _read_table(self, engine: apsw.Connection, name: str) -> TableFacts:
        columns = _columns(engine, name, self.database)
        # For a table, this pragma has rows only if there is no rowid.
        parts = [row for row in pragma_rows(engine, "index_xinfo", name, self.database) if row[5]]
        primary_key = [columns[row[1]]._replace(collation=folded(row[4])) for row in parts]
        has_key_index = any(row[3] == "pk" for row in pragma_rows(engine, "index_list", name, self.database))
        alias = None if has_key_index else next((column for column in columns if column.key_rank), None)
        free_names = [one for one in ROWID_NAMES if all(folded(column.name) != one for column in columns)]
        identity = tuple(quoted(one.name) for one in ([alias] if alias else primary_key)) or tuple(free_names[:1])
        children = [one.name for one in self.listing.mentioning(name, "table")]
        triggers = [one for one in self.triggers if folded(one.table) == folded(name)]
        return TableFacts(
            name,
            columns,
            identity,
            primary_key,
            alias,
            is_autoincrement=alias is not None and engine.column_metadata(self.database, name, alias.name)[4],
            is_loggable=bool(identity)
            and name.isprintable()
            and not name.startswith("sqlite_")
            and all(column.hidden != _VIRTUAL for column in columns),
            owner=self.owner_of(name),
            has_triggers=not all(one.name.startswith((TERMS_PREFIX, GUARD_PREFIX)) for one in triggers),
            has_guards=any(one.name.startswith(GUARD_PREFIX) for one in triggers),
            has_terms=any(one.name.startswith(TERMS_PREFIX) for one in triggers),
            exclusions=[exclusion_of(one.name, one.sql) for one in triggers if one.name.startswith(EXCLUSION_PREFIX)],
            references=self._foreign_keys(engine, name),
            referrers=[key for child in children for key in self._foreign_keys(engine, child, name)],
        )

    def _foreign_keys(self, engine: apsw.Connection, child: str, only_parent: str = "") -> list[ForeignKey]:
        """Leave out those that name a missing table or column. SQLite refuses the statements that they concern."""
        found = []
        for number, group in groupby(
            pragma_rows(engine, "foreign_key_list", child, self.database), key=lambda row: row[0]
        ):
            rows = list(group)
            parent = self.stored_table(rows[0][2])
            if parent is None or only_parent not in ("", parent):
                continue
            own, others = _columns(engine, child, self.database), _columns(engine, parent, self.database)
            pairs = sorted(
                (other, column)
                for _, rank, _, source, target, *_ in rows
                for column in own
                if folded(column.name) == folded(source)
                for other in others
                if (other.key_rank == rank + 1 if target is None else folded(other.name) == folded(target))
            )
            if len(pairs) == len(rows):
                targets, sources = zip(*pairs, strict=True)
                timing = _deferred_flags(self.entries[folded(child)].sql)[-1 - number]
                acts = [action not in ("NO ACTION", "RESTRICT") for action in rows[0][5:7]]
                found.append(ForeignKey(child, sources, parent, targets, *timing, *acts))
        return found


def pragma_rows(engine: apsw.Connection, pragma: str, name: str, database: str = "main") -> list[Any]:
    """Return what a pragma says about a table or an index."""
    return engine.execute(f"PRAGMA {database}.{pragma}({quoted(name)})", can_cache=False).fetchall()


def _columns(engine: apsw.Connection, table: str, database: str) -> list[ColumnFacts]:
    return [
        ColumnFacts(
            place, name, folded(declared), folded(engine.column_metadata(database, table, name)[1]), rank, hidden
        )
        for place, name, declared, _, _, rank, hidden in pragma_rows(engine, "table_xinfo", table, database)
    ]


def _computing_words(definition: str) -> Iterator[str]:
    """Yield the names that a table or an index may call. A replay has no use for checks and defaults."""
    tokens, place = Tokens(definition), 0
    while place < len(tokens):
        if tokens[place] in ("check", "default") and tokens[place + 1] == "(":
            place = tokens.closing[place + 1]
        elif tokens[place + 1] == "(" or tokens[place - 1] == "collate":
            yield tokens.name(place)
        yield from _OPERATORS.get(tokens[place], ())
        place += 1


def _deferred_flags(definition: str) -> list[tuple[bool, bool]]:
    """Return for each foreign key of a table whether it is deferrable and deferred, which no pragma tells."""
    tokens, flags = Tokens(definition), []
    for place, word in enumerate(tokens.words):
        if word == "references":
            flags.append((False, False))
        elif word == "deferrable" and flags:
            is_deferrable = tokens[place - 1] != "not"
            flags[-1] = (is_deferrable, is_deferrable and tokens.has(place + 1, "initially deferred"))
    return flags
