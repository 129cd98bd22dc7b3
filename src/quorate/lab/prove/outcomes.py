"""The outcome of a run, and whether two outcomes are the same.

An outcome is a multiset of records: rows, keys, mails, results and the state of stand-ins. Some of their values depend
on the clock, on random numbers or on generated ids, and differ between any two orders. To find them, each run that
serves as a reference is repeated with another clock, other random numbers and other ids.
"""

import contextlib
import datetime as dt
import decimal
import enum
import fnmatch
import json
import pickle
import re
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import quorate.sql
from quorate.api import SyncDatabase
from quorate.lab.prove.fixtures import user_keys
from quorate.sqlcore import quoted

KEY_READS: Final = {
    "string": [b"GET"],
    "hash": [b"HGETALL"],
    "set": [b"SMEMBERS"],
    "list": [b"LRANGE", b"0", b"-1"],
    "zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
    "stream": [b"XLEN"],
}
_DEPTH_MAX: Final = 6
_ATOMS: Final = (
    str,
    bytes,
    int,
    float,
    type(None),
    type,
    decimal.Decimal,
    uuid.UUID,
    enum.Enum,
    dt.date,
    dt.time,
    dt.timedelta,
)
_ANY: Final = "…"


class Record(NamedTuple):
    """A row, a key, a mail or a result."""

    # Such as the name of a table, "mail" or "result 1".
    subject: str
    # Names such as ".balance", and values as text.
    fields: tuple[tuple[str, str], ...]

    @classmethod
    def of(cls, subject: str, value: object) -> "Record":
        """Return the record of any value."""
        return cls(subject, tuple(_flattened("", value, _DEPTH_MAX)))


Outcome: TypeAlias = Counter[Record]


def _flattened(path: str, value: Any, depth: int) -> Iterator[tuple[str, str]]:
    if isinstance(value, str | bytes) and value[:1] in ("{", "[", b"{", b"["):
        with contextlib.suppress(ValueError):
            value = json.loads(value)
    if isinstance(value, BaseException):
        yield path, f"raises {type(value).__name__}"
    elif isinstance(value, _ATOMS):
        yield path, repr(value)
    elif not depth or not (parts := _parts_of(value)):
        yield path, re.sub(r" at 0x\w+", "", repr(value))
    else:
        for name, part in parts.items():
            yield from _flattened(f"{path}.{name}", part, depth - 1)


def _parts_of(value: Any) -> Mapping[Any, object]:
    if isinstance(value, Mapping):
        return dict(sorted(value.items(), key=lambda item: str(item[0])))
    if isinstance(value, list | tuple | set | frozenset):
        return dict(enumerate(value if isinstance(value, list | tuple) else sorted(value, key=repr)))
    if hasattr(value, "status_code"):
        body = (
            getattr(value, "content", None) or getattr(value, "data", b"")
            if getattr(value, "is_rendered", True)
            else b""
        )
        return {"status": value.status_code, "location": getattr(value, "headers", {}).get("Location"), "body": body}
    names = (
        getattr(value, "__struct_fields__", None)
        or getattr(value, "__dataclass_fields__", None)
        or getattr(value, "__dict__", ())
    )
    return {name: getattr(value, name) for name in sorted(names or ()) if not name.startswith("_")}


def system_records(name: str, system: object) -> Iterator[Record]:
    """Yield the state of a stand-in. The order in which requests have reached it does not count."""
    for attribute, value in _parts_of(system).items():
        items = value.items() if isinstance(value, Mapping) else value if isinstance(value, list | set) else [value]
        yield from (Record.of(f"{name}.{attribute}", item) for item in items)


def key_record(name: str, value: object) -> Record:
    """Return the record of a key. Names with different ids or tokens are one subject, as the rows of a table are."""
    subject = "key"
    if name.startswith("django:{"):
        subject, name = "cache", name.partition("}:")[2]
        with contextlib.suppress(Exception):
            value = pickle.loads(value)  # type: ignore[arg-type]  # written by the application under proof
    pattern = re.sub(r"[^\W_]+", lambda word: word[0] if word[0].isalpha() and len(word[0]) < 20 else "#", name)
    return Record.of(f"{subject} {pattern}", {"name": name, "value": value})


