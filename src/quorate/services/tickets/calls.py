"""The stored form of `put_in` and its relatives: one byte with the format, and MessagePack.

The payload has a column of its own, so that a sweep need not read it.
"""

import hashlib
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.kernel.errors import BadPayload

FORMAT: Final = 1
ID_LENGTH: Final = 22
QUEUE_LINE_MARK: Final = "~"
"""Begins the line of a queue; see `queue_lines.py`."""
UNROUTED: Final = "(a call of Celery)"
"""The `backend` of a held ticket that has no message yet; see `holds.py`. Release 0.6.0 leaves it to others."""


class Destination(msgspec.Struct, array_like=True, frozen=True):
    """The deployment for which a ticket was written; see `destinations.py`."""

    name: str
    # The id of the cluster. Empty if the producer had not reached it yet.
    cluster: str
    # A digest of the addresses in the producer's settings. Empty if it has only a client.
    addresses: str


class PutCall(msgspec.Struct, tag="put", omit_defaults=True):
    """Put a job. The key and the turn are digests."""

    queue: str
    capacity: int
    delay_ms: int = 0
    key: bytes = b""
    turn: bytes = b""
    priority: int = 0
    traceparent: bytes = b""
    group: bytes = b""
    is_again: bool = False
    # Of a Django task: its backend in TASKS, which gives the queue its full name. That needs the cluster.
    backend: str = ""
    # The part of the queue that says that the job has finished. It is removed if PostgreSQL loses that commit.
    outcome_part: bytes = b""
    # None in the tickets of release 0.4.0, which also ignores it. They belong to the deployment of their database.
    destination: Destination | None = None
    # See `names.py`. Release 0.6.0 neither writes nor reads it.
    project: str = ""


class CommandCall(msgspec.Struct, tag="command", omit_defaults=True):
    """Append an event or cancel a job. The payload is the last argument."""

    # Of the keys of the stream or the queue.
    prefix: bytes
    args: list[bytes]
    destination: Destination | None = None
    # See `names.py`. Release 0.6.0 neither writes nor reads it.
    project: str = ""

    @property
    def is_event(self) -> bool:
        """Whether it appends to a stream."""
        return self.prefix.startswith(b"quorate:stream:")


class RunCall(msgspec.Struct, tag="run", omit_defaults=True):
    """Start, signal or cancel a run. The payload is the JSON of its `Start`, or of the `Event`."""

    workflow: str
    run_id: str
    is_start: bool
    # Release 0.6.0 ignores it, and passes the event on like a signal.
    is_cancel: bool = False
    destination: Destination | None = None
    # See `names.py`. Release 0.6.0 neither writes nor reads it.
    project: str = ""


StoredCall: TypeAlias = PutCall | CommandCall | RunCall
_DECODER: Final[msgspec.msgpack.Decoder[StoredCall]] = msgspec.msgpack.Decoder(StoredCall)


class NewTicket(NamedTuple):
    """A ticket to insert."""

    call: StoredCall
    payload: bytes
    # Tickets with the same line reach the cluster in their order. Empty if the order does not matter.
    line: str = ""
    # Empty for a random one.
    id: str = ""
    # In seconds since 1970. If it is set, it replaces the delay of a put, which counts from the insert.
    due_at: float = 0
    # See `holds.py`.
    is_held: bool = False

    @property
    def lane(self) -> str:
        """See `lanes.py`."""
        return self.line if self.line.startswith(QUEUE_LINE_MARK) else lane_of(self.call)

    def call_at(self, now: float) -> StoredCall:
        """Return the call for an insert or an offer at a time."""
        if not (self.due_at and isinstance(self.call, PutCall)):
            return self.call
        return msgspec.structs.replace(self.call, delay_ms=max(0, round((self.due_at - now) * 1000)))


def lane_of(call: StoredCall) -> str:
    """Return a name for the calls that have to wait for each other in their queue anyway."""
    return f"{call.priority} {call.queue}" if isinstance(call, PutCall) else ""


def line_of(*names: str | bytes) -> str:
    """Return the line for a turn, a key or a run."""
    return hashlib.blake2b(msgspec.msgpack.encode(names), digest_size=16).hexdigest()


def line_of_queue(call: PutCall) -> str:
    """Return the line that keeps the order of a queue and a priority; empty for a job with a delay."""
    return "" if call.delay_ms else QUEUE_LINE_MARK + line_of(call.backend, lane_of(call))[1:]


def encode_call(call: StoredCall) -> bytes:
    """Return the stored form of a call."""
    return bytes([FORMAT]) + msgspec.msgpack.encode(call)


def decode_call(data: bytes) -> StoredCall:
    """Return a stored call. Raise BadPayload if this release cannot read it."""
    if data[:1] != bytes([FORMAT]):
        raise BadPayload(f"this release reads tickets of format {FORMAT}, got {int.from_bytes(data[:1])}; upgrade it")
    try:
        return _DECODER.decode(data[1:])
    except msgspec.DecodeError as cause:
        raise BadPayload(f"the call of the ticket is damaged: {cause}") from cause


class JobOwner(msgspec.Struct, tag="job 1", array_like=True):
    """A job or tick without a ticket."""

    queue: str
    id: int


class EventOwner(msgspec.Struct, tag="event 1", array_like=True):
    """An event, for one group of consumers."""

    group_key: str
    partition: int
    position: int


class RunOwner(msgspec.Struct, tag="run 1", array_like=True):
    """A run, until it ends or continues as new."""

    workflow: str
    id: str
    token: str
    # The attempt in the first event of its history; 0 if the worker of the step does not know it.
    generation: int
    # A digest of the step and its inputs. Release 0.4.0 neither writes nor reads it.
    call: str = ""


ReceiptOwner: TypeAlias = JobOwner | EventOwner | RunOwner
"""The work that could still need a receipt. It is stored as JSON, with its format in the tag."""
