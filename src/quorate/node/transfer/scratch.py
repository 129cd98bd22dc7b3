"""Tables in temporary files, for what grows with the data. SQLite removes them, even after a crash."""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Self

from quorate.node.transfer.pieces import Name, Piece


class _Scratch:
    def __init__(self, table: str) -> None:
        self._db = sqlite3.connect("", check_same_thread=False)
        self._db.execute("PRAGMA journal_mode = OFF")
        self._db.execute(f"CREATE TABLE {table}")

    def close(self) -> None:
        """Remove the file."""
        self._db.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_cause: object) -> None:
        self.close()


class Names(_Scratch):
    """A set of keys."""

    def __init__(self) -> None:
        super().__init__("names (place, key, PRIMARY KEY (place, key)) WITHOUT ROWID")
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: Name) -> bool:
        query = "SELECT 1 FROM names WHERE place = ? AND key = ?"
        return self._count > 0 and self._db.execute(query, name).fetchone() is not None

    def __iter__(self) -> Iterator[Name]:
        return (Name(*row) for row in self._db.execute("SELECT place, key FROM names"))

    def clear(self) -> None:
        """Remove all keys."""
        self._db.execute("DELETE FROM names")
        self._count = 0

    def add(self, name: Name) -> bool:
        """Add a key; return whether it is new."""
        is_new = self._db.execute("INSERT OR IGNORE INTO names VALUES (?, ?)", name).rowcount > 0
        self._count += is_new
        return is_new

    def discard(self, name: Name) -> None:
        """Remove a key if it is there."""
        if self._count:
            self._count -= self._db.execute("DELETE FROM names WHERE place = ? AND key = ?", name).rowcount


class Dates(_Scratch):
    """The expiry times of keys, in ms since 1970; 0: never."""

    def __init__(self) -> None:
        super().__init__("dates (place, key, date_ms, PRIMARY KEY (place, key)) WITHOUT ROWID")

    def get(self, name: Name) -> int:
        """Return the expiry of a key."""
        row = self._db.execute("SELECT date_ms FROM dates WHERE place = ? AND key = ?", name).fetchone()
        return row[0] if row else 0

    def put(self, name: Name, date_ms: int) -> None:
        """Change the expiry of a key."""
        if date_ms:
            self._db.execute("INSERT OR REPLACE INTO dates VALUES (?, ?, ?)", (*name, date_ms))
        else:
            self._db.execute("DELETE FROM dates WHERE place = ? AND key = ?", name)

    def noting(self, pieces: Iterable[Piece]) -> Iterator[Piece]:
        """Yield pieces, and add the keys that have an expiry."""
        for piece in pieces:
            if piece.expires_ms:
                self.put(piece.name, piece.expires_ms)
            yield piece


class Sorter(_Scratch):
    """Sorts any number of byte strings."""

    def __init__(self) -> None:
        super().__init__("rows (rank, data)")

    def extend(self, rows: Iterable[tuple[bytes | int, bytes]]) -> None:
        """Add byte strings, each after its rank."""
        self._db.executemany("INSERT INTO rows VALUES (?, ?)", rows)

    def sorted(self) -> Iterator[bytes]:
        """Return the byte strings by rank. The call itself does most of the work."""
        # SQLite holds one row of each sorted run in memory, so large strings stay out of the sort.
        rows = self._db.execute("SELECT rowid, CASE WHEN length(data) < 4096 THEN data END FROM rows ORDER BY rank, 1")
        query = "SELECT data FROM rows WHERE rowid = ?"
        return (self._db.execute(query, [row]).fetchone()[0] if data is None else data for row, data in rows)
