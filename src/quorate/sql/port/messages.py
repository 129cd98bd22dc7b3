"""Reads and writes the messages of PostgreSQL's protocol, version 3.0 (section 55.7 of its manual)."""

import errno
import logging
import socket
import sqlite3
import ssl
from contextlib import suppress
from typing import Final

import apsw

from quorate.base.system.operating_system import has_peer_left
from quorate.kernel.errors import QuorateError
from quorate.sql.databases.errors import to_sqlite
from quorate.sql.typed.wire.fields import WireReader
from quorate.sqlbase.values import sql_error

log = logging.getLogger("quorate.postgresql")

MESSAGE_BYTES_MAX: Final = 64 << 20
LOGIN_BYTES_MAX: Final = 10_000
_PIECE_BYTES: Final = 64 << 10
# For the errors to which the engine gives no code of PostgreSQL.
_STATES: Final = {
    apsw.SQLITE_ERROR: "42000",
    apsw.SQLITE_ABORT: "40000",
    apsw.SQLITE_BUSY: "55P03",
    apsw.SQLITE_CONSTRAINT: "23000",
    apsw.SQLITE_CORRUPT: "XX001",
    apsw.SQLITE_FULL: "53100",
    apsw.SQLITE_MISMATCH: "42804",
    apsw.SQLITE_MISUSE: "22023",
    apsw.SQLITE_TOOBIG: "54000",
}


class SessionEnd(BaseException):
    """Ends a session, past all handlers of the errors of statements. Without a code, the client has left."""

    def __init__(self, sqlstate: str = "", text: str = "") -> None:
        super().__init__(text)
        self.sqlstate = sqlstate


class MessageSocket:
    """The connection to one client. Only `shut` and `has_client_left` are for other threads."""

    def __init__(self, accepted: socket.socket) -> None:
        self.socket = accepted
        self._received = bytearray()
        self._unsent = bytearray()

    def _read(self, count: int) -> bytes:
        while len(self._received) < count:
            try:
                piece = self.socket.recv(_PIECE_BYTES)
            except OSError:
                raise SessionEnd from None
            if not piece:
                raise SessionEnd
            self._received += piece
        data = bytes(self._received[:count])
        del self._received[:count]
        return data

    def receive_body(self, bytes_max: int) -> WireReader:
        """Return a message that has no kind, or whose kind has been read."""
        size = int.from_bytes(self._read(4))
        if not 4 <= size <= bytes_max:
            raise SessionEnd("08P01", f"invalid message length: it must be from 4 to {bytes_max} bytes, got {size}")
        return WireReader(self._read(size - 4), "08P01")

    def receive(self, kinds: str, bytes_max: int = MESSAGE_BYTES_MAX) -> tuple[str, WireReader]:
        """Return the next message, which must be of one of some kinds."""
        kind = chr(self._read(1)[0])
        if kind == "X":
            raise SessionEnd
        if kind not in kinds:
            raise SessionEnd("08P01", f"invalid frontend message type {ord(kind)}")
        return kind, self.receive_body(bytes_max)

    def send(self, kind: bytes, body: bytes = b"") -> None:
        """Add a message. This waits for a client that does not read, so a result needs little memory."""
        self._unsent += kind + (len(body) + 4).to_bytes(4) + body
        if len(self._unsent) >= _PIECE_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write all messages."""
        try:
            self.socket.sendall(self._unsent)
        except OSError:
            raise SessionEnd from None
        self._unsent.clear()

    def start_tls(self, context: ssl.SSLContext) -> ssl.SSLSocket:
        """Accept a request for TLS."""
        if self._received:  # anyone on the way could have added them
            raise SessionEnd("08P01", "received unencrypted data after the SSL request")
        self.socket.sendall(b"S")
        secured = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.socket = secured
        secured.do_handshake()
        return secured

    def has_client_left(self) -> bool:
        """Return whether the client has closed the connection, or has vanished."""
        with suppress(ValueError):  # the session has just closed it
            return has_peer_left(self.socket)
        return False

    def shut(self, how: int) -> None:
        """Wake the session if it waits for its client."""
        with suppress(OSError):
            socket.socket.shutdown(self.socket, how)  # that of `SSLSocket` would continue in plain text

    def send_notice(self, severity: str, sqlstate: str, text: str) -> None:
        """Add a message that is not an error."""
        self.send(b"N", _report(severity, sqlstate, text, {}))

    def send_error(self, error: BaseException, severity: str = "ERROR") -> None:
        """Add the message for an exception."""
        if isinstance(error, OSError) and error.errno in (errno.EFBIG, errno.ENOSPC):
            error = sql_error("53100", "the node has too little space for temporary files; see its TMPDIR")
        if isinstance(error, QuorateError | OSError):
            error = to_sqlite(error)
        names = {"t": "table_name", "c": "column_name", "n": "constraint_name"}
        fields = {code: getattr(error, name, None) or "" for code, name in names.items()}
        if fields["t"]:
            fields["s"] = "public"
        fields["W"] = "\n".join(getattr(error, "__notes__", ()))
        fields["R"] = getattr(error, "source_function", "")
        self.send(b"E", _report(severity, *_code_and_text(error), fields))


def _code_and_text(error: BaseException) -> tuple[str, str]:
    if sqlstate := getattr(error, "sqlstate", None):
        return sqlstate, str(error)
    if isinstance(error, RecursionError):
        return "54001", "the statement is nested too deeply"
    if isinstance(error, MemoryError):
        return "53200", "out of memory; see limits.postgresql_memory_bytes_max"
    if isinstance(error, sqlite3.NotSupportedError):
        return "0A000", str(error)
    if isinstance(error, sqlite3.Error):
        code = getattr(error, "sqlite_errorcode", apsw.SQLITE_ERROR)
        if code == apsw.SQLITE_INTERRUPT:
            return "57014", "canceling statement due to user request"
        return _STATES.get(code & 0xFF, "58000"), str(error)
    log.error("a session of the PostgreSQL port has met an unexpected error", exc_info=error)
    return "XX000", f"internal error ({type(error).__name__}); the log of the node has the details"


def _report(severity: str, sqlstate: str, text: str, fields: dict[str, str]) -> bytes:
    text, _, hint = text.partition("\nHINT:  ")
    text, _, detail = text.partition("\nDETAIL:  ")
    given = {code: value for code, value in ({"D": detail, "H": hint} | fields).items() if value}
    parts = {"S": severity, "V": severity, "C": sqlstate, "M": text} | given
    return b"".join(terminated(code + value) for code, value in parts.items()) + b"\0"


def terminated(text: str) -> bytes:
    """Return a string as a message has it."""
    return text.replace("\0", "").encode(errors="replace") + b"\0"
