"""Reads the rows and sequences of a PostgreSQL database, and puts back those that a run has changed.

It needs no superuser, and creates nothing in the database. One statement deletes the changed rows of all tables, and
one inserts the former ones. Foreign keys are checked at the end of a statement, so their order and cycles do not
matter. A row that a cascade would reach is deleted and inserted too. The project's triggers are disabled inside that
transaction only, which the owner of a table may do.

A query without ORDER BY must give the same answer in each run. So the rows behind a changed one are also written
again, and an open snapshot keeps PostgreSQL from putting new rows into the places of deleted ones.
"""

import contextlib
import datetime as dt
import decimal
import importlib
import json
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.fixtures import DATABASE_BYTES_MAX
from quorate.races.forks import NoVerdict
from quorate.races.outcomes import Record, row_record
from quorate.races.real.catalog import Catalog, Relation
from quorate.races.real.footprints import Consequences, Footprint
from quorate.races.templates import ID_SHIFT
from quorate.sqlbase.core import quoted

PATIENCE_S: Final = 10
_REORDERED_ROW_COUNT_MAX: Final = 1_000
_REWRITE_COUNT_MAX: Final = 3
_RIGHTS: Final = {"r": ("INSERT", "DELETE"), "S": ("UPDATE",)}
_SETTINGS: Final = f"""
SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; SET lock_timeout = '{PATIENCE_S}s';
SET default_transaction_isolation = 'read committed'; SET default_transaction_read_only = off;
SET synchronous_commit = off; SET standard_conforming_strings = on; SET extra_float_digits = 3; SET jit = off;
SET timezone = 'UTC'; SET datestyle = 'ISO'; SET synchronize_seqscans = off; SET max_parallel_workers_per_gather = 0"""


class Control:
    """A connection of the proof itself, by the driver that the project uses."""

    def __init__(self, driver: str, dsn: str) -> None:
        module = importlib.import_module(driver)
        self.error: type[Exception] = module.Error
        try:
            self._connection = module.connect(dsn, connect_timeout=PATIENCE_S, client_encoding="utf8")
        except self.error as cause:
            raise NoVerdict(f"the code uses a PostgreSQL that cannot be reached: {_first_line(cause)}") from None
        self._connection.autocommit = True
        if self.query("SELECT pg_backend_pid()") != [(self._connection.info.backend_pid,)]:
            self.close()
            raise UsageError("a proof cannot follow locks through a pooler; connect the tests to PostgreSQL itself")
        self.query(_SETTINGS)

    def query(self, sql: str) -> list[Any]:
        """Run statements, and return the rows of a single one."""
        with self._connection.cursor() as cursor:
            cursor.execute(sql)
            return list(cursor.fetchall()) if cursor.description else []

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


class Schema(NamedTuple):
    """What the runs know of a database."""

    names: set[str]
    consequences: Consequences
    entries: list[tuple[str, str, str]]


class _Version(NamedTuple):
    ctid: str
    xmin: int
    text: str


class _Content(NamedTuple):
    rows: dict[Relation, list[str]]
    # The arguments of `setval`.
    sequences: dict[Relation, tuple[int, bool]]


