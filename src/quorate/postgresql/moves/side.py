"""One database of a move: its record, its fence and its tables.

All that a move adds to a database, apart from its streams, is the schema `quorate_move` and a trigger on each table.
The record is the comment of that schema. A table for it would become part of a user's publication FOR ALL TABLES.

The fence is the text of one function, and not a row that it reads, because an older snapshot would not see a new row.
A transaction sees the new text as soon as it takes a lock. So once those that held a lock for writing have ended, no
transaction can write. The workers of subscriptions fire no such triggers.
"""

import contextlib
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.postgresql.imports import comparison
from quorate.postgresql.imports.clients import Place
from quorate.postgresql.moves.link import LOCK_NOT_AVAILABLE, Link
from quorate.postgresql.moves.record import Phase, Record, Scope, Step, decode_record, encode_record
from quorate.postgresql.moves.table_locks import PAUSE_S_MAX, TableLock
from quorate.postgresql.session import SqlFailed, quoted_name, quoted_text

PUBLICATION: Final = "quorate_move"
FENCE: Final = "quorate_fence"
"""The name of the function, and of each trigger."""
READ_RECORD: Final = "SELECT obj_description(oid, 'pg_namespace') FROM pg_namespace WHERE nspname = 'quorate_move'"

_LOCK_KEY: Final = int.from_bytes(b"quormove")
# Workers know a shut fence by the word RAISE, and its error by the constraint. They take the code 25006 at a receipt
# for a handler that has declared itself read-only, and would end its job without its rows. After 40001 they repeat it.
_REFUSE: Final = (
    f"RAISE USING MESSAGE = {{}}, CONSTRAINT = '{FENCE}', "
    "ERRCODE = CASE TG_TABLE_NAME WHEN 'quorate_receipts' THEN '40001' ELSE '25006' END"
)
_ALL_CHANGES: Final = "insert, update, delete, truncate"
_TABLES: Final = f"""SELECT nspname, relname, relkind = 'r',
  EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = '{FENCE}' AND tgenabled = 'O')
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p') AND {{}} ORDER BY 1, 2"""
_FENCED_TABLES: Final = f"""SELECT nspname, relname FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
JOIN pg_namespace n ON n.oid = relnamespace WHERE tgname = '{FENCE}'"""
# Autovacuum holds such locks on indexes, and on a table only to cut off its end. A prepared transaction has no process,
# and may have got another name when it was prepared.
_WRITERS: Final = """SELECT DISTINCT coalesce(pid, 0), CASE WHEN pid IS NULL THEN '' ELSE virtualtransaction END
FROM pg_locks WHERE locktype = 'relation' AND granted AND relation >= 16384
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND mode IN ('RowExclusiveLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
  AND (SELECT relkind IN ('r', 'p') AND relpersistence <> 't' FROM pg_class WHERE oid = relation)"""
_SESSIONS: Final = """SELECT pid, usename FROM pg_stat_activity WHERE datname = current_database()
  AND usename IS NOT NULL AND application_name <> 'quorate move' AND usename <> 'quorate'
  AND coalesce(backend_type = 'client backend' AND backend_start < {}, true)
  AND pid NOT IN (SELECT pid FROM pg_stat_replication)
  AND pid NOT IN (SELECT pid FROM pg_stat_subscription WHERE pid IS NOT NULL)"""


class Relation(NamedTuple):
    """A table, sequence or view. Its text is the same on all versions, unlike that of `regclass`."""

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """Its name in a statement."""
        return f"{quoted_name(self.schema)}.{quoted_name(self.name)}"

    @property
    def oid_sql(self) -> str:
        """An expression for its OID."""
        return f"{quoted_text(self.sql)}::regclass::oid"


class Writer(NamedTuple):
    """A transaction that has written. All prepared ones count as one, with the process id 0."""

    pid: int
    transaction: str


_PREPARED: Final = Writer(0, "")


def text_array(texts: tuple[str, ...] | list[str]) -> str:
    """Return a literal of SQL."""
    return f"ARRAY[{', '.join(map(quoted_text, texts))}]::text[]"


def in_scope(scope: Scope, catalog: str = "pg_class", oid: str = "c.oid") -> str:
    """Return a condition on an object and on `nspname`, which leaves out what no dump of the move has."""
    schemas = text_array(["information_schema", "quorate_move", *scope.excluded_schemas])
    return (
        f"nspname !~ '^pg_' AND nspname <> ALL ({schemas}) AND NOT EXISTS (SELECT FROM pg_depend "
        f"WHERE classid = '{catalog}'::regclass AND objid = {oid} AND objsubid = 0 AND deptype = 'e')"
    )


