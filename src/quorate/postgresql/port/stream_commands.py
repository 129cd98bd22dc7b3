"""The commands of a connection for replication: which ones may pass, and what must precede them. It does no I/O.

Source: "Streaming Replication Protocol" in the manual of PostgreSQL, and its repl_scanner.l. The server takes a query
for such a command only if it begins with the keyword, in upper case and without a comment.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.messages import MESSAGE_HEADER_BYTES, Refusal
from quorate.postgresql.settings import PHYSICAL_ROLE

_REQUEST_BYTES_MAX: Final = 1 << 20
_PHYSICAL: Final = re.compile(rb"\s*(?:BASE_BACKUP|UPLOAD_MANIFEST|START_REPLICATION)")
_LOGICAL_START: Final = re.compile(rb'\s*START_REPLICATION\s+SLOT\s+("?)(\w+)\b\1\s*LOGICAL\b')
_USE_OF_SLOT: Final = re.compile(rb'\s*(?:CREATE_REPLICATION_SLOT|START_REPLICATION\s+SLOT)\b\s*"?(\w+)')
# Before version 17, there is no such column. To change a slot that is in use would wait for its consumer.
_LACKS_FAILOVER: Final = b"""SELECT FROM pg_catalog.pg_replication_slots AS slots WHERE slot_name = '%b'
AND NOT active AND NOT temporary AND pg_catalog.to_jsonb(slots) ->> 'failover' = 'false'"""
_NO_RULE: Final = b"\0Mno pg_hba.conf entry for replication connection"
_NEEDS_GRANT: Final = Refusal(
    messages.NOT_AUTHORIZED,
    f"physical replication copies all databases, so it needs a grant: CREATE ROLE {PHYSICAL_ROLE}, and GRANT it to "
    "this role",
)


class WholeMessages:
    """Joins and cuts the bytes of one direction into messages."""

    def __init__(self) -> None:
        self.rest = b""

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the messages that some bytes complete. Raise Refusal for a very long one."""
        self.rest += data
        while len(self.rest) >= MESSAGE_HEADER_BYTES:
            if (size_bytes := messages.message_size(self.rest)) > _REQUEST_BYTES_MAX:
                raise Refusal(messages.NOT_SUPPORTED, "a message of a connection for replication may have 1 MiB")
            if len(self.rest) < size_bytes:
                return
            message, self.rest = self.rest[:size_bytes], self.rest[size_bytes:]
            yield message


def check_request(message: bytes, lost_slots: Mapping[str, str], *, is_logical: bool) -> bytes:
    """Raise Refusal unless a message of the client may pass. Return the slot if it starts a logical stream.

    The server's rules for logins cover only physical connections, but it accepts their commands on logical ones too.
    """
    query = message[MESSAGE_HEADER_BYTES:] if message.startswith(b"Q") else b""
    if (use := _USE_OF_SLOT.match(query)) and (name := use[1].lower().decode()) in lost_slots:
        raise Refusal(
            messages.DATABASE_CLOSED,
            f"the replication slot {name} is lost: {lost_slots[name]}. Give its consumer a new copy of the tables, and "
            f"run `quorate postgresql slots --forget {name}`",
        )
    if start := _LOGICAL_START.match(query):
        return start[2].lower()
    if is_logical and _PHYSICAL.match(query):
        raise Refusal(messages.NOT_AUTHORIZED, "physical replication needs a connection with replication=true")
    return b""


def with_remedy(login_reply: bytes) -> bytes:
    """Replace the server's refusal of a physical connection by one that names the grant."""
    return _NEEDS_GRANT.response() if messages.is_fatal(login_reply) and _NO_RULE in login_reply else login_reply


class FailoverMarking:
    """Gives a slot the option `failover` before its stream starts, because it cannot be changed while it is in use.

    The client sees no answer to these queries. If one fails, the stream starts anyway, and the status names the risk.
    """

    def __init__(self, slot: bytes, start: bytes) -> None:
        self.first_query = _query(_LACKS_FAILOVER % slot)
        # What the client has sent meanwhile.
        self.withheld = start
        self.is_done = False
        self._change = _query(b'ALTER_REPLICATION_SLOT "%b" (FAILOVER)' % slot)
        self._has_row = False
        self._replies = WholeMessages()

    def on_reply(self, data: bytes) -> tuple[bytes, bytes]:
        """Handle bytes of the server. Return those for the client, and those for the server."""
        for_client = for_server = b""
        for message in self._replies.feed(data):
            if message.startswith(b"D"):
                self._has_row = True
            elif message.startswith(b"S") or messages.is_fatal(message):
                for_client += message
            elif message.startswith(messages.READY_FOR_QUERY):
                if not self._has_row:
                    self.is_done = True
                    return for_client + self._replies.rest, self.withheld
                self._has_row, for_server = False, self._change
        return for_client, for_server


def _query(text: bytes) -> bytes:
    return messages.message(b"Q", text + b"\0")
