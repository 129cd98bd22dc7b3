"""Empties a table for the rows of a CSV file, without giving an id twice.

That usually locks only the rows, as DELETE does in PostgreSQL. In two cases it locks the table, as TRUNCATE does:

- The file has ids that the table has not given yet. Other inserts would take them first.
- The key lacks AUTOINCREMENT, and the file lacks its highest id. SQLite would give that again, so the key changes.

The table is locked before any row. A writer that waits for a row shares the table, so a later request could deadlock.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from quorate.sql.concurrent.new_ids import as_id
from quorate.sql.undo.positions import IdPosition, Positions, advance_to, read_positions
from quorate.sqlbase.core import folded, messages, quoted


class TableReplacement:
    """That of one import. It reads the rows once, before any transaction."""

    def __init__(self, connection: Any, name: str, columns: list[str], rows: Iterable[list[Any]]) -> None:
        self._connection = connection
        self._name = name
        # Those of the file.
        self._has_ids = False
        self._has_empty_id = False
        self._highest_id = 0
        position = self._position()
        if position is not None and position.table.alias is not None and position.table.alias.name in columns:
            self._has_ids = True
            place = columns.index(position.table.alias.name)
            for row in rows:
                if row[place] is None:
                    self._has_empty_id = True
                else:
                    self._highest_id = max(self._highest_id, as_id(row[place]) or 0)

    def _position(self) -> IdPosition | None:
        self._connection._expect_pages(is_write=False)
        with self._connection._using() as engine:
            return read_positions(engine).ids.get(folded(self._name))

    @contextmanager
    def emptied(self, report: Callable[[str], object]) -> Iterator[None]:
        """Delete all rows in the open transaction, for a block that inserts those of the file."""
        driver = self._connection._driver
        if driver is not None:
            if self._maybe_delete_with_row_locks():
                yield
                return
            keys = dict.fromkeys([self._name, self._name + messages.REFERENCES], messages.WRITE)
            driver.guarded("", partial(driver.tx.lock_for_definition, keys))
        position = self._position()
        self._connection.execute(f"DELETE FROM {quoted(self._name)}")
        if position is None or position.table.is_autoincrement:
            yield
        elif self._has_ids:
            yield
            self._keep_ids(position, report)  # this changes the table only if the file lacks the highest id
        else:
            self._keep_ids(position, report)
            yield

    def _needs_table(self, position: IdPosition) -> bool:
        if position.table.is_autoincrement:
            return self._highest_id > position.last
        return self._highest_id != position.last or self._has_empty_id

    def _maybe_delete_with_row_locks(self) -> bool:
        """Return False, without any change or lock, if the table has to be locked."""
        connection = self._connection
        driver = connection._driver
        position = self._position()
        if position is not None and self._needs_table(position):
            return False
        connection.execute("SAVEPOINT quorate_replacement")
        # Two replacements at the same time would each keep the new rows of the other.
        keys = {self._name: messages.SHARE, messages.row_key(self._name, "replacement"): messages.WRITE}
        driver.guarded("", partial(driver.tx.locks.ask, messages.LockRequest(keys=keys)))
        delete = f"DELETE FROM {quoted(self._name)}"
        is_done = True
        if position is None or position.table.is_autoincrement:
            connection.execute(delete)
        else:  # it may also find rows that were added after the position was read
            assert position.table.alias is not None, "only such a table has a position"
            ids = connection.execute(f"{delete} RETURNING {quoted(position.table.alias.name)}")
            is_done = max((number for (number,) in ids), default=0) <= position.last
        if not is_done:
            connection.execute("ROLLBACK TO quorate_replacement")
        connection.execute("RELEASE quorate_replacement")
        return is_done

    def _keep_ids(self, position: IdPosition, report: Callable[[str], object]) -> None:
        driver = self._connection._driver
        if driver is not None:
            driver.space.note_definition()
        with self._connection._using() as engine:
            for note in advance_to(engine, Positions({folded(self._name): position}, {})):
                report(f"note: {note}")