def record_statements(record: Record) -> list[str]:
    """Return those that store a record, and give the fence the text for its phase."""
    match record.phase:
        case Phase.WRITES | Phase.ALONE:
            refusal = ""
        case Phase.PAUSED:
            refusal = f"writes are paused for a moment, because this database is moving to {record.peer}"
        case Phase.FOLLOWS:
            refusal = f"this database accepts no writes: a move has sent them to {record.peer}, so use that one"
        case Phase.RESTORED:
            refusal = (
                f"this database accepts no writes: it was restored from the time of a move, and {record.peer} may have "
                "later rows. `quorate postgresql move force-finish` opens it"
            )
    action = _REFUSE.format(quoted_text(refusal)) if refusal else "RETURN NULL"
    body = quoted_text(f"BEGIN {action}; END")
    return [
        f"CREATE OR REPLACE FUNCTION quorate_move.{FENCE}() RETURNS trigger LANGUAGE plpgsql AS {body}",
        f"COMMENT ON SCHEMA quorate_move IS {quoted_text(encode_record(record))}",
    ]


def read_only_statement(database: str, *, is_read_only: bool) -> str:
    """Return the one that sets the default of new sessions."""
    change = "SET default_transaction_read_only = on" if is_read_only else "RESET default_transaction_read_only"
    return f"ALTER DATABASE {quoted_name(database)} {change}"


