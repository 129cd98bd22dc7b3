"""Keeps pairs in a temporary file, so that the memory of a restore does not grow with its data."""

import sqlite3
import weakref
from collections.abc import Iterator, MutableMapping


class DiskMap(MutableMapping[bytes, bytes]):
    """A mapping that iterates in the order of its keys. Changes raise OSError."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("", check_same_thread=False)  # a database without a name is a temporary file
        weakref.finalize(self, self._db.close)
        self._db.execute("CREATE TABLE pairs (key BLOB PRIMARY KEY, value BLOB)")

    def __getitem__(self, key: bytes) -> bytes:
        for (value,) in self._db.execute("SELECT value FROM pairs WHERE key = ?", [key]):
            return bytes(value)
        raise KeyError(key)

    def __setitem__(self, key: bytes, value: bytes) -> None:
        self._change("INSERT OR REPLACE INTO pairs VALUES (?, ?)", key, value)

    def __delitem__(self, key: bytes) -> None:
        self._change("DELETE FROM pairs WHERE key = ?", key)

    def __iter__(self) -> Iterator[bytes]:
        return (key for (key,) in self._db.execute("SELECT key FROM pairs ORDER BY key"))

    def __len__(self) -> int:
        return int(self._db.execute("SELECT count(*) FROM pairs").fetchone()[0])

    def _change(self, statement: str, *values: bytes) -> None:
        try:
            self._db.execute(statement, values)
        except sqlite3.OperationalError as cause:
            raise OSError(f"cannot write a temporary file: {cause}; set TMPDIR to a disk with room") from cause
