"""One real connection to PostgreSQL, and the process of the server that serves it.

Source: PostgreSQL documentation, "Frontend/Backend Protocol".
"""

import contextlib
import os
import select
import signal
import socket
from collections.abc import Mapping
from typing import Final

from quorate.sim.failures import SimulationError
from quorate.sim.running import outside

# Real time after which a server that neither answers nor waits for a lock is given up.
ANSWER_TIMEOUT_S: Final = 120.0
PROTOCOL_3: Final = (3 << 16).to_bytes(4)
# The kind of message that stands for the end of the connection.
END: Final = b""


def message(kind: bytes, body: bytes = b"") -> bytes:
    """Return a message with its length."""
    return kind + (len(body) + 4).to_bytes(4) + body


def error_message(severity: str, code: str, text: str) -> bytes:
    """Return an ErrorResponse."""
    return message(b"E", f"S{severity}\0V{severity}\0C{code}\0M{text}\0\0".encode())


def fields_of(body: bytes) -> dict[str, str]:
    """Return the fields of an error or a notice: `C` is its code, `M` its text."""
    return {field[:1]: field[1:] for field in body.decode(errors="replace").split("\0")}


def values_of(body: bytes) -> list[str]:
    """Return the values of a row in text format; empty for NULL."""
    values, offset = [], 2
    while offset < len(body):
        end = offset + 4 + max(0, int.from_bytes(body[offset : offset + 4], signed=True))
        values.append(body[offset + 4 : end].decode())
        offset = end
    return values


class Backend:
    """A connection whose calls block in real time. The constructor sends the login and does not wait."""

    def __init__(self, path: str, parameters: Mapping[bytes, bytes]) -> None:
        with outside():
            self._socket = socket.socket(socket.AF_UNIX)
            self._poll = select.poll()
        try:
            self._socket.connect(path)
        except OSError:
            self._socket.close()
            raise
        self._socket.settimeout(0)
        self._incoming = bytearray()
        pairs = b"".join(b"%b\0%b\0" % pair for pair in parameters.items())
        self._outgoing = bytearray(message(b"", PROTOCOL_3 + pairs + b"\0"))
        # 0 before the login and after the end, when the number may belong to another process.
        self.pid = 0
        self.has_ended = False

    def send(self, data: bytes) -> None:
        """Queue data. `receive` sends it, because the server may not read while it writes or waits."""
        self._outgoing += data

    def receive(self, timeout_s: float) -> tuple[bytes, bytes] | None:
        """Return the kind and body of the next message; None if nothing moves for this long."""
        incoming = self._incoming
        while len(incoming) < 5 or len(incoming) < (end := 1 + int.from_bytes(incoming[1:5])):
            if self.has_ended:
                return END, b""
            if not self._transfer(timeout_s):
                return None
        kind, body = bytes(incoming[:1]), bytes(incoming[5:end])
        del incoming[:end]
        if kind == b"K" and not self.has_ended:
            self.pid = int.from_bytes(body[:4])
        return kind, body

    def _transfer(self, timeout_s: float) -> bool:
        if self._outgoing:
            try:
                del self._outgoing[: self._socket.send(self._outgoing)]
            except BlockingIOError:
                pass
            except ConnectionError:
                self._outgoing.clear()
        self._poll.register(self._socket, select.POLLIN | (select.POLLOUT if self._outgoing else 0))
        if not self._poll.poll(timeout_s * 1_000):
            return False
        try:
            data = self._socket.recv(64 << 10)
        except BlockingIOError:
            return True
        except ConnectionError:
            data = b""
        self._incoming += data
        if not data:
            self.has_ended, self.pid = True, 0
        return True

    def until_ready(self) -> list[tuple[bytes, bytes]]:
        """Return the messages before the next ReadyForQuery, or before the end."""
        messages: list[tuple[bytes, bytes]] = []
        while (received := self.receive(ANSWER_TIMEOUT_S)) is not None:
            if received[0] in {b"Z", END}:
                return messages
            messages.append(received)
        raise SimulationError(f"the real PostgreSQL server has not answered for {ANSWER_TIMEOUT_S:.0f} s")

    def rows(self) -> list[list[str]]:
        """Return the rows of the next answer; raise SimulationError if it is an error."""
        messages = self.until_ready()
        errors = [fields_of(body)["M"] for kind, body in messages if kind == b"E"]
        if errors or self.has_ended:
            raise SimulationError(f"the real PostgreSQL server failed: {'; '.join(errors) or 'it has ended'}")
        return [values_of(body) for kind, body in messages if kind == b"D"]

    def query(self, sql: str) -> list[list[str]]:
        """Run statements and return their rows."""
        self.send(message(b"Q", sql.encode() + b"\0"))
        return self.rows()

    def signal(self, number: int) -> None:
        """Send a signal to the process of this connection."""
        if self.pid:
            with outside(), contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def close(self) -> None:
        """End the process, and wait until it has rolled back and released its locks."""
        if self._socket.fileno() < 0:
            return
        # In this order, so that a stopped process does not continue its statement.
        self.signal(signal.SIGTERM)
        self.signal(signal.SIGCONT)
        self._outgoing.clear()
        # The server leaves its side open until the process exits.
        with contextlib.closing(self._socket):
            while self.pid:
                self.until_ready()
        self.has_ended = True
