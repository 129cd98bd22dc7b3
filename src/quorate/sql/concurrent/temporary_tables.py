"""Temporary tables in a transaction that locks rows.

Their changes are in the open transaction of SQLite, but not in the log. So a replay would lose them.
The workspace therefore takes an *image* of the temporary database first, and writes it back afterwards. From then on
SQLite cannot undo these changes, so there are also images for the earlier savepoints and for the beginning. A statement
that may run again must not change them, so one that writes both kinds of tables needs wider locks.
"""

from contextlib import closing
from typing import Any, Final

import apsw

from quorate.sql.concurrent.plans import TEMPORARY, instructions
from quorate.sqlcore import DEFERS, Schema, Tokens, folded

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


def are_independent(temporary: Schema) -> bool:
    """Return whether a replay fires none of their triggers, and a commit has none of their constraints to check."""
    if any(folded(one.table) not in temporary.entries or DEFERS in one.sql for one in temporary.triggers):
        return False
    return not any(
        "references" in Tokens(one.sql).words for one in temporary.entries.values() if "references" in folded(one.sql)
    )


class TemporaryTables:
    """Those of one connection."""

    def __init__(self, engine: apsw.Connection) -> None:
        # Whether there were any when the running statement began.
        self.exist = False
        # Whether the open transaction of SQLite has changes that a replay would lose.
        self.has_changes = False
        # Whether the cluster has committed the transaction. Any thread may set it.
        self.is_committed = False
        self._engine = engine
        self._images: dict[int, bytes] = {}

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
