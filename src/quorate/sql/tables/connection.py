"""Connections and cursors. SQLite never sees BEGIN, COMMIT or savepoints: they act on a transaction of the keyspace."""

import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final, Literal, Self, TypeAlias, TypeVar

import apsw

from quorate.api import SyncRangeKeyspace, SyncRangeTransaction
from quorate.base.common import sql_errors as errors
from quorate.kernel.errors import Conflict, IndefiniteError, OperationError, TooLarge
from quorate.sql.databases.keys import Step
from quorate.sql.tables import migration
from quorate.sql.tables.commits import commit_work
from quorate.sql.tables.engine import Engine, Result
from quorate.sql.tables.joined_tables import joined_tables
from quorate.sql.tables.schema import Row
from quorate.sql.tables.work import Work
from quorate.sql.text import words_of
from quorate.sqlbase.core import quoted

T = TypeVar("T")
Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]

_SCHEMA_VERBS: Final = ("CREATE", "DROP", "REINDEX")
_VERBS: Final = ("SELECT", "VALUES", "WITH", "EXPLAIN", "INSERT", "REPLACE", "UPDATE", "DELETE", *_SCHEMA_VERBS)
_CONTROL: Final = re.compile(r"(BEGIN|COMMIT|END|ROLLBACK)(?:(?<=BEGIN) DEFERRED)?(?: TRANSACTION)?")
_SAVEPOINT: Final = re.compile(r"SAVEPOINT|(RELEASE|ROLLBACK( TRANSACTION)? TO)( SAVEPOINT)?")
# The first line of a dump of SQLite. It changes nothing, because REFERENCES is refused.
_NO_FOREIGN_KEYS: Final = re.compile(r"PRAGMA FOREIGN_KEYS [=(] (OFF|0|FALSE|NO)( \))?")
_ERRORS: Final[dict[type[Exception], type[errors.Error]]] = {
    Conflict: errors.SerializationFailure,
    IndefiniteError: errors.CommitUnknown,
    TooLarge: errors.DataError,
    OverflowError: errors.DataError,
    UnicodeError: errors.DataError,
    OperationError: errors.OperationalError,
    apsw.ConstraintError: errors.IntegrityError,
    apsw.MismatchError: errors.IntegrityError,
    apsw.Error: errors.ProgrammingError,
    TypeError: errors.ProgrammingError,  # a parameter that SQLite cannot store
}


def _refused(name: str) -> property:
    """Return an attribute of `sqlite3` that cannot be set here."""

    def refuse(_self: object, _value: object) -> None:
        raise errors.unsupported(name)

    return property(fset=refuse)


