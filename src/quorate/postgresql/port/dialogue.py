"""What the port knows of one session from its messages. It does no I/O, and is told the time.

A session is idle if the server has answered each request with ReadyForQuery, outside a transaction. The server ignores
a Sync during COPY, and a Query after an error in a pipeline. Such a session never counts as idle again, which is safe.

Only the session itself can see whether it listens for notifications. So before a drain closes an idle session, the port
*inspects* it with a statement of its own, and keeps the answer from the client. That statement and its portal have
names, because drivers rely on the unnamed ones. Meanwhile the client's next request is withheld.

Source: "Message Flow" in the manual of PostgreSQL.
"""

import enum
import re
from collections.abc import Callable
from typing import Final

from quorate.postgresql.host_order import DECLARE_RECONNECTS
from quorate.postgresql.port import messages
from quorate.postgresql.port.frames import Frames
from quorate.postgresql.port.messages import MESSAGE_HEADER_BYTES, message

# In the form of `_text_of`. psycopg's pool sends the first, Django and SQLAlchemy the second, and pgx the third.
_HEALTH_CHECKS: Final = frozenset({b"", b"select 1", b"-- ping"})
_PREPARED_CHECK_COUNT_MAX: Final = 16
# Tools for tracing add a comment before or after each statement, also to a health check.
_COMMENT: Final = re.compile(rb"/\*(?:(?!/\*|\*/).)*\*/", re.DOTALL)
_CHECK_BYTES_MAX: Final = 2_048
_DECLARATION: Final = DECLARE_RECONNECTS.encode()

_QUERY, _CALL, _SYNC, _PARSE, _BIND = b"QFSPB"
_READY, _NOTICE, _ERROR = b"ZNE"
# The warnings of syncrep.c after a cancel and after a termination. They are not translated, as `lc_messages` is fixed.
_EXPOSURE: Final = re.compile(rb"\0Mcanceling (?:the )?wait for synchronous replication")
_CANCELLED: Final = b"\0C57014\0Mcanceling statement due to user request\0"
_OUTSIDE_TRANSACTION: Final = b"I"
_APPLICATION_NAME: Final = b"application_name\0"

_NAME: Final = b"quorate_drain\0"
_HAS_STATE: Final = b"""SELECT EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
OR EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable)
OR EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refobjid = pg_catalog.pg_my_temp_schema()
  AND refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass)
OR EXISTS (SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())\0"""
_INSPECTION: Final = b"".join(
    [
        message(b"C", b"S" + _NAME),  # an inspection that has failed may have left it
        message(b"P", _NAME + _HAS_STATE + bytes(2)),
        message(b"B", _NAME + _NAME + bytes(6)),
        message(b"E", _NAME + bytes(4)),
        message(b"C", b"P" + _NAME),
        message(b"C", b"S" + _NAME),
        message(b"S", b""),
    ]
)
_ROW_OF_FALSE: Final = message(b"D", b"\0\1\0\0\0\1f")
# Notifications, notices and parameters may come at any time.
_ASYNCHRONOUS_KINDS: Final = (b"A", b"N", b"S")


class Finding(enum.Enum):
    """Whether a session has state that a new connection would lack, as of its last request."""

    UNKNOWN = enum.auto()
    BEING_INSPECTED = enum.auto()
    STATELESS = enum.auto()
    # It has advisory locks, LISTEN, temporary tables or cursors WITH HOLD, or its inspection has failed.
    STATEFUL = enum.auto()


