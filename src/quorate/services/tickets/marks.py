"""What the cluster knows of a ticket: a mark beside its queue or stream, and a label on its job.

The label takes the place of the job's `traceparent`, and contains it. So the payload and the key remain the caller's,
and a worker of an earlier release runs the job as any other.
"""

import base64
from typing import Final, NamedTuple

from quorate.services.tickets.calls import ID_LENGTH

OFFERED: Final = b"offered"
"""The job was put. This mark does not expire."""
JOINED: Final = b"joined "
"""Like OFFERED, but the job whose id follows had its key. If that loses its ticket, this one is offered again."""
COMMITTED: Final = b"committed"
"""The job was acknowledged after its receipt. If the ticket has none, PostgreSQL has lost it."""
SUCCEEDED: Final = b"succeeded"
"""The job was acknowledged, but its worker could not write the receipt. A sweep does that. It does not expire."""
RELEASED: Final = b"released"
"""The cluster has done its part without a receipt. The ticket must not be offered again."""
RELEASED_KEEP_S: Final = 7 * 86_400

SOURCE_ID_LENGTH: Final = 6
# A traceparent begins with a digit. Another format of labels gets another letter.
_LABEL_FORMAT: Final = "t"


def mark_key(prefix: bytes, ticket_id: str) -> bytes:
    """Return the key of a mark. With the prefix of its queue or stream, it shares their Raft group and permissions."""
    return b"%bticket:%b" % (prefix, ticket_id.encode())


def orphan_key(prefix: bytes, job_id: int) -> bytes:
    """Return the key that says that a job was cancelled, because PostgreSQL has lost its ticket."""
    return b"%borphan:%d" % (prefix, job_id)


class TicketLabel(NamedTuple):
    """The origin of a job. The ids are empty if it has no ticket."""

    source_id: str
    ticket_id: str
    traceparent: str

    def encode(self) -> bytes:
        """Return at most 64 characters."""
        trace = bytes.fromhex("".join(self.traceparent.split("-")[1:4]))
        return f"{_LABEL_FORMAT}{self.source_id}{self.ticket_id}".encode() + base64.b85encode(trace)


def read_label(data: bytes) -> TicketLabel:
    """Return what the field `traceparent` of a job contains."""
    text = data.decode()
    if not text.startswith(_LABEL_FORMAT):
        return TicketLabel("", "", text)
    ticket_at = 1 + SOURCE_ID_LENGTH
    trace_at = ticket_at + ID_LENGTH
    traceparent = ""
    if text[trace_at:]:
        trace = base64.b85decode(text[trace_at:]).hex()
        traceparent = f"00-{trace[:32]}-{trace[32:48]}-{trace[48:]}"
    return TicketLabel(text[1:ticket_at], text[ticket_at:trace_at], traceparent)
