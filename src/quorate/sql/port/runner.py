"""Runs the statements of one session, and keeps its transaction, prepared statements and cursors."""

import sys
from collections.abc import Callable, Sequence
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from quorate.sql.concurrent.driver import Driver
from quorate.sql.dbapi.rows import Spool
from quorate.sql.port.confinement import allowing_vacuum
from quorate.sql.port.databases import SessionLogin, create_database, drop_database, open_session, require_database
from quorate.sql.port.jobs import put_job
from quorate.sql.port.portals import PORTALS, STATEMENTS, CursorMove, DescribedStatement, NamedItems, Portal
from quorate.sql.port.statements import PortStatement, classified, cursor_head, rest_of
from quorate.sql.typed.prepared import parse
from quorate.sql.typed.settings import SessionSettings
from quorate.sql.typed.transaction_commands import command_of, refuse_if_aborted
from quorate.sql.typed.wire.binary_values import OBJECT_TYPES
from quorate.sql.typed.wire.statements import NO_PARAMETERS, StatementShape, describe, run_stored
from quorate.sql.typed.wire.values import WireColumn
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.plain_statements import PlainStatement
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import TEXT, sql_error


class StatementRunner:
    """Sends nothing but notices, through a function that takes their severity, code and text."""

    def __init__(self, login: SessionLogin, notify: Callable[[str, str, str], None]) -> None:
        self.statements = NamedItems[DescribedStatement](STATEMENTS)
        self.portals = NamedItems[Portal](PORTALS)
        self._login = login
        self._notify = notify
        # Whether the open transaction began without BEGIN, and so ends with its Query message or at Sync.
        self._is_implicit = False
        self._connect()

    def _connect(self) -> None:
        self.connection = open_session(self._login)
        self.driver: Driver = self.connection._typed.driver
        self.settings: SessionSettings = self.connection._typed.driver.companion.settings
        self.connection._typed.driver.companion.routines.notice_handlers.append(self._on_raise)

    def _on_raise(self, notice: SimpleNamespace) -> None:
        text = f"{notice.message_primary}\nDETAIL:  {notice.message_detail or ''}\nHINT:  {notice.message_hint or ''}"
        self._notify(notice.severity, notice.sqlstate, text)

    # -- transactions --------

    def begin_implicitly(self, statement: PortStatement) -> None:
        """Make a statement one transaction with those that follow it, if it can be in one."""
        stands_alone = (
            statement.kind in ("create database", "drop database", "discard") or statement.plain.verb == "vacuum"
        )
        if not stands_alone and not self.connection.in_transaction:
            run_stored(self.connection, "BEGIN")
            self._is_implicit = True

    def commit_implicitly(self) -> None:
        """End the transaction unless BEGIN has opened it."""
        if not self._is_in_block:
            self._end_transaction("COMMIT", commits=True)

    def fail(self) -> None:
        """Abort the transaction after an error."""
        if self._is_in_block:
            self._close_undone_portals(self._savepoints()[-1:])
            self.connection._abort()
        else:
            self._end_transaction("ROLLBACK", commits=False)

    @property
    def _is_in_block(self) -> bool:
        return self.connection.in_transaction and not self._is_implicit

    def _savepoints(self) -> list[Any]:
        return list(self.driver.tx.savepoints) if self.driver.tx else []

    def add_portal(self, name: str, portal: Portal) -> None:
        """Keep a portal until it is closed, or its transaction ends."""
        portal.savepoints = self._savepoints()
        size_bytes = sum(map(sys.getsizeof, portal.parameters.values)) + len(portal.statement.plain.text)
        self.portals.add(name, portal, size_bytes)

    def _close_undone_portals(self, savepoints: Sequence[object]) -> None:
        """Close those that the open transaction has made inside some savepoints; without any, all that it has made."""
        for name, portal in list(self.portals.items.items()):
            if portal.savepoints is not None and {*map(id, savepoints)} <= {*map(id, portal.savepoints)}:
                self.portals.discard(name)

    def _end_transaction(self, text: str, *, commits: bool) -> None:
        # Portals are closed first, because the engine would read the rest of their rows.
        self.portals.discard(*[name for name, portal in self.portals.items.items() if not portal.is_held])
        if not commits:
            self._close_undone_portals([])
        self._is_implicit = False
        if self.connection.in_transaction:
            run_stored(self.connection, text)
        for portal in self.portals.items.values():
            portal.savepoints = None

    def _control(self, statement: PortStatement) -> str:
        command = command_of(statement.plain)
        assert command is not None, "it was classified"
        if (command.savepoint or command.is_chained) and not self._is_in_block:
            raise sql_error("25P01", f"this form of {command.verb.upper()} can only be used in transaction blocks")
        if command.verb in ("commit", "rollback"):
            if not self._is_in_block:
                self._notify("WARNING", "25P01", "there is no transaction in progress")
            commits = command.verb == "commit" and not self.connection._is_aborted
            self._end_transaction(statement.plain.text, commits=commits)
            return "COMMIT" if commits else "ROLLBACK"
        if command.verb == "begin" and self._is_in_block:
            self._notify("WARNING", "25001", "there is already a transaction in progress")
        run_stored(self.connection, statement.plain.text)
        if command.verb == "begin":
            self._is_implicit = False
        elif command.verb == "rollback to":
            self._close_undone_portals(self._savepoints()[-1:])
        return statement.tag(-1)

    def _require_no_transaction(self, what: str) -> None:
        if self.connection.in_transaction:
            raise sql_error("25001", f"{what} cannot run inside a transaction block")

    # -- statements --------

    def prepare(self, name: str, statement: PortStatement, oids: tuple[int, ...]) -> None:
        """Describe a statement, and keep it."""
        refuse_if_aborted(self.connection, statement.plain)
        if statement.query is not None:
            shape = describe(self.connection, statement.query, oids)
        elif oids:
            raise sql_error("42P02", f"{statement.plain.verb.upper()} cannot have parameters; write the values into it")
        else:
            shape = StatementShape()
        if statement.kind != "compiled":
            shape = shape._replace(columns=())
        self.statements.add(name, DescribedStatement(statement, shape), len(statement.plain.text) + 4 * len(oids))

    def columns_of(self, described: DescribedStatement) -> Sequence[WireColumn]:
        """Return the columns that a prepared statement would give now."""
        statement = described.statement
        if statement.plain.verb == "show":
            return run_stored(self.connection, statement.plain.text).columns
        if statement.kind == "fetch":
            return self.portals.get(CursorMove.read(statement.reader()).cursor).columns or ()
        if statement.kind == "execute":
            return self.statements.get(statement.reader().name()).shape.columns
        return described.shape.columns

    def start(self, portal: Portal) -> None:
        """Run a portal up to its first row, unless that has happened. COPY is left to the caller."""
        refuse_if_aborted(self.connection, portal.statement.plain)
        if portal.rows is None:
            portal.rows = iter(())
            portal.has_failed = True
            portal.tag = self._run(portal)
            portal.has_failed = False

    def _run(self, portal: Portal) -> str:
        statement = portal.statement
        if statement.query is not None and len(statement.query.keys) != len(portal.parameters.values):
            raise sql_error("42P02", "the statement has a parameter, for which a simple query has no value")
        if statement.kind == "other" and statement.plain.verb not in ("set", "reset", "show"):
            require_database(self._login, self.connection)  # a client of another node may have dropped it
        match statement.kind:
            case "empty":
                return ""
            case "transaction":
                return self._control(statement)
            case "other" if statement.plain.verb == "vacuum":
                with allowing_vacuum(self.connection.engine):
                    return self._run_in_engine(portal)
            case "compiled" | "other":
                return self._run_in_engine(portal)
        return self._run_own(portal, statement.reader()) or statement.kind.upper()

    def _run_own(self, portal: Portal, reader: Reader) -> str | None:
        """Return the tag, if it is not the kind of the statement."""
        match portal.statement.kind:
            case "declare":
                self._declare(portal, reader)
                return "DECLARE CURSOR"
            case "fetch" | "move":
                return self._move(portal, CursorMove.read(reader))
            case "close":
                return "CLOSE CURSOR ALL" if self.portals.remove_named_by(reader) else "CLOSE CURSOR"
            case "prepare":
                self._prepare_by_sql(reader)
            case "execute":
                return self._execute_by_sql(portal, reader)
            case "deallocate":
                reader.take("prepare")
                return "DEALLOCATE ALL" if self.statements.remove_named_by(reader) else None
            case "discard":
                return self._discard(reader)
            case "create database" | "drop database":
                self._define_database(portal.statement.kind, reader)
            case "call quorate . put":
                put_job(self._login.client, self.connection, next(self._inner(portal).take(1)))
                return "CALL"
            case "unlisten":  # pools send it, and no session listens
                reader.next()
                reader.expect_end()
        return None

    def _run_in_engine(self, portal: Portal) -> str:
        statement = portal.statement
        result = run_stored(self.connection, statement.plain.text, portal.parameters if statement.query else ())
        _keep_promise(portal, result.columns)
        portal.rows = result.rows
        return statement.tag(result.changed_count)

    def _inner(self, outer: Portal) -> Portal:
        """Start the query that a statement contains."""
        query = outer.statement.query
        assert query is not None, "it was classified"
        portal = Portal(PortStatement(PlainStatement(query.text, "select"), "compiled", query), outer.parameters)
        self.start(portal)
        return portal

    def _declare(self, portal: Portal, reader: Reader) -> None:
        head = cursor_head(reader)
        if not head.is_held and not self.connection.in_transaction:
            raise sql_error("25P01", "DECLARE CURSOR can only be used in transaction blocks")
        cursor = self._inner(portal)
        cursor.is_held = head.is_held
        cursor.binary = [head.is_binary] * len(cursor.formats)
        self.add_portal(head.name, cursor)

    def _move(self, portal: Portal, move: CursorMove) -> str:
        cursor = self.portals.get(move.cursor)
        if cursor.statement.kind != "compiled":
            raise sql_error("55000", f'portal "{move.cursor}" cannot be run')
        self.start(cursor)
        if portal.statement.kind == "move":
            return f"MOVE {sum(1 for _ in move.rows_of(cursor, is_fetch=False))}"
        _keep_promise(portal, cursor.columns or ())
        portal.binary = portal.binary or cursor.binary
        fetched = Spool()  # the cursor moves, whether or not the client takes all rows
        fetched.fill(move.rows_of(cursor, is_fetch=True))
        portal.rows = fetched
        return "FETCH {}"

    def _prepare_by_sql(self, reader: Reader) -> None:
        name = reader.name()
        if name == "transaction" and reader.is_string:
            raise unsupported("two-phase commit")
        oids: tuple[int, ...] = ()
        if reader.word == "(":
            nulls = ", ".join(f"CAST(NULL AS {kind})" for kind in reader.enclosed(reader.item))
            oids = tuple(one.numbers.oid for one in describe(self.connection, parse(f"SELECT {nulls}")).columns)
        reader.expect("as")
        statement = classified(rest_of(reader))
        if statement.kind != "compiled":
            raise reader.error("a query or a change")
        self.prepare(name, statement, oids)

    def _execute_by_sql(self, portal: Portal, reader: Reader) -> str:
        name = reader.name()
        statement, shape = self.statements.get(name)
        arguments = reader.enclosed(reader.item) if reader.word else []
        reader.expect_end()
        if statement.kind != "compiled":
            raise unsupported("EXECUTE of a statement other than a query or a change")
        if len(arguments) != len(shape.parameters):
            raise sql_error("42601", f'wrong number of parameters for prepared statement "{name}"')
        types = [TEXT if one.type.element.name in OBJECT_TYPES else one.type for one in shape.parameters]
        casts = [f"CAST(({text}) AS {kind})" for text, kind in zip(arguments, types, strict=True)]
        values = next(run_stored(self.connection, f"SELECT {', '.join(casts)}", NO_PARAMETERS).rows) if casts else ()
        self.begin_implicitly(statement)
        _keep_promise(portal, shape.columns)
        portal.statement = statement
        portal.parameters = shape.bound(self.connection, values)
        return self._run_in_engine(portal)

    def _discard(self, reader: Reader) -> str:
        what = reader.expect("all", "plans", "sequences", "temp", "temporary").replace("temporary", "temp")
        reader.expect_end()
        if what == "all":
            self._require_no_transaction("DISCARD ALL")
            self.portals = NamedItems(PORTALS)
            self.statements.discard(*filter(None, self.statements.items))
            former = self.connection
            self._connect()
            former.close()
        elif what == "sequences":
            self.connection._typed.driver.companion.last_values.clear()
        elif what == "temp" and self.connection._has_local_tables():
            query = (
                "SELECT type, name FROM temp.sqlite_schema WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*'"
                " ORDER BY type"  # a table drops the views that define its sequences
            )
            while found := self.connection.engine.execute(query).fetchall():
                kind, name = map(str, found[0])
                run_stored(self.connection, f"DROP {kind} {quoted(name)} CASCADE")
        return f"DISCARD {what.upper()}"

    def _define_database(self, kind: str, reader: Reader) -> None:
        self._require_no_transaction(kind.upper())
        self.settings.require_writable(kind.upper())
        if kind == "create database":
            create_database(self._login, reader, self.settings.user)
        elif notice := drop_database(self._login, reader):
            self._notify("NOTICE", "00000", notice)


def _keep_promise(portal: Portal, columns: Sequence[WireColumn]) -> None:
    """Give a portal the columns of its result, unless others were announced. The error then undoes the statement."""
    promise = attrgetter("name", "type.name", "numbers")
    if not portal.is_promised:
        portal.binary = [portal.formats[0]] * len(columns)
    elif portal.columns is not None and list(map(promise, portal.columns)) != list(map(promise, columns)):
        error = sql_error("0A000", "cached plan must not change result type")
        vars(error)["source_function"] = "RevalidateCachedQuery"  # by this, asyncpg and JDBC know to prepare again
        raise error
    portal.columns = columns