class Dialogue:
    """All bytes of the client after its startup packet pass `on_request`, and all of the server pass `on_reply`.

    Args:
        on_exposure: is called before `on_reply` returns the warning that a commit has not waited for the standbys.
        on_cancelled: is called for the error of a statement that a cancel has ended.
    """

    def __init__(
        self, on_exposure: Callable[[], None] | None = None, on_cancelled: Callable[[], None] | None = None
    ) -> None:
        self.application = ""
        # Whether its client has declared that it repeats a request on a new connection.
        self.reconnects = False
        self.finding = Finding.UNKNOWN
        # When the client was last given a ReadyForQuery. The port makes it infinite while it holds replies.
        self.answered_at = 0.0
        # When the client has last sent something. The port sets it.
        self.asked_at = 0.0
        # Whether a drain is in progress, so that a health check is withheld.
        self.is_draining = False
        # Whether a drain is about to close it as silent, so that every request is withheld.
        self.is_suspended = False
        self.withheld = b""
        self._requests, self._replies = Frames(b"QFSPBEDC"), Frames(b"ZSNE")
        self._on_exposure, self._on_cancelled = on_exposure, on_cancelled
        # The ReadyForQuery that are due. The login ends with one.
        self._due_count = 1
        self._lacks_sync = False
        self._status = b""
        # The head of the last Query, Sync or FunctionCall; empty before the first.
        self._last_request = b""
        self._is_last_request_from_idle = False
        # The texts of the prepared statements that are health checks, by their names.
        self._prepared_checks: dict[bytes, bytes] = {}
        self._unread_answer = b""
        self._has_answered_false = False

    @property
    def is_answered(self) -> bool:
        """Whether the server has answered all that it was sent, in whole messages."""
        if self._due_count or self._lacks_sync or self._unread_answer:
            return False
        return self._requests.is_between_messages and self._replies.is_between_messages

    @property
    def is_running_statement(self) -> bool:
        """Whether it has logged in, and waits for an answer."""
        return bool(self._status) and not self.is_answered

    @property
    def is_idle(self) -> bool:
        """Whether it is answered, and outside a transaction."""
        return self.is_answered and self._status == _OUTSIDE_TRANSACTION

    @property
    def has_withheld_check(self) -> bool:
        """Whether the client waits for a request at whose failure it will connect again."""
        return bool(self.withheld) and self._is_check(self.withheld)

    def on_request(self, data: bytes) -> bytes:
        """Handle bytes of the client. Return those that go to the server now."""
        is_check = self.is_draining and self._is_check(data)
        if is_check or self.withheld or self.is_suspended or self.finding is Finding.BEING_INSPECTED:
            self.withheld += data
            return b""
        self._follow_requests(data)
        return data

    def release(self) -> bytes:
        """Return the withheld bytes for the server, unless they must wait for an inspection or a decision."""
        if not self.withheld or self.is_suspended or self.finding is Finding.BEING_INSPECTED:
            return b""
        data, self.withheld = self.withheld, b""
        self._follow_requests(data)
        return data

    def on_reply(self, data: bytes, now: float) -> bytes:
        """Handle bytes of the server. Return those that go to the client."""
        if self.finding is Finding.BEING_INSPECTED:
            data = self._without_answer(data)
        for head in self._replies.feed(data):
            body = head[MESSAGE_HEADER_BYTES:]
            if head[0] == _READY:
                self._due_count -= 1
                self._status, self.answered_at = body, now
            elif head[0] == _NOTICE:
                if self._on_exposure is not None and _EXPOSURE.search(body):
                    self._on_exposure()
            elif head[0] == _ERROR:
                if self._on_cancelled is not None and _CANCELLED in body:
                    self._on_cancelled()
            elif body.startswith(_APPLICATION_NAME):
                self.application = body.split(b"\0")[1].decode(errors="replace")
        return data

    def inspect(self) -> bytes:
        """Return the bytes for the server that begin an inspection."""
        assert self.is_answered, "the next answer is that of the inspection"
        assert self.finding is Finding.UNKNOWN, "one inspection runs at a time"
        self.finding, self._has_answered_false = Finding.BEING_INSPECTED, False
        return _INSPECTION

    def _follow_requests(self, data: bytes) -> None:
        self.finding = Finding.UNKNOWN
        for head in self._requests.feed(data):
            if _DECLARATION in head:
                self.reconnects = _begins_with(head, _DECLARATION)
            elif self.reconnects and _text_of(head) in _HEALTH_CHECKS:
                self.reconnects = False  # a pooler is about to give the session to another client
            if (kind := head[0]) in (_QUERY, _SYNC, _CALL):
                is_from_idle = not self._due_count and self._status == _OUTSIDE_TRANSACTION
                self._last_request, self._is_last_request_from_idle = head, is_from_idle
                self._due_count += 1
                self._lacks_sync = False
            else:
                self._lacks_sync = True
                if kind == _PARSE:
                    self._note_prepared(head)

    def _note_prepared(self, head: bytes) -> None:
        """Drivers prepare a statement that they repeat, and then send only its name."""
        name, text = head[MESSAGE_HEADER_BYTES:].partition(b"\0")[0], _text_of(head)
        if text is None or text not in _HEALTH_CHECKS:
            self._prepared_checks.pop(name, None)
            return
        self._prepared_checks[name] = text
        if len(self._prepared_checks) > _PREPARED_CHECK_COUNT_MAX:
            del self._prepared_checks[next(iter(self._prepared_checks))]

    def _is_check(self, data: bytes) -> bool:
        if not self.is_answered:
            return False
        head = data[:_CHECK_BYTES_MAX]
        if head[0] == _BIND:
            names = head[MESSAGE_HEADER_BYTES:].split(b"\0", 2)
            text = self._prepared_checks.get(names[1]) if len(names) > 2 else None
        else:
            text = _without_comments(_text_of(head))
        if self._status != _OUTSIDE_TRANSACTION:
            # With asyncpg, SQLAlchemy begins a transaction for its check, which is then an empty statement.
            return text == b"" and self._is_last_request_from_idle and _text_of(self._last_request) == b"begin"
        # No driver checks a new connection, so the first request is one of the application.
        return self.reconnects or (text in _HEALTH_CHECKS and self._last_request != b"")

    def _without_answer(self, data: bytes) -> bytes:
        """Take the answer of the inspection out of some bytes."""
        rest, passed = self._unread_answer + data, b""
        while self.finding is Finding.BEING_INSPECTED:
            if len(rest) < MESSAGE_HEADER_BYTES or len(rest) < (size_bytes := messages.message_size(rest)):
                self._unread_answer = rest
                return passed
            reply, rest = rest[:size_bytes], rest[size_bytes:]
            if reply.startswith(_ASYNCHRONOUS_KINDS) or messages.is_fatal(reply):
                passed += reply
            elif reply == _ROW_OF_FALSE:
                self._has_answered_false = True
            elif reply[0] == _READY:
                self.finding = Finding.STATELESS if self._has_answered_false else Finding.STATEFUL
        self._unread_answer = b""
        return passed + rest


def _begins_with(head: bytes, text: bytes) -> bool:
    """Return whether the statement of a Query or a Parse begins with a text."""
    body = head[MESSAGE_HEADER_BYTES:]
    return (body.partition(b"\0")[2] if head[0] == _PARSE else body).startswith(text)


def _without_comments(text: bytes | None) -> bytes | None:
    return None if text is None else _COMMENT.sub(b" ", text).strip(b" \t\n;")


def _text_of(head: bytes) -> bytes | None:
    """Return the statement of a Query or a Parse in lower case, without `;`. Return None if the head lacks its end."""
    if head[0] not in (_QUERY, _PARSE):
        return None
    place = 1 if head[0] == _PARSE else 0
    parts = head[MESSAGE_HEADER_BYTES:].split(b"\0", place + 1)
    return parts[place].strip(b" \t\n;").lower() if len(parts) > place + 1 else None