class Side:
    """A database, whether or not it has a record.

    Args:
        link: the session that holds the lock, and changes the record.
        owner: a login without the rights of a superuser, if `link` has them. Only that login reads and writes the
            application's relations, which can run the application's own functions.
        pause_s_max: the longest wait for the lock of a table, behind which the application's sessions queue.
    """

    def __init__(self, link: Link, owner: Place | None = None, *, pause_s_max: float = PAUSE_S_MAX) -> None:
        self.link, self.title, self.pause_s_max = link, link.place.title, pause_s_max
        self._owner_place = owner
        self._owner: Link | None = None
        self._record: Record | None = None
        link.run(*comparison.SETTINGS)
        self.database: str = link.value("SELECT current_database()")
        self.read_record()

    @property
    def owner(self) -> Link:
        """The session for the application's relations."""
        if self._owner_place is None:
            return self.link
        if self._owner is None:
            self._owner = Link(self.link.clients, self._owner_place)
            self._owner.run(*comparison.SETTINGS)
        return self._owner

    def close(self) -> None:
        """Disconnect."""
        self.close_owner()
        self.link.close()

    def close_owner(self) -> None:
        """End the second session, if there is one."""
        if self._owner is not None:
            self._owner.close()
        self._owner = None

    # -- the record --------

    @property
    def has_record(self) -> bool:
        """Whether it is in a move."""
        return self._record is not None

    @property
    def record(self) -> Record:
        """The record as it was last read or written. Only the holder of the lock changes it."""
        assert self._record is not None, "it is in a move"
        return self._record

    def read_record(self) -> None:
        """Read the record again."""
        comments = self.link.column(READ_RECORD)
        self._record = decode_record(comments[0] or "") if comments else None

    def lock(self, timeout_s: float) -> None:
        """Keep all other processes from changing the move until the link ends. Raise Refused if one holds the lock."""
        try:
            self.link.run(
                f"SET LOCAL lock_timeout = {round(timeout_s * 1000)}", f"SELECT pg_advisory_lock({_LOCK_KEY})"
            )
        except SqlFailed as cause:
            if cause.state != LOCK_NOT_AVAILABLE:
                raise
            raise Refused(f"another command is working on this move in {self.title}; wait until it has ended") from None
        self.read_record()

    def install(self, record: Record) -> None:
        """Add the schema and the publication, still without tables."""
        self.link.run(
            "CREATE SCHEMA quorate_move",
            "CREATE SEQUENCE quorate_move.followed_until MINVALUE 0",
            "CREATE SEQUENCE quorate_move.marks",
            # The dumps of other roles must go on working.
            "GRANT USAGE ON SCHEMA quorate_move TO PUBLIC",
            "GRANT SELECT ON ALL SEQUENCES IN SCHEMA quorate_move TO PUBLIC",
            f"CREATE PUBLICATION {PUBLICATION}",
            *self._statements_for(record),
        )
        self._record = record

    def store(self, record: Record) -> None:
        """Replace the record by one with the same phase."""
        assert record.phase is self.record.phase, "`enter` changes the phase"
        self.link.run(record_statements(record)[-1])
        self._record = record

    def enter(self, step: Step) -> None:
        """Change the record, the fence and what is published, in one transaction."""
        record = replace(self.record, phase=step.phase, turn=step.turn)
        # A pause changes the fence alone. The commits before it must still be published.
        is_pause = Phase.PAUSED in (step.phase, self.record.phase) and step.phase is not Phase.FOLLOWS
        self.link.run(*(record_statements(record) if is_pause else self._statements_for(record)))
        self._record = record

    def _statements_for(self, record: Record) -> list[str]:
        # A follower publishes nothing, so the changes that it applies do not return to the writer.
        changes = _ALL_CHANGES if record.phase is Phase.WRITES else ""
        statements = [*record_statements(record), f"ALTER PUBLICATION {PUBLICATION} SET (publish = '{changes}')"]
        if record.redirects:
            statements.append(read_only_statement(self.database, is_read_only=not record.phase.is_open))
        return statements

    # -- tables --------

    def streamed_tables(self) -> list[Relation]:
        """Return those whose rows move. A partitioned table has none of its own."""
        scope = self.record.scope
        rows = self.link.rows(_TABLES.format(in_scope(scope)))
        tables = [Relation(schema, name) for schema, name, has_rows, _has_fence in rows if has_rows]
        return [table for table in tables if str(table) not in scope.empty_tables]

    def unfenced_tables(self) -> list[Relation]:
        """Return those without the trigger. A statement fires it only on the table that it names, so all need it."""
        rows = self.link.rows(_TABLES.format(in_scope(self.record.scope)))
        return [Relation(schema, name) for schema, name, _has_rows, has_fence in rows if not has_fence]

    def add_fences(self) -> None:
        """Give the trigger to each table that lacks it."""
        for table in self.unfenced_tables():
            self._change_table(
                table,
                f"CREATE OR REPLACE TRIGGER {FENCE} BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {table.sql} "
                f"FOR EACH STATEMENT EXECUTE FUNCTION quorate_move.{FENCE}()",
            )

    def remove_fences(self) -> None:
        """Drop the triggers one by one. A single transaction would lock all tables together."""
        for table in [Relation(*row) for row in self.link.rows(_FENCED_TABLES)]:
            self._change_table(table, f"DROP TRIGGER IF EXISTS {FENCE} ON {table.sql}", stops_readers=True)

    def uninstall(self) -> None:
        """Remove the fences, the publication and the record."""
        self.remove_fences()
        self.link.run(f"DROP PUBLICATION IF EXISTS {PUBLICATION}", "DROP SCHEMA quorate_move CASCADE")
        self._record = None

    def _change_table(self, table: Relation, statement: str, *, stops_readers: bool = False) -> None:
        """The next commit that waits for the standbys also makes this one durable."""
        lock = TableLock(self.link, [table.sql], self.pause_s_max, stops_readers=stops_readers)
        lock.run(str(table), "SET LOCAL synchronous_commit = off", statement)

    # -- other sessions --------

    def wait_for_writers(self, deadline: float) -> list[int]:
        """Wait for the transactions that have written so far. Return the process ids of those that are still open."""
        writers = self._writers()
        while writers and time.monotonic() < deadline:
            time.sleep(0.005)
            writers = (writers | {_PREPARED}) & self._writers()  # any of them may have been prepared meanwhile
        return sorted(writer.pid for writer in writers)

    def _writers(self) -> set[Writer]:
        return {Writer(*row) for row in self.link.rows(_WRITERS)}

    def end_sessions(self, *, before: str = "infinity") -> list[str]:
        """End the sessions that applications began before a time. Return the roles whose sessions remain."""
        remaining = set()
        for pid, role in self.link.rows(_SESSIONS.format(quoted_text(before))):
            try:
                self.link.run(f"SELECT pg_terminate_backend({pid})")
            except SqlFailed as cause:
                if not cause.state:
                    raise
                remaining.add(role)
        return sorted(remaining)

    @contextlib.contextmanager
    def limited(self, deadline: float) -> Iterator[None]:
        """End its links if a statement passes a deadline, or if this process freezes and so would keep the lock."""
        links = list({self.link, self.owner})
        for link in links:
            link.run(f"SET idle_session_timeout = {round((deadline - time.monotonic()) * 1000) + 5_000}")
            link.deadline = deadline
        try:
            yield
        finally:
            for link in links:
                link.deadline = float("inf")
                with contextlib.suppress(SqlFailed):
                    link.run("SET idle_session_timeout = 0")