class KeptRows:
    """See the module."""

    def __init__(self, control: Control, snapshot: Control) -> None:
        self._control = control
        self._query = control.query
        self._snapshot = snapshot
        snapshot.query("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1")
        self._catalog = Catalog(self._query)
        self._readable = [one for one in self._catalog.relations if one.is_readable and one.kind in ("r", "S")]
        # The content that the test has made, and that after the setup of the proof.
        self._original = self._read(self._readable)
        self._start = self._original
        # By their sequence, as text. A fixture may choose an id that the sequence has not reached.
        self._fixture_ids: defaultdict[Relation, set[str]] = defaultdict(set)
        self._shifts: dict[Relation, int] = {}
        self._checked: set[Relation] = set()
        # What this run may have changed, and its backends.
        self._touched: set[Relation] = set()
        self._pids: set[int] = set()
        self._touched_by_setup: set[Relation] = set()
        # The ids of the transactions that began while the proof wrote nothing.
        self._foreign_xids: list[range] = []
        self._idle_since = self._next_xid()
        self._writer_count = 0
        self._deleted_from: set[Relation] = set()
        self._updated: set[Relation] = set()
        self._shared_table = ""

    def schema(self) -> Schema:
        """Return the schema."""
        return Schema(self._catalog.names, self._catalog.consequences, self._catalog.entries())

    def _read(self, relations: Iterable[Relation]) -> _Content:
        content = _Content({}, {})
        size_bytes = 0
        for one in relations:
            if one.kind == "S":
                content.sequences[one] = self._query(f"SELECT last_value, is_called FROM {one.sql}")[0]
                continue
            [(table_bytes,)] = self._query(f"SELECT coalesce(sum(pg_column_size(t.*)), 0) FROM ONLY {one.sql} t")
            size_bytes += table_bytes
            if size_bytes > DATABASE_BYTES_MAX:
                raise UsageError(f"a proof reads at most {DATABASE_BYTES_MAX:,} bytes of rows, but {one.sql} has more")
            content.rows[one] = [version.text for version in self._versions(one)] if table_bytes else []
        return content

    def _versions(self, table: Relation) -> list[_Version]:
        rows = self._query(f"SELECT ctid::text, xmin::text::bigint, (t.*)::text FROM ONLY {table.sql} t")
        return list(map(_Version._make, rows))

    # -- backends --------

    def add_backend(self, pid: int) -> None:
        """Note a connection of the run."""
        self._pids.add(pid)

    def blockers(self, pid: int) -> list[int]:
        """Return the backends for whose locks one waits."""
        return list(self._query(f"SELECT pg_blocking_pids({pid}) || pg_safe_snapshot_blocking_pids({pid})")[0][0])

    def last_statement(self, pid: int) -> str:
        """Return what a backend has run last."""
        return "".join(text for (text,) in self._query(f"SELECT query FROM pg_stat_get_activity({pid})"))

    def end_backends(self, pids: set[int]) -> None:
        """End connections of the run, and wait until their locks are free."""
        chosen = f"pid = ANY({_array(map(str, pids), 'int')})"
        self._query(
            f"SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE {chosen} "
            "AND pg_has_role(usesysid, 'USAGE')"
        )
        deadline = time.monotonic() + PATIENCE_S
        # A predicate lock blocks nothing, and may outlive its backend.
        while self._query(f"SELECT 1 FROM pg_locks WHERE {chosen} AND mode != 'SIReadLock' LIMIT 1"):
            if time.monotonic() > deadline:
                raise NoVerdict(f"a connection of a run still has its locks {PATIENCE_S} s after its end")
            time.sleep(0.001)
        self._pids = self._pids - pids

    # -- writes --------

    def begin_write(self, footprint: Footprint, *, is_shifted: bool = False) -> None:
        """Note what a statement is about to change. Raise UsageError if that could not be put back."""
        tables = {one for one in self._catalog.relations if one.name in footprint.targets and one.kind in ("r", "f")}
        used = tables | {sequence for table in tables for sequence in table.sequences.values()}
        for one in used:
            self._check_rights(one)
        if footprint.is_opaque:
            used.update(self._readable)
        elif footprint.calls & {"nextval", "setval"}:
            used.update(self._start.sequences)
        for sequence in self._start.sequences if is_shifted else ():
            if sequence in used - self._touched:
                self._shift(sequence)
        self._touched |= used
        if footprint.is_opaque or footprint.names & {"delete", "truncate"}:
            self._deleted_from |= used
        if "update" in footprint.names:
            self._updated |= used
        self._note_foreign_xids()
        self._writer_count += 1

    def _shift(self, sequence: Relation) -> None:
        """Make a sequence skip a number of ids that no other one skips."""
        shift = self._shifts.setdefault(sequence, ID_SHIFT * (len(self._shifts) + 1))
        value, is_called = self._start.sequences[sequence]
        self._query(
            f"SELECT setval(seqrelid, {value + shift}, {is_called}) FROM pg_sequence "
            f"WHERE seqrelid = {_literal(sequence.sql)}::regclass AND seqmax > {value + shift + ID_SHIFT} "
            "AND has_sequence_privilege(seqrelid, 'UPDATE')"
        )

    def note_unannounced_write(self) -> None:
        """Note that the run may have changed anything."""
        self._touched.update(self._readable)
        self._deleted_from.update(self._readable)
        self._idle_since = self._next_xid()

    def end_write(self) -> None:
        """Note that a statement has ended."""
        self._writer_count -= 1
        self._idle_since = self._next_xid()

    def _next_xid(self) -> int:
        """`age` counts up to the next id, without taking it."""
        return int(self._query("SELECT age('3'::xid)")[0][0] + 3) % (1 << 32)

    def _note_foreign_xids(self) -> None:
        if not self._writer_count and (xids := range(self._idle_since, self._next_xid())):
            self._foreign_xids.append(xids)
            self._idle_since = xids.stop

    def _check_rights(self, one: Relation) -> None:
        """Find missing rights before the first write, and not after it."""
        if one in self._checked or one.kind == "p":
            return
        self._checked.add(one)
        needs = [f"has_table_privilege(oid, '{verb}')" for verb in _RIGHTS.get(one.kind, ())]
        if one.reactions:
            needs.append("pg_has_role(relowner, 'USAGE')")
        allowed = f"SELECT 1 FROM pg_class WHERE oid = {_literal(one.sql)}::regclass AND {' AND '.join(needs)}"
        if one not in self._readable or not self._query(allowed):
            raise UsageError(
                f"a proof could not put back {one.sql}; it must be in this database, without forced row security, "
                "and the tests must run as its owner"
            )
        for referrer in one.referrers:
            self._check_rights(referrer.table)

    # -- outcomes --------

    def begin_runs(self) -> list[Record]:
        """Make the present content the start of each run, and return it."""
        changed = self._read(self._touched)
        self._start = _Content(self._original.rows | changed.rows, self._original.sequences | changed.sequences)
        self._touched_by_setup = self._touched
        self._touched = set()
        self._fixture_ids.clear()
        for table, texts in self._start.rows.items():
            for column, sequence in table.sequences.items():
                self._fixture_ids[sequence].update(str(values[column]) for values in self._values(table, texts))
        return [row for table, texts in self._start.rows.items() for row in self._records(table, texts)]

    def first_rows(self) -> dict[str, list[dict[str, Any]]]:
        """Return the rows with which each run begins."""
        return {table.name: self._values(table, texts) for table, texts in self._start.rows.items()}

    def changes(self) -> tuple[list[Record], list[Record]]:
        """Return the rows that the run has added, and those that it has removed."""
        added: list[Record] = []
        removed: list[Record] = []
        for table in [one for one in self._start.rows if one in self._touched]:
            versions = self._versions(table)
            self._adopt(table, versions)
            before = Counter(self._start.rows[table])
            after = Counter(version.text for version in versions)
            added += self._records(table, list((after - before).elements()))
            removed += self._records(table, list((before - after).elements()))
        if self._shared_table:
            raise NoVerdict(f"another client writes to {self._shared_table}; give the test a database of its own")
        return added, removed

    def _records(self, table: Relation, texts: list[str]) -> list[Record]:
        if not texts or table.name.startswith("quorate_"):  # tickets show by the work that they cause
            return []
        ids = {}
        taken = {}
        for column in table.types:
            if (sequence := _sequence_of(table, column)) and sequence in self._start.sequences:
                value, is_called = self._start.sequences[sequence]
                ids[column] = (sequence.name.removesuffix("_id_seq"), value if is_called else value - 1)
                taken[column] = self._fixture_ids[sequence]
        records = []
        for values in self._values(table, texts):
            unknown = {column: one for column, one in ids.items() if str(values[column]) not in taken[column]}
            records.append(row_record(table.subject, values, unknown))
        return records

    def _values(self, table: Relation, texts: list[str]) -> list[dict[str, Any]]:
        if not texts:
            return []
        found = []
        for (text,) in self._query(f"SELECT to_json(t.*)::text FROM unnest({_array(texts, table.sql)}) t"):
            values = json.loads(text, parse_float=decimal.Decimal)
            found.append({name: _typed(value, table.types[name]) for name, value in values.items()})
        return found

    # -- putting back --------

    def undo_run(self) -> None:
        """Put back what the run has changed."""
        if self._pids:
            self.end_backends(self._pids)
        try:
            for _ in range(_REWRITE_COUNT_MAX):  # a page may still have had a free place
                if not self._put_back_rows():
                    break
            for sequence in self._touched.intersection(self._start.sequences):
                value, is_called = self._start.sequences[sequence]
                self._query(
                    f"SELECT setval({_literal(sequence.sql)}, {value}, {is_called}) FROM {sequence.sql} "
                    f"WHERE (last_value, is_called) != ({value}, {is_called})"
                )
        except self._control.error as cause:
            names = ", ".join(sorted(one.sql for one in self._touched))
            raise UsageError(f"the proof could not put back its changes to {names}: {_first_line(cause)}") from None
        self._touched = set()
        if self._writer_count:  # its process was killed
            self._writer_count = 0
            self._idle_since = self._next_xid()

    def undo_all(self) -> None:
        """Also put back what the setup has changed."""
        self._touched |= self._touched_by_setup
        self._touched_by_setup = set()
        self._start = self._original
        self.undo_run()

    def _put_back_rows(self) -> bool:
        """Return whether anything had to be written."""
        found = {table: self._versions(table) for table in self._touched if table.kind == "r"}
        doomed = {}
        for table, versions in found.items():
            self._adopt(table, versions)
            wanted = self._start.rows[table]
            if (surplus := _surplus(versions, wanted)) or len(versions) != len(wanted):
                doomed[table] = surplus
        if doomed:
            self._rewrite(doomed, found)
            self._idle_since = self._next_xid()
        return bool(doomed)

    def _adopt(self, table: Relation, versions: list[_Version]) -> None:
        """Keep what other clients have certainly written since the proof began, and the ids that they have taken."""
        self._note_foreign_xids()
        if not self._foreign_xids:
            return
        known = set(self._start.rows[table])
        new = [one for one in versions if one.text not in known]
        foreign = [one.text for one in new if any(one.xmin in xids for xids in self._foreign_xids)]
        obsolete = set(self._keys(table, foreign))
        old_keys = set(self._keys(table, list(known - {one.text for one in versions})))
        new_keys = set(self._keys(table, [one.text for one in new])) - obsolete
        # An update of the proof may have changed the key of a row, or moved it to another partition.
        may_have_moved = bool(new_keys - old_keys) or table.name != table.subject.lower()
        if table.primary_key and table not in self._deleted_from and not (table in self._updated and may_have_moved):
            obsolete |= old_keys - new_keys
        if not obsolete:
            return
        self._shared_table = table.subject
        for content in (self._original, self._start):
            rows = zip(content.rows[table], self._keys(table, content.rows[table]), strict=True)
            content.rows[table] = [row for row, key in rows if key not in obsolete] + foreign
            for sequence in table.sequences.values():
                content.sequences.pop(sequence, None)

    def _keys(self, table: Relation, texts: list[str]) -> list[tuple[str]]:
        columns = ", ".join(map(quoted, table.primary_key or table.types))
        return self._query(f"SELECT ROW({columns})::text FROM unnest({_array(texts, table.sql)})")

    def _rewrite(self, doomed: dict[Relation, set[str]], found: dict[Relation, list[_Version]]) -> None:
        """In one transaction, delete the doomed rows, and insert those that are then missing."""
        self._add_referrers(doomed, found)
        deletes = []
        inserts = []
        for table, ctids in doomed.items():
            rows = self._start.rows[table] if table in self._touched else [one.text for one in found[table]]
            missing = _without(rows, [one.text for one in found[table] if one.ctid not in ctids])
            columns = ", ".join(map(quoted, table.insertable))
            deletes.append(f"DELETE FROM ONLY {table.sql} WHERE ctid = ANY({_array(ctids, 'tid')})")
            inserts.append(
                f"INSERT INTO {table.sql} ({columns}) OVERRIDING SYSTEM VALUE "
                f"SELECT {columns} FROM unnest({_array(missing, table.sql)})"
            )
        # A cascade fires the statement triggers of a table even if it finds no row.
        reached = {*doomed, *(referrer.table for table in doomed for referrer in table.referrers)}
        reactions = [(table.sql, name, enable) for table in reached for name, enable in table.reactions.items()]
        script = [f"ALTER TABLE ONLY {table} DISABLE {name}" for table, name, _ in reactions]
        script += [
            "SET CONSTRAINTS ALL DEFERRED",
            _at_once(deletes),
            _at_once(inserts),
            "SET CONSTRAINTS ALL IMMEDIATE",
        ]
        script += [f"ALTER TABLE ONLY {table} {enable} {name}" for table, name, enable in reactions]
        self._query(";".join(script))

    def _add_referrers(self, doomed: dict[Relation, set[str]], found: dict[Relation, list[_Version]]) -> None:
        pending = list(doomed)
        while pending:
            parent = pending.pop()
            for child, columns, parent_columns in parent.referrers:
                rows = self._query(
                    f"SELECT ctid::text FROM ONLY {child.sql} WHERE ({', '.join(map(quoted, columns))}) IN "
                    f"(SELECT {', '.join(map(quoted, parent_columns))} FROM ONLY {parent.sql} "
                    f"WHERE ctid = ANY({_array(doomed[parent], 'tid')}))"
                )
                if new := {ctid for (ctid,) in rows} - doomed.get(child, set()):
                    if child not in found:
                        found[child] = self._versions(child)
                    places = [one.ctid for one in found[child]]
                    behind = places[next(index for index, ctid in enumerate(places) if ctid in new) :]
                    doomed.setdefault(child, set()).update(behind if len(behind) <= _REORDERED_ROW_COUNT_MAX else new)
                    pending.append(child)


