"""Reads WAL from a server as a standby does. Source: "Streaming Replication Protocol" in the manual of PostgreSQL.

`pg_receivewal` would need a folder that grows while the repository is down, and it begins only at whole segments.
"""

import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from quorate.postgresql.positions import lsn_text
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_name

WAL_REMOVED: Final = "58P01"
"""The SQLSTATE of a request for a segment that the server no longer has."""
_SILENCE_S: Final = 10.0
# The type, the position of the data, the end of the server's WAL, and its time.
_DATA_HEADER: Final = struct.Struct("!cQ16x")
# The type, a time, and two horizons with their epochs.
_EMPTY_FEEDBACK: Final = b"h" + bytes(24)


class WalSession(Session):
    """A replication connection. It acknowledges nothing, so no commit counts it as a standby."""

    def __init__(self, login: Login) -> None:
        super().__init__(replace(login, is_replication=True), _SILENCE_S)
        # The position of the next byte to return, and the bytes from there that have already arrived.
        self._lsn, self._ahead = 0, b""

    def read(self, system_id: int, timeline: int, start_lsn: int, end_lsn: int) -> bytes:
        """Return some bytes from the files of a timeline. Raise SqlFailed."""
        self.begin(system_id, timeline, start_lsn)
        content = self.receive(end_lsn)
        self.end()
        return content

    def begin(self, system_id: int, timeline: int, start_lsn: int) -> None:
        """Make the server send the files of a timeline from a position on. Raise SqlFailed."""
        if int(self.value("IDENTIFY_SYSTEM")) != system_id:
            raise SqlFailed(f"PostgreSQL at {self.login.address} has another system identifier")
        self._lsn, self._ahead = start_lsn, b""
        with self._as_sql_failure():
            self._send(b"Q", f"START_REPLICATION PHYSICAL {lsn_text(start_lsn)} TIMELINE {timeline}\0".encode())

    def receive(self, end_lsn: int) -> bytes:
        """Return the next bytes, up to a position. Raise SqlFailed."""
        parts, lsn, received_s = [memoryview(self._ahead)], self._lsn + len(self._ahead), time.monotonic()
        with self._as_sql_failure():
            while lsn < end_lsn:
                kind, body = self._next_message()
                if kind == b"d" and body.startswith(b"w"):
                    if _DATA_HEADER.unpack_from(body)[1] != lsn:
                        raise ValueError(f"it has not sent the WAL at {lsn_text(lsn)}")
                    parts.append(memoryview(body)[_DATA_HEADER.size :])
                    lsn, received_s = lsn + len(parts[-1]), time.monotonic()
                elif kind in (b"c", b"Z") or time.monotonic() - received_s > _SILENCE_S:
                    raise ValueError(f"its WAL ends at {lsn_text(lsn)}")
        used_bytes = len(parts[-1]) - (lsn - end_lsn)
        self._lsn, self._ahead = end_lsn, bytes(parts[-1][used_bytes:])
        return b"".join([*parts[:-1], parts[-1][:used_bytes]])

    def clear_horizon(self, slot: str) -> None:
        """Report through a physical slot that its standby has no snapshot. Raise SqlFailed."""
        [[_system_id, _timeline, end, _database]] = self.rows("IDENTIFY_SYSTEM")
        with self._as_sql_failure():
            self._send(b"Q", f"START_REPLICATION SLOT {quoted_name(slot)} PHYSICAL {end}\0".encode())
            while self._next_message()[0] != b"W":
                pass
            self._send(b"d", _EMPTY_FEEDBACK)
        self.end()

    def end(self) -> None:
        """Make the server stop sending. Raise SqlFailed."""
        with self._as_sql_failure():
            self._send(b"c", b"")
            self._read_rows()

    @contextmanager
    def _as_sql_failure(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, struct.error) as cause:
            raise SqlFailed(f"PostgreSQL at {self.login.address}: {cause}") from cause
