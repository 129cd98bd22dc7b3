"""Answers the messages of a session that has logged in: simple and extended queries, and COPY (section 55.2).

In PostgreSQL, Parse waits for a migration and then finds the new columns. Here only Execute waits. So if a client sends
Parse, Bind, Describe and Execute in a row, the answer to Describe is held back until the statement has started.

A query has the rows of its Bind. It still starts only at Execute, unless something else could change those rows first:
another statement of the session, or the client, once it has the answer to Bind. See `_start_bound_queries`.
"""

import struct
import traceback
from collections.abc import Sequence
from itertools import islice
from typing import Final

from quorate.base.common.sql_errors import CommitUnknown
from quorate.sql.port.databases import SessionLogin, size_of
from quorate.sql.port.messages import MessageSocket, terminated
from quorate.sql.port.portals import Portal
from quorate.sql.port.runner import StatementRunner
from quorate.sql.port.signals import SessionSignals
from quorate.sql.port.statements import EMPTY, PortStatement, classified
from quorate.sql.typed.transaction_commands import refuse_if_aborted
from quorate.sql.typed.utility_syntax import check_syntax
from quorate.sql.typed.wire.copying import CopyIn, start_copy
from quorate.sql.typed.wire.fields import WireReader, packed_row
from quorate.sql.typed.wire.values import row_reader, row_writer
from quorate.sqlbase.core import POSTGRESQL, lex
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import sql_error

_CHANGING_SETTINGS: Final = ("application_name", "client_encoding", "default_transaction_read_only", "TimeZone")
_FIXED_SETTINGS: Final = (
    *("DateStyle", "IntervalStyle", "in_hot_standby", "integer_datetimes", "is_superuser", "server_encoding"),
    *("server_version", "session_authorization", "standard_conforming_strings"),
)
_SEVERITIES: Final = ("debug", "log", "notice", "warning", "error", "info")
_TOKEN_COUNT_MAX: Final = 1_000_000
"""The compiler needs some hundred bytes of memory for each."""
_OF_COPY: Final = "dcf"
# The messages whose answer ends with ReadyForQuery.
_LAST_OF_REQUEST: Final = "QSF"


