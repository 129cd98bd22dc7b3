"""The few messages that the port reads and writes. Source: "Message Formats" in the manual of PostgreSQL."""

import hmac
import struct
from typing import Final, NamedTuple, TypeAlias

from quorate.kernel.errors import DefiniteError

TOO_MANY_CONNECTIONS: Final = "53300"
CANNOT_CONNECT_NOW: Final = "57P03"
ADMIN_SHUTDOWN: Final = "57P01"
PROTOCOL_VIOLATION: Final = "08P01"
NOT_AUTHORIZED: Final = "28000"
NOT_SUPPORTED: Final = "0A000"
DATABASE_CLOSED: Final = "55000"  # as for ALLOW_CONNECTIONS false

# The first packets of a connection begin with their length and a code, and have no type.
_PACKET_HEADER: Final = struct.Struct("!II")
PACKET_BYTES_MIN: Final = _PACKET_HEADER.size
_PACKET_BYTES_MAX: Final = 10_004  # MAX_STARTUP_PACKET_LENGTH, and the length itself
_CANCEL_CODE: Final = 1234 << 16 | 5678
_NAME_BYTES_MAX: Final = 63  # the server cuts off the rest
_SECRET_BYTES_MAX: Final = 256  # protocol 3.0 has 4

TLS_REQUEST: Final = _PACKET_HEADER.pack(8, 1234 << 16 | 5679)
GSS_REQUEST: Final = _PACKET_HEADER.pack(8, 1234 << 16 | 5680)
TLS_HANDSHAKE: Final = b"\x16"

ACCEPTED: Final = b"Y"
DECLINED: Final = b"N"
# A backup begins with this header and its epoch; see `cuts`.
CUT_HEADER: Final = struct.pack("!I4s", 16, b"QRTC")
NONCE_BYTES: Final = 16
PROGRESS: Final = b"."
HOLD_REQUEST: Final = struct.Struct("!I32s")

MESSAGE_HEADER_BYTES: Final = 5
AUTHENTICATION_OK: Final = b"R" + struct.pack("!II", 8, 0)
BACKEND_KEY_DATA: Final = b"K"
READY_FOR_QUERY: Final = b"Z"
TERMINATE: Final = b"X" + struct.pack("!I", 4)


class Refusal(DefiniteError):
    """The port does not serve a connection, and tells the client why."""

    def __init__(self, state: str, text: str) -> None:
        super().__init__(text)
        self.state = state

    def response(self) -> bytes:
        """Return it as an ErrorResponse."""
        fields = f"SFATAL\0VFATAL\0C{self.state}\0M{self}\0\0".encode(errors="replace")
        return message(b"E", fields)


class Startup(NamedTuple):
    """A request for a session."""

    packet: bytes
    user: bytes
    database: bytes
    # Whether it may ask for a WAL sender instead of an ordinary backend.
    is_replication: bool
    # All names with their values.
    parameters: tuple[tuple[bytes, bytes], ...] = ()


class CancelKey(NamedTuple):
    """What a cancel request must have."""

    pid: int
    secret: bytes

    def request(self) -> bytes:
        """Return the CancelRequest."""
        return _PACKET_HEADER.pack(12 + len(self.secret), _CANCEL_CODE) + self.pid.to_bytes(4) + self.secret


Request: TypeAlias = Startup | CancelKey
"""What a new connection asks for."""


def packet_of(request: Request) -> bytes:
    """Return the bytes of a request."""
    return request.packet if isinstance(request, Startup) else request.request()


def cut_preamble(epoch: int) -> bytes:
    """Return the first bytes of a backup that wants a cut."""
    return CUT_HEADER + epoch.to_bytes(8)


def hold_proof(password: str, nonce: bytes, hold_ms: int) -> bytes:
    """Return what only the cluster itself can answer to a nonce."""
    return hmac.digest(password.encode(), b"hold" + nonce + hold_ms.to_bytes(4), "sha256")


def packet_size(start: bytes) -> int:
    """Return the size of a packet, given its first bytes. Raise Refusal."""
    size_bytes = int.from_bytes(start[:4])
    if not PACKET_BYTES_MIN <= size_bytes <= _PACKET_BYTES_MAX:
        raise Refusal(PROTOCOL_VIOLATION, "invalid length of startup packet; this port is for clients of PostgreSQL")
    return size_bytes


def parse_packet(packet: bytes) -> Request:
    """Read the packet that follows the negotiation of encryption. Raise Refusal."""
    _, code = _PACKET_HEADER.unpack_from(packet)
    body = packet[_PACKET_HEADER.size :]
    if code == _CANCEL_CODE:
        if not 4 < len(body) <= 4 + _SECRET_BYTES_MAX:
            raise Refusal(PROTOCOL_VIOLATION, "invalid length of cancel request packet")
        return _key_of(body)
    major, minor = divmod(code, 1 << 16)
    if major != 3:
        raise Refusal(NOT_SUPPORTED, f"unsupported frontend protocol {major}.{minor}: the port supports version 3")
    words = body.split(b"\0")
    names, values = words[:-2:2], words[1:-2:2]
    if words[-2:] != [b"", b""] or len(names) != len(values) or not all(names):
        raise Refusal(PROTOCOL_VIOLATION, "invalid startup packet layout")
    # The port must see the session that the server sees, and there a later `replication` does not undo an earlier one.
    if repeated := [name for name in (b"user", b"database", b"replication") if names.count(name) > 1]:
        raise Refusal(PROTOCOL_VIOLATION, f"the startup packet repeats the parameter {repeated[0].decode()}")
    parameters = dict(zip(names, values, strict=True))
    is_replication = parameters.get(b"replication", b"off").lower() not in (b"off", b"false", b"no", b"0")
    user = parameters.get(b"user", b"")
    database = (parameters.get(b"database") or user)[:_NAME_BYTES_MAX]
    return Startup(packet, user, database, is_replication, tuple(parameters.items()))


def with_parameter(startup: Startup, name: bytes, value: bytes) -> Startup:
    """Return a request with one more parameter, which prevails over its others and over its `options`."""
    body = startup.packet[4:-1] + name + b"\0" + value + b"\0\0"
    return startup._replace(packet=(4 + len(body)).to_bytes(4) + body, parameters=(*startup.parameters, (name, value)))


def parameter_status(name: str, value: str) -> bytes:
    """Return a ParameterStatus, which drivers keep for the application to read."""
    return message(b"S", f"{name}\0{value}\0".encode())


def message(kind: bytes, body: bytes) -> bytes:
    """Return a message of either side, with its header."""
    return kind + (len(body) + 4).to_bytes(4) + body


def message_size(header: bytes) -> int:
    """Return the size of a message of the server, with its header."""
    return max(MESSAGE_HEADER_BYTES, 1 + int.from_bytes(header[1:MESSAGE_HEADER_BYTES]))


def is_fatal(data: bytes) -> bool:
    """Return whether a message of the server is an error that ends the session."""
    return data.startswith(b"E") and b"\0VFATAL\0" in data


def is_cancel(start: bytes) -> bool:
    """Return whether the first bytes of a packet are those of a cancel request."""
    return int.from_bytes(start[4:PACKET_BYTES_MIN]) == _CANCEL_CODE


def parse_backend_key(data: bytes) -> CancelKey:
    """Read BackendKeyData."""
    return _key_of(data[MESSAGE_HEADER_BYTES:])


def _key_of(body: bytes) -> CancelKey:
    return CancelKey(int.from_bytes(body[:4]), body[4:])