class Stored:
    """Reads what a store contains. Its first reading also finds the schemas, and the highest id of each table."""

    def __init__(self, db: SyncDatabase) -> None:
        self.entries: list[tuple[str, str, str]] = []
        # (Database, table, column) → the highest id that the fixtures have there, or in the table that it refers to.
        self._last_ids: dict[tuple[str, str, str], int] = {}
        for name, sql, tables in _databases(db):
            self.entries += sql.execute(
                "SELECT type, tbl_name, sql FROM sqlite_schema WHERE sql NOT NULL AND type != 'index'"
            )
            last = {}
            for table in tables:
                keys = sql.execute("SELECT name, lower(type) FROM pragma_table_info(?) WHERE pk", [table]).fetchall()
                if [kind for _, kind in keys] == ["integer"]:
                    query = f"SELECT coalesce(max({quoted(keys[0][0])}), 0) FROM {quoted(table)}"
                    last[table] = self._last_ids[name, table, keys[0][0]] = sql.execute(query).fetchall()[0][0]
            for table in tables:
                references = sql.execute('SELECT "from", "table" FROM pragma_foreign_key_list(?)', [table])
                self._last_ids |= {(name, table, column): last[other] for column, other in references if other in last}

    def records(self, db: SyncDatabase) -> Iterator[Record]:
        """Yield all rows and keys, and the number of jobs that wait in each queue."""
        for name, sql, tables in _databases(db):
            for table in tables:
                rows = sql.execute(f"SELECT * FROM {quoted(table)}")
                for row in rows:
                    values = {column[0]: value for column, value in zip(rows.description or (), row, strict=True)}
                    for column, value in values.items():
                        if type(value) is int and value > self._last_ids.get((name, table, column), value):
                            values[column] = "new"
                    yield Record.of(table, values)
        for key in user_keys(db):
            kind = db.execute("TYPE", key)
            read = KEY_READS.get(kind.decode() if isinstance(kind, bytes) else kind, [b"DUMP"])
            yield key_record(key.decode(errors="backslashreplace"), db.execute(read[0], key, *read[1:]))
        for name in db.queue_names():
            counts = db.queue(name).counts()
            if count := counts.ready + counts.delayed + counts.blocked:
                yield Record.of(f"queue {name}", {"jobs": count})


def _databases(db: SyncDatabase) -> Iterator[tuple[str, quorate.sql.Database, list[str]]]:
    for name in quorate.sql.names(db):
        with contextlib.closing(quorate.sql.open(db, name)) as sql:
            sql.execute("BEGIN")
            rows = sql.execute(
                "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'virtual')"
            )
            yield name, sql, sorted(table for (table,) in rows if not table.startswith(("sqlite_", "quorate_")))


class Comparison:
    """Compares outcomes, without their noise and without the subjects and fields that match a pattern."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._patterns = patterns
        self.noisy: set[str] = set()
        # Values that count although their field is noisy, such as NULL and the times of the fixtures.
        self._steady: set[tuple[str, str]] = set()

    def learn(self, outcome: Outcome, repeated: Outcome) -> None:
        """Find the noise, from a run and its repetition."""
        one, other = (
            {(_name(record, path), value) for record in run for path, value in record.fields}
            for run in (outcome, repeated)
        )
        self._steady |= one & other
        self.noisy |= {name for name, _ in one ^ other}

    def _is_ignored(self, name: str) -> bool:
        return any(fnmatch.fnmatchcase(name, one) or fnmatch.fnmatchcase(name, f"{one}[. ]*") for one in self._patterns)

    def _plain(self, outcome: Outcome) -> Outcome:
        def shown(name: str, value: str) -> str:
            is_noise = (
                name in self.noisy
                and (name, value) not in self._steady
                and value != "None"
                and not value.startswith("raises ")
            )
            return _ANY if is_noise else value

        plain: Outcome = Counter()
        for record, count in outcome.items():
            fields = [
                (path, shown(name, value))
                for path, value in record.fields
                if not self._is_ignored(name := _name(record, path))
            ]
            if not self._is_ignored(record.subject):
                plain[Record(record.subject, tuple(fields))] += count
        return plain

    def differences(self, found: Outcome, expected: Outcome) -> dict[str, str]:
        """Return each subject in which two outcomes differ, with a sentence about it."""
        one, other = self._plain(found - expected), self._plain(expected - found)
        sides: defaultdict[str, tuple[list[Record], list[Record]]] = defaultdict(lambda: ([], []))
        for side, records in enumerate((one - other, other - one)):
            for record in records.elements():
                sides[record.subject][side].append(record)
        # A cache may always lose an entry.
        return {
            name: _sentence(name, *both) for name, both in sides.items() if both[0] or not name.startswith("cache ")
        }


def _name(record: Record, path: str) -> str:
    return record.subject + path


def _sentence(subject: str, surplus: list[Record], missing: list[Record]) -> str:
    if len(surplus) != len(missing):
        extra = max(surplus, missing, key=len)[0]
        word = "many" if len(surplus) > len(missing) else "few"
        return f"{subject}: {abs(len(surplus) - len(missing))} too {word} ({text_of(extra.fields)})"
    found = surplus[0].fields
    nearest = min((one.fields for one in missing), key=lambda fields: len(set(fields) ^ set(found)))
    own, others = [one for one in found if one not in nearest], [one for one in nearest if one not in found]
    return f"{subject}: {text_of(own)} instead of {text_of(others)}"


def text_of(fields: Sequence[tuple[str, str]]) -> str:
    """Return the first fields of a record as one line."""
    telling = [one for one in fields if one[1] not in (_ANY, "'new'", "None")] or fields
    parts = [f"{path[1:]}={value}".removeprefix("=") for path, value in telling]
    return ", ".join(part if len(part) <= 50 else f"{part[:49]}…" for part in parts[:4]) or "nothing"
