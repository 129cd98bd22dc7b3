"""The cursor: Django's placeholders, and queries that do not get in the way of later writes."""

import marshal
import tempfile
import weakref
from collections.abc import Iterator
from itertools import islice
from typing import IO, Any, Final

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from quorate.sql import dbapi

_CHUNK_COUNT: Final = 100
_MEMORY_BYTES_MAX: Final = 4 << 20


def _stored_rows(file: IO[bytes]) -> Iterator[Any]:
    while size_bytes := int.from_bytes(file.read(8)):
        yield from marshal.loads(file.read(size_bytes))
    file.close()


class Cursor(SQLiteCursorWrapper, dbapi.Cursor):
    """Moves the rest of unfinished queries to a temporary file before the connection writes.

    An unfinished query holds a snapshot, and SQLite cannot write on a snapshot after another connection has committed.
    So `for row in rows.iterator(): row.save()` would fail with "database is locked" as soon as there is other traffic.
    """

    # The cursors of the same connection that may have rows left.
    readers: "weakref.WeakSet[Cursor]"

    def execute(self, query: str, params: Any = None) -> Any:
        """Run a statement."""
        if self.readers and not self.connection.in_transaction and query[:6] != "SELECT":
            self._end_snapshot()
        super().execute(query, params)
        if self._next_row is not None:
            self.readers.add(self)
        return self

    def executemany(self, query: str, param_list: Any) -> Any:
        """Run a statement for each item."""
        if not self.connection.in_transaction:
            self._end_snapshot()
        return super().executemany(query, param_list)

    def _end_snapshot(self) -> None:
        for reader in list(self.readers):
            if reader is not self and reader._next_row is not None:
                reader._store_rows()
            self.readers.discard(reader)

    def _store_rows(self) -> None:
        file = tempfile.SpooledTemporaryFile(_MEMORY_BYTES_MAX)  # noqa: SIM115  (it is read later)
        weakref.finalize(self, file.close)
        rows = self._rows
        try:
            with self.connection._using():
                while chunk := list(islice(rows, _CHUNK_COUNT)):
                    data = marshal.dumps(chunk)
                    file.write(len(data).to_bytes(8) + data)
            file.seek(0)
        except BaseException:
            self.close()  # rows are lost, so a fetch must fail
            raise
        self._rows = _stored_rows(file)