class Conversation:
    """The messages of one session."""

    def __init__(self, wire: MessageSocket, login: SessionLogin, signals: SessionSignals) -> None:
        self._wire = wire
        self._signals = signals
        self._runner = StatementRunner(login, self._notify)
        self._reported: dict[str, str] = {}
        # Whether the last message has parsed the unnamed statement, and the portal whose description is held back.
        self._has_just_parsed = False
        self._undescribed: Portal | None = None
        self._report_settings(_FIXED_SETTINGS + _CHANGING_SETTINGS)

    def close(self) -> None:
        """Roll back, and release all locks."""
        self._runner.connection.close()

    def run(self) -> None:
        """Answer messages until SessionEnd is raised."""
        self._send_ready()
        waits_for_sync = False
        while True:
            kind, body = self._wire.receive("PBDECH" + _LAST_OF_REQUEST + _OF_COPY)
            self._signals.check()
            # After an error in COPY, the rest of its data still arrives.
            if kind in _OF_COPY or (waits_for_sync and kind != "S"):
                continue
            if not self._try(kind, body):
                self._runner.fail()
                waits_for_sync = True
            if kind in _LAST_OF_REQUEST:
                waits_for_sync = False
                self._send_ready()
            elif waits_for_sync or kind == "H":
                self._wire.flush()

    def _try(self, kind: str, body: WireReader) -> bool:
        try:
            with self._signals.cancellable(self._runner.driver.clock):
                self._answer(kind, body)
        except Exception as error:  # noqa: BLE001  (the client gets it)
            if not isinstance(error, CommitUnknown):
                self._signals.check()
            self._send_held_columns()
            self._wire.send_error(error)
            traceback.clear_frames(error.__traceback__)  # they would keep the query running
            return False
        return True

    def _answer(self, kind: str, body: WireReader) -> None:
        follows_parse = self._has_just_parsed
        self._has_just_parsed = False
        if kind != "E":
            self._send_held_columns()
        match kind:
            case "Q":
                self._on_query(body)
            case "P":
                self._on_parse(body)
            case "B":
                self._on_bind(body, follows_parse=follows_parse)
            case "D":
                self._on_describe(body)
            case "E":
                self._on_execute(body)
            case "C":
                is_portal, name = _target(body)
                (self._runner.portals if is_portal else self._runner.statements).discard(name)
                self._wire.send(b"3")
            case "S":
                self._runner.commit_implicitly()
                self._start_bound_queries()
            case "H":
                self._start_bound_queries()
            case "F":
                raise unsupported("the fast-path interface", "store large objects as bytea")

    def _start_bound_queries(self, *, except_for: Portal | None = None) -> None:
        """Fix the rows of the queries that are bound, but have not run. As in PostgreSQL, a write waits for Execute."""
        runner = self._runner
        for portal in list(runner.portals.items.values()):
            is_query = portal.statement.returns_rows and portal.statement.plain.verb != "explain"
            if is_query and portal.rows is None and portal is not except_for and not runner.connection._is_aborted:
                self._check_rights()
                runner.begin_implicitly(portal.statement)
                runner.start(portal)

    def _check_rights(self) -> None:
        """Refuse a user that has lost the database. A snapshot or a cursor would need no request that could fail."""
        if self._signals.has_new_rights:
            self._signals.has_new_rights = False
            try:
                size_of(self._runner.connection)
            except Exception:
                self._signals.has_new_rights = True
                raise

    def _notify(self, severity: str, sqlstate: str, text: str) -> None:
        lowest = self._runner.settings.show("client_min_messages").rstrip("12345").replace("info", "notice")
        if _SEVERITIES.index(severity.lower()) >= _SEVERITIES.index(lowest):
            self._wire.send_notice(severity, sqlstate, text)

    def _report_settings(self, names: Sequence[str]) -> None:
        for name in names:
            if (value := self._runner.settings.show(name)) != self._reported.get(name):
                self._reported[name] = value
                self._wire.send(b"S", terminated(name) + terminated(value))

    def _send_ready(self) -> None:
        self._report_settings(_CHANGING_SETTINGS)
        connection = self._runner.connection
        if connection._is_aborted:
            self._wire.send(b"Z", b"E")
        else:
            self._wire.send(b"Z", b"T" if connection.in_transaction else b"I")
        self._wire.flush()

    # -- queries --------

    def _on_query(self, body: WireReader) -> None:
        runner = self._runner
        runner.statements.discard("")
        runner.portals.discard("")
        statements = _statements_in(body.string())
        body.expect_end()
        if len(statements) > 1:  # a syntax error must stop even what a rollback would not undo
            for statement in statements:
                check_syntax(statement.plain)
        self._start_bound_queries()
        for number, statement in enumerate(statements, 1):
            if len(statements) > 1 or statement.kind == "copy":
                runner.begin_implicitly(statement)
            tag = self._run(Portal(statement), None, describes=True)
            if number == len(statements):  # a commit that fails must not follow a report of success
                runner.commit_implicitly()
            self._send_end(tag)

    def _on_parse(self, body: WireReader) -> None:
        name = body.string()
        if not name:
            self._runner.statements.discard(name)
        statement, *others = _statements_in(body.string())
        oids = tuple(body.numbers(4))
        body.expect_end()
        if others:
            raise sql_error("42601", "cannot insert multiple commands into a prepared statement")
        self._runner.prepare(name, statement, oids)
        self._has_just_parsed = not name
        self._wire.send(b"1")

    def _on_bind(self, body: WireReader, *, follows_parse: bool) -> None:
        runner = self._runner
        name = body.string()
        source = body.string()
        described = runner.statements.get(source)
        statement, shape = described
        refuse_if_aborted(runner.connection, statement.plain)
        codes = body.numbers(2)
        fields = [body.field() for _ in range(body.unsigned(2))]
        if len(fields) != len(shape.parameters):
            counts = f"{len(fields)} parameters, but the prepared statement requires {len(shape.parameters)}"
            raise sql_error("08P01", f"bind message supplies {counts}")
        values = row_reader(shape.parameters, _formats(codes, len(fields)), runner.settings.time_zone)(fields)
        columns = runner.columns_of(described)
        codes = body.numbers(2)
        body.expect_end()
        binary = _formats(codes, len(columns)) if columns else None
        portal = Portal(statement, shape.bound(runner.connection, values), columns, binary)
        if follows_parse and not source and shape.columns and len(codes) <= 1:
            portal.is_promised = False
        runner.add_portal(name, portal)
        self._wire.send(b"2")

    def _on_describe(self, body: WireReader) -> None:
        is_portal, name = _target(body)
        if is_portal:
            portal = self._runner.portals.get(name)
        else:
            described = self._runner.statements.get(name)
            portal = Portal(described.statement, columns=self._runner.columns_of(described))
            oids = [one.numbers.oid for one in described.shape.parameters]
            self._wire.send(b"t", struct.pack(f"!H{len(oids)}I", len(oids), *oids))
        if not portal.is_promised:
            self._undescribed = portal
        elif not self._maybe_send_columns(portal):
            self._wire.send(b"n")

    def _send_held_columns(self) -> None:
        if (portal := self._undescribed) is not None:
            self._undescribed = None
            portal.is_promised = True
            self._maybe_send_columns(portal)

    def _on_execute(self, body: WireReader) -> None:
        portal = self._runner.portals.get(body.string())
        count_max = body.signed(4)
        body.expect_end()
        if portal is not self._undescribed:
            self._send_held_columns()
        has_result = portal.columns or portal.statement.returns_rows
        if portal.rows is not None and not has_result and portal.statement is not EMPTY:
            raise sql_error("55000", "the portal cannot be run again")
        self._start_bound_queries(except_for=portal)
        if portal.statement.plain.verb not in ("declare", "lock"):  # without BEGIN, they would end unnoticed at Sync
            self._runner.begin_implicitly(portal.statement)
        self._send_end(self._run(portal, count_max if count_max > 0 else None, describes=False))

    def _run(self, portal: Portal, count_max: int | None, *, describes: bool) -> str | None:
        """Send rows of a portal. Return its tag, or None if more rows may follow."""
        self._signals.check()
        if portal.statement.kind != "transaction":
            self._check_rights()
        if portal.statement.kind == "copy":
            return f"COPY {self._copy(portal.statement.plain.text)}"
        self._runner.start(portal)
        self._send_held_columns()
        if describes:
            self._maybe_send_columns(portal)
        fields_of = row_writer(portal.columns or (), portal.formats, self._runner.settings.time_zone)
        count = 0
        for row in portal.take(count_max):
            if portal.tag.endswith("{}"):  # a change may have committed, and can no longer be cancelled
                self._signals.check()
            self._wire.send(b"D", packed_row(fields_of(row)))
            count += 1
        return None if count == count_max else portal.tag.replace("{}", str(count))

    def _maybe_send_columns(self, portal: Portal) -> bool:
        if not portal.columns and not portal.statement.returns_rows:
            return False
        parts = [
            terminated(column.name) + struct.pack("!IhIhih", *column.origin, *column.numbers, is_binary)
            for column, is_binary in zip(portal.columns or (), portal.formats, strict=True)
        ]
        self._wire.send(b"T", len(parts).to_bytes(2) + b"".join(parts))
        return True

    def _send_end(self, tag: str | None) -> None:
        if tag is None:
            self._wire.send(b"s")
        elif tag:
            self._wire.send(b"C", terminated(tag))
        else:
            self._wire.send(b"I")

    # -- COPY --------

    def _copy(self, text: str) -> int:
        copy = start_copy(self._runner.connection, text)
        count = len(copy.columns)
        formats = struct.pack(f"!bH{count}H", copy.is_binary, count, *[copy.is_binary] * count)
        if isinstance(copy, CopyIn):
            try:
                self._wire.send(b"G", formats)
                self._wire.flush()
                return self._receive_rows(copy)
            finally:
                copy.abort()
        self._wire.send(b"H", formats)
        for data in copy:
            self._signals.check()
            self._wire.send(b"d", data)
        self._wire.send(b"c")
        return copy.count

    def _receive_rows(self, copy: CopyIn) -> int:
        while True:
            kind, body = self._wire.receive(_OF_COPY + "HS")  # those two were sent before the client knew of the COPY
            self._signals.check()
            if kind == "d":
                copy.write(body.data)
            elif kind == "c":
                return copy.finish()
            elif kind == "f":
                raise sql_error("57014", f"COPY from stdin failed: {body.string()}")


def _statements_in(text: str) -> list[PortStatement]:
    if len(text) > _TOKEN_COUNT_MAX and any(islice(lex(text, POSTGRESQL), _TOKEN_COUNT_MAX, None)):
        raise sql_error("54000", f"a query can have at most {_TOKEN_COUNT_MAX} tokens; use COPY, or smaller batches")
    return list(map(classified, plain_statements(text))) or [EMPTY]


def _target(body: WireReader) -> tuple[bool, str]:
    """Return whether Describe or Close means a portal, and the name."""
    kind = body.take(1)
    name = body.string()
    body.expect_end()
    if kind not in (b"P", b"S"):
        raise sql_error("08P01", f"invalid message subtype {kind[0]}")
    return kind == b"P", name


def _formats(codes: list[int], count: int) -> list[bool]:
    """Return whether each of some values is binary. A single code is for all."""
    if not set(codes) <= {0, 1}:
        raise sql_error("22023", f"unsupported format code: {max(codes)}")
    if len(codes) <= 1:
        return [codes == [1]] * count
    if len(codes) != count:
        raise sql_error("08P01", f"bind message has {len(codes)} formats for {count} values")
    return [code == 1 for code in codes]