class Connection:
    """A connection for one thread. `with connection:` commits, or rolls back after an exception.

    Args:
        keyspace: `db.ranges(name)` of a database from `quorate.sync`; or `job.tx_in(name)` or the like, which then
            commits all statements that were not rolled back, and has one connection.
        autocommit: Commit each statement outside of BEGIN, and repeat it after conflicts. By default, the first
            statement begins a transaction.
        isolation: Weaker levels are not offered, because they would not keep indexes correct.
    """

    row_factory = _refused("row_factory")
    text_factory = _refused("text_factory")
    isolation_level = _refused("isolation_level")

    def __new__(
        cls,
        keyspace: object = None,
        *_args: object,
        autocommit: bool = False,
        isolation: str = "serializable",
        **_options: object,
    ) -> Self:
        """Return the connection that a transaction has already, or a new one. Subclasses may have more arguments."""
        del autocommit, isolation  # named for `inspect.signature`, which prefers this method
        joined = joined_tables(keyspace)
        return joined.connection if joined is not None and joined.connection else super().__new__(cls)

    def __init__(
        self,
        keyspace: SyncRangeKeyspace | SyncRangeTransaction,
        *,
        autocommit: bool = False,
        isolation: Literal["serializable", "strict-serializable"] = "serializable",
    ) -> None:
        self._joined = joined_tables(keyspace)
        if self._joined is not None:
            if autocommit:
                raise errors.unsupported("autocommit inside the transaction of a handler")
            if self._joined.connection is self:
                self._joined.connect_mark = self._joined.work.mark()
                return
            keyspace = self._joined.blocking_keyspace
        if not isinstance(keyspace, SyncRangeKeyspace):
            raise errors.ProgrammingError(
                f"expected quorate.sync.connect(…).ranges(name) or job.tx_in(name), got {type(keyspace)}"
            )
        if isolation not in ("serializable", "strict-serializable"):
            raise errors.unsupported(f"isolation {isolation!r}")
        self.autocommit = autocommit
        self._keyspace, self._isolation = keyspace, isolation
        self._engine = Engine(None)
        self._work: Work | None = None
        # Names and marks. The first one began the transaction; it has no name unless it is a savepoint.
        self._savepoints: list[tuple[str | None, int]] = []
        self._is_closed = False
        self._thread = threading.current_thread()
        if self._joined is not None:
            self._joined.connection = self

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._work is not None

    def cursor(self) -> "Cursor":
        """Return a new cursor."""
        return Cursor(self)

    def execute(self, statement: str, parameters: Parameters = ()) -> "Cursor":
        """Run a statement on a new cursor."""
        return self.cursor().execute(statement, parameters)

    def executemany(self, statement: str, parameters: Iterable[Parameters]) -> "Cursor":
        """Run a statement on a new cursor, once for each set of parameters."""
        return self.cursor().executemany(statement, parameters)

    def commit(self) -> None:
        """Commit the open transaction, if there is one. It ends even if this raises."""
        with self._calling():
            work, self._work = self._work, None
            if work is not None and self._joined is None:
                commit_work(self._keyspace, work)

    def rollback(self) -> None:
        """Discard the open transaction, if there is one. It holds nothing on the nodes."""
        self._require_own_thread()
        if self._joined is not None and self._work is not None:
            self._joined.has_failed |= self._savepoints[0][1] < self._joined.connect_mark
            self._work.undo(self._savepoints[0][1])
        self._work = None

    def close(self) -> None:
        """Roll back and close this connection, but not the database. That of a handler ends with its transaction."""
        if self._joined is not None:
            return
        self.rollback()
        self._engine.sqlite.close()
        self._is_closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.commit() if kind is None else self.rollback()

    def _require_own_thread(self) -> None:
        # Threads would share one transaction, so the rollback of one would discard the writes of another.
        if threading.current_thread() is not self._thread:
            raise errors.ProgrammingError("the connection belongs to another thread; open one in each thread")

    @contextmanager
    def _calling(self) -> Iterator[None]:
        self._require_own_thread()
        if self._is_closed:
            raise errors.InterfaceError("the connection is closed")
        if self._joined is not None:
            self._joined._require_open()
        try:
            yield
        except KeyError as cause:
            raise errors.ProgrammingError(f"no value was given for the named parameter {cause}") from cause
        except tuple(_ERRORS) as cause:
            error = next(ours for kind, ours in _ERRORS.items() if isinstance(cause, kind))(str(cause))
            errors.add_sqlstate(cause, error)
            raise error from cause

    def _begin(self) -> Work:
        if self._joined is not None:
            self._work = self._joined.work
        else:
            self._work = Work(self._keyspace.transaction(isolation=self._isolation).__enter__())
        self._savepoints = [(None, self._work.mark())]
        return self._work

    def _join(self, step: Step) -> None:
        """Add the commands of a service to the open transaction, as an INSERT would add a row."""

        def add(work: Work) -> None:
            work.schema()
            work.join(step)

        with self._calling():
            self._alone(add) if self._work is None and self.autocommit else add(self._work or self._begin())

    def _execute(self, text: str, parameters: Parameters) -> Result:
        with self._calling():
            words = words_of(text)
            if words and words[0] in _VERBS:
                if self._work is not None or not self.autocommit:
                    return self._run(self._work or self._begin(), words[0], text, parameters)
                if words[0] not in _SCHEMA_VERBS:
                    return self._alone(lambda work: self._run(work, words[0], text, parameters))
                for name, is_built in self._alone(lambda work: migration.change_schema(work, words[0], text)):
                    self._migrate(name, is_built=is_built)
            elif _CONTROL.fullmatch(" ".join(words)):
                if (words[0] == "BEGIN") == self.in_transaction:
                    raise errors.ProgrammingError(
                        f"cannot {words[0]}: {'a' if self._work else 'no'} transaction is open"
                    )
                {"BEGIN": self._begin, "ROLLBACK": self.rollback}.get(words[0], self.commit)()
            elif _SAVEPOINT.fullmatch(" ".join(words[:-1])):
                self._savepoint(words[0], words[-1].strip("\"'`[]"))
            elif words and not _NO_FOREIGN_KEYS.fullmatch(" ".join(words)):
                raise errors.unsupported(" ".join(words[:2]))
            return Result()

    def _alone(self, body: Callable[[Work], T]) -> T:
        def attempt(tx: SyncRangeTransaction) -> T:
            result = body(work := Work(tx))
            commit_work(self._keyspace, work)
            return result

        return self._keyspace.run(attempt, isolation=self._isolation)

    def _migrate(self, name: str, *, is_built: bool) -> None:
        """Fill or empty an index with many transactions. They get smaller after each conflict."""
        row_count = migration.STEP_ROW_COUNT

        def step(work: Work) -> bool:
            nonlocal row_count
            wanted, row_count = row_count, max(1, row_count // 2)
            return migration.maybe_step(work, name, wanted, is_built=is_built)

        try:
            while self._alone(step):
                row_count = min(4 * row_count, migration.STEP_ROW_COUNT)
        except errors.IntegrityError, errors.DataError:
            self._execute(f"DROP INDEX IF EXISTS {quoted(name)}", ())
            raise
        except OperationError as cause:
            raise errors.CommitUnknown(f"the change of {name} has begun; run REINDEX to finish it ({cause})") from cause

    def _run(self, work: Work, verb: str, text: str, parameters: Parameters) -> Result:
        mark, schema = work.mark(), work.schema()
        try:
            if verb in _SCHEMA_VERBS:
                for name, is_built in migration.change_schema(work, verb, text):
                    migration.run_all_steps(work, name, is_built=is_built)
                return Result()
            if schema != self._engine.schema:
                outdated, self._engine = self._engine, Engine(schema)
                outdated.sqlite.close()
            return self._engine.run(work, text, parameters)
        except BaseException:
            work.undo(mark)
            raise

    def _savepoint(self, verb: str, name: str) -> None:
        if verb == "SAVEPOINT":
            is_outermost = self.autocommit and self._work is None
            mark = (self._work or self._begin()).mark()
            self._savepoints = [*([] if is_outermost else self._savepoints), (name, mark)]
            return
        place = {saved: at for at, (saved, _mark) in enumerate(self._savepoints)}.get(name)
        if self._work is None or place is None:
            raise errors.ProgrammingError(f"no such savepoint: {name}")
        if verb == "ROLLBACK":
            self._work.undo(self._savepoints[place][1])
            del self._savepoints[place + 1 :]
            if self._joined is not None:
                self._joined.connect_mark = min(self._joined.connect_mark, self._work.mark())
        elif place:
            del self._savepoints[place:]
        else:
            self.commit()


class Cursor:
    """Runs statements, and holds all rows of the last one."""

    lastrowid = None
    row_factory = _refused("row_factory")

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self._is_closed = False
        self._hold(Result())

    def _hold(self, result: Result) -> None:
        self.description: list[Row] | None = [(name, *[None] * 6) for name in result.names] or None
        self.rowcount = result.changed_count
        self._rows = iter(result.rows)

    def _require_open(self) -> None:
        if self._is_closed:
            raise errors.InterfaceError("the cursor is closed")

    def execute(self, statement: str, parameters: Parameters = ()) -> Self:
        """Run one statement, completely or not at all."""
        self._require_open()
        self._hold(Result())
        self._hold(self.connection._execute(statement, parameters))
        return self

    def executemany(self, statement: str, parameters: Iterable[Parameters]) -> Self:
        """Run a statement once for each set of parameters."""
        self.rowcount = max(-1, sum(self.execute(statement, one).rowcount for one in parameters))
        return self

    def __iter__(self) -> Iterator[Row]:
        self._require_open()
        return self._rows

    def fetchone(self) -> Row | None:
        """Return the next row, or None."""
        return next(iter(self), None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        """Return the next rows; by default `arraysize`."""
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        """Return the remaining rows."""
        return list(self)

    def close(self) -> None:
        """Release the rows."""
        self._hold(Result())
        self._is_closed = True

    def setinputsizes(self, *_: object) -> None:
        """Do nothing, as PEP 249 allows."""

    setoutputsize = setinputsizes
