"""Temporary tables in a transaction that locks rows.

Their changes are in the open transaction of SQLite, but not in the log. So a replay would lose them.
The workspace therefore takes an *image* of the temporary database first, and writes it back afterwards. From then on
SQLite cannot undo these changes, so there are also images for the earlier savepoints and for the beginning.

Their foreign keys refer only to each other, so no other transaction can violate one. The node does not know them, and
SQLite's count of violations does not survive a replay. So the transaction keeps their orphans (`orphans.py`), and
checks those before it sends its commit.

A *mixed run* changes temporary tables, and also writes or locks stored rows. It has two races with other commits.

*Its snapshot was stale.* The rollback to the run's savepoint takes back both kinds of changes, and it runs again.

*It is checked on a later version.* That replays its stored rows while it is still undecided, and ends its savepoint.
The temporary tables keep its changes, as they keep earlier ones. If the check then fails, only an image can take them
back. `RunUndo` says which of the two ways applies.
"""

from collections.abc import Container
from contextlib import closing
from enum import Enum, auto
from functools import lru_cache
from typing import Any, Final

import apsw

from quorate.kernel import marks
from quorate.sql.concurrent.locking_clauses import has_clause
from quorate.sql.concurrent.plans import TEMPORARY, instructions
from quorate.sqlbase.core import Schema, Tokens, folded

BEGINNING: Final = -1
"""In place of the number of a savepoint."""


def writes_only_temporary(engine: apsw.Connection, text: str, parameters: Any) -> bool:
    """Return whether some statements compile, and change nothing else."""
    try:
        return {row[2] for row in instructions(engine, text, parameters) if row[1] == "Transaction" and row[3]} == {
            TEMPORARY
        }
    except apsw.SQLError:
        return False


def defines_temporary(text: str) -> bool:
    """Return whether a text is one definition that says its object is temporary. It may fail or do nothing."""
    tokens = Tokens(text)
    if tokens[0] not in ("create", "drop", "alter") or ";" in tokens.words[:-1] or has_clause(tokens):
        return False
    if tokens[1] in ("temp", "temporary"):
        return tokens[2] in ("table", "view")
    place = tokens.find((".",))
    is_object = tokens[place - 2] in ("table", "view", "index", "exists")
    return place < len(tokens) and is_object and tokens.name(place - 1) == "temp"


def are_independent(temporary: Schema) -> bool:
    """Return whether a replay fires none of their triggers. SQLite cannot turn temporary ones off."""
    earlier: set[str] = set()  # a trigger stays on a stored table that a later temporary one hides
    for entry in temporary.listing.rows.values() if temporary.triggers else ():
        if entry.kind in ("table", "view"):
            earlier.add(folded(entry.name))
        elif entry.kind == "trigger" and _is_trigger_on_stored(entry.sql, earlier):
            return False
    return True


def adds_trigger_to_stored(temporary: Schema, text: str) -> bool:
    """Return whether `are_independent` could be false after a definition."""
    tokens = Tokens(text)
    return tokens[0] == "create" and "trigger" in tokens.words[:3] and _is_trigger_on_stored(text, temporary.entries)


def _is_trigger_on_stored(definition: str, temporary_names: Container[str]) -> bool:
    database, table = _target_of(definition)
    return database != "temp" if database else table not in temporary_names


@lru_cache(256)
def _target_of(definition: str) -> tuple[str, str]:
    """Return the database of a trigger's table, if the definition names one, and that table."""
    tokens = Tokens(definition)
    place = tokens.find(("on",)) + 1
    if tokens[place + 1] == ".":
        return tokens.name(place), tokens.name(place + 2)
    return "", tokens.name(place)


class RunUndo(Enum):
    """What takes back the changes that an undecided run has made in temporary tables."""

    NO_RUN = auto()
    SAVEPOINT = auto()
    IMAGE = auto()


