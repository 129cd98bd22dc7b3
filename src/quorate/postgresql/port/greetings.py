"""How a port begins a connection to the primary's port, and the answers. It does no I/O.

A greeting has the form of a client's first packet, with a code that no client of PostgreSQL sends. It is signed with
the password of the cluster's own role, so no client can claim the address of another.

A probe stays open until the next one is accepted. The primary's port sends its `Condition` there, at once and after
each change. So the other ports also hear of a drain when the primary's node stops, and its port no longer listens.
"""

import enum
import hmac
from typing import Final

import msgspec

from quorate.postgresql.port.server_settings import TcpSettings

CODE: Final = b"QRT2"
_HEADER_BYTES: Final = 8
_SIGNATURE_BYTES: Final = 32
LENGTH_BYTES: Final = 4
_CONDITION_BYTES_MAX: Final = 1 << 20

# The answers, besides `messages.ACCEPTED` and `messages.DECLINED`.
DRAINING: Final = b"D"


class Purpose(enum.Enum):
    """What a connection is for."""

    # Conditions follow the answer.
    PROBE = "probe"
    # The bytes of a client follow.
    CLIENT = "client"
    # The same for a client with a cancel request, which is also accepted during a drain.
    CANCEL = "cancel"
    # The node of the port stops. The connection is closed when the sessions of that port are drained.
    DRAIN = "drain"
    # A standby asks for barriers; see `reads/questions.py`.
    QUESTIONS = "questions"
    # A relay of the primary asks a standby whether it still follows the epoch; see `roll_calls.py`.
    ROLL_CALL = "roll call"


class Offer(enum.Enum):
    """What the standby of a port can do for readers; see `reads/choice.py`."""

    NONE = "none"
    USABLE = "usable"
    ONLY_OLD_READERS = "only old readers"
    # It has crashed while it had readers, and has not recovered yet.
    CRASHED = "crashed"


class Greeting(msgspec.Struct, frozen=True):
    """The first packet of a port that forwards."""

    epoch: int
    purpose: Purpose
    # The address of the port that sends it.
    port: str
    client_host: str = ""
    # The digest of that port's certificate.
    certificate: bytes = b""
    # That port's number for the connection.
    number: int = 0
    # Whether it is about readers. A standby's port accepts only those, and the primary's makes them read-only.
    is_reader: bool = False
    offer: Offer = Offer.NONE


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """What a port must know of the primary's port, or of a standby's port to which it forwards readers."""

    # Whether only cancels are served now.
    is_draining: bool = False
    # Whether a drain that covers the sessions of the port has a slow statement.
    expects_cancels: bool = False
    # Whether all ports have the same certificate, so that one can do the handshake for the next primary.
    has_one_certificate: bool = False
    # By the numbers of that port's connections. Only the primary's port can read their roles and databases.
    session_tcp: dict[int, TcpSettings] = {}
    # The ports of the standbys that serve readers.
    standby_ports: tuple[str, ...] = ()
    # Those of them that get new ones, whether no server does, and whether they must wait for that decision.
    chosen_ports: tuple[str, ...] = ()
    refuses_readers: bool = False
    holds_readers: bool = False


def encode_greeting(greeting: Greeting, password: str) -> bytes:
    """Return the packet."""
    body = msgspec.msgpack.encode(greeting)
    return (_HEADER_BYTES + _SIGNATURE_BYTES + len(body)).to_bytes(4) + CODE + _signature(body, password) + body


def decode_greeting(packet: bytes, password: str) -> Greeting | None:
    """Return None if the packet is not from a port of this cluster, or has a purpose of a later release."""
    signature, body = packet[_HEADER_BYTES:][:_SIGNATURE_BYTES], packet[_HEADER_BYTES + _SIGNATURE_BYTES :]
    if not hmac.compare_digest(signature, _signature(body, password)):
        return None
    try:
        return msgspec.msgpack.decode(body, type=Greeting)
    except msgspec.DecodeError:
        return None


def encode_condition(condition: Condition) -> bytes:
    """Return it with its length."""
    body = msgspec.msgpack.encode(condition)
    return len(body).to_bytes(LENGTH_BYTES) + body


def condition_size(length: bytes) -> int:
    """Return the size of the condition that follows a length. Raise ValueError."""
    if (size_bytes := int.from_bytes(length)) > _CONDITION_BYTES_MAX:
        raise ValueError(f"a condition cannot have {size_bytes} bytes")
    return size_bytes


def decode_condition(body: bytes) -> Condition:
    """Read what has followed a length. Raise ValueError."""
    try:
        return msgspec.msgpack.decode(body, type=Condition)
    except msgspec.DecodeError as cause:
        raise ValueError(f"a condition is malformed: {cause}") from cause


def _signature(body: bytes, password: str) -> bytes:
    return hmac.digest(password.encode(), b"greeting" + body, "sha256")