def _surplus(versions: list[_Version], wanted: list[str]) -> set[str]:
    """Return the rows that must go so that appending gives the wanted ones; in a small table, also their order."""
    surplus = set()
    if len(wanted) <= _REORDERED_ROW_COUNT_MAX:
        kept_count = 0
        for version in versions:
            if kept_count < len(wanted) and version.text == wanted[kept_count]:
                kept_count += 1
            else:
                surplus.add(version.ctid)
    else:
        counts = Counter(wanted)
        for version in versions:
            counts[version.text] -= 1
            if counts[version.text] < 0:
                surplus.add(version.ctid)
    return surplus


def _without(rows: list[str], present: list[str]) -> Iterator[str]:
    counts = Counter(present)
    for row in rows:
        counts[row] -= 1
        if counts[row] < 0:
            yield row


def _sequence_of(table: Relation, column: str) -> Relation | None:
    seen = set()
    while column in table.parents and (table, column) not in seen:
        seen.add((table, column))
        table, column = table.parents[column]
    return table.sequences.get(column)


def _typed(value: object, kind: str) -> object:
    if isinstance(value, str) and kind.startswith("timestamp"):
        with contextlib.suppress(ValueError):  # such as infinity
            return dt.datetime.fromisoformat(value)
    return value


def _at_once(statements: list[str]) -> str:
    return f"WITH {', '.join(f'part_{index} AS ({one})' for index, one in enumerate(statements))} SELECT 1"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _array(texts: Iterable[str], kind: str) -> str:
    return f"ARRAY[{', '.join(map(_literal, texts))}]::{kind}[]"


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]