class TemporaryTables:
    """Those of one connection."""

    def __init__(self, engine: apsw.Connection) -> None:
        # Whether there were any when the running statement began.
        self.exist = False
        # Whether the open transaction of SQLite has changes that a replay would lose.
        self.has_changes = False
        # Whether the cluster has committed the transaction. Any thread may set it.
        self.is_committed = False
        # Whether SQLite's own DROP TABLE may have left orphans, which only a search finds.
        self.needs_full_check = False
        self.run_undo = RunUndo.NO_RUN
        self._engine = engine
        self._images: dict[int, bytes] = {}
        # The state before a mixed run: `has_changes` for SAVEPOINT, and the tables for IMAGE.
        self._had_changes = False
        self._before_run = b""

    @property
    def are_lost(self) -> bool:
        """Whether SQLite has rolled their changes back by itself, as it does for an interrupted write."""
        return self.has_changes and not self._engine.in_transaction

    def keep_image(self, number: int) -> None:
        """Note the present state as that of a savepoint, unless it has an image."""
        if number not in self._images:
            self._images[number] = self._read()

    def roll_back_engine(self, savepoint_count: int) -> None:
        """Roll SQLite back, except for these tables."""
        assert self.has_changes, "otherwise ROLLBACK is enough"
        present = self._read()
        try:
            if self.run_undo is RunUndo.SAVEPOINT:
                marks.hit("sql: a mixed run was checked on another version")
                self._engine.execute("ROLLBACK TO statement")
                self._before_run = self._read()
                self.run_undo = RunUndo.IMAGE
            for number in reversed(range(savepoint_count)):
                self._engine.execute(f"ROLLBACK TO q{number}")
                self.keep_image(number)
        finally:
            self._engine.execute("ROLLBACK")
            self.keep_image(BEGINNING)
        self._write(present)
        self.has_changes = False

    def has_image(self, number: int) -> bool:
        """Return whether a rollback to a savepoint needs `return_to`."""
        return number in self._images

    def return_to(self, number: int) -> None:
        """Bring back the image of a savepoint."""
        self._write(self._images[number])
        self.forget_from(number)

    def forget_from(self, number: int) -> None:
        """Drop the images of a savepoint and of the later ones."""
        self._images = {at: image for at, image in self._images.items() if at < number}

    def begin_run(self) -> None:
        """Handle a mixed run that has just set its savepoint."""
        assert self.run_undo is RunUndo.NO_RUN, "runs are not nested"
        self._had_changes = self.has_changes
        self.has_changes = True
        self.run_undo = RunUndo.SAVEPOINT

    def undo_run(self) -> None:
        """Take back that run. The caller has rolled back its savepoint, or for IMAGE the transaction of SQLite."""
        if self.run_undo is RunUndo.IMAGE:
            self._write(self._before_run)
        elif self.run_undo is RunUndo.SAVEPOINT:
            self.has_changes = self._had_changes
        self.end_run()

    def end_run(self) -> None:
        """Forget the state before that run."""
        self.run_undo = RunUndo.NO_RUN
        self._before_run = b""

    def check_invariants(self, savepoint_count: int) -> None:
        """Assert what holds between two statements."""
        assert self.run_undo is RunUndo.NO_RUN, "each run is kept or undone"
        assert all(number < savepoint_count for number in self._images), "an image ends with its savepoint"
        assert not self._images or BEGINNING in self._images, "a rollback can restore the beginning"

    def _read(self) -> bytes:
        # To serialize a database without pages, SQLite would commit a write to all databases of the connection.
        if not self._engine.pragma("page_count", schema="temp"):
            return b""
        return self._engine.serialize("temp") or b""

    def _write(self, image: bytes) -> None:
        assert not self._engine.in_transaction, "SQLite replaces a database only between transactions"
        with closing(apsw.Connection(":memory:")) as source:
            if image:
                source.deserialize("main", image)
            with self._engine.backup("temp", source, "main") as copy:
                copy.step()
