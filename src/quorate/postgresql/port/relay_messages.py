"""The messages between the owner of a port and its relays. Each relay has one socket, so their order is kept.

Both sides are of the same release, so these messages may change freely.
"""

from typing import Final, TypeAlias

import msgspec

from quorate.postgresql.channel import KnownHosts, LogLine, PortSetup, Roll
from quorate.postgresql.port.drain import Phase, Step
from quorate.postgresql.port.greetings import Greeting
from quorate.postgresql.port.limits import Limits
from quorate.postgresql.port.server_settings import TcpSettings


class _Message(msgspec.Struct, frozen=True, tag=True):
    pass


# -- the process --------


class Start(_Message, frozen=True):
    """The first message. A relay of another release ends, as after an upgrade of the files of a running node."""

    release: str
    limits: Limits
    setup: PortSetup


class Ping(_Message, frozen=True):
    """Answer with `Pong`."""


class Pong(_Message, frozen=True):
    """The relay has handled all earlier messages."""

    processor_s: float


# -- the gate; `shared_gate` has the rules --------


class Need(_Message, frozen=True):
    """The relay has held this many replies since its start."""

    count: int
    # Those whose replies it has held since its last `Need`.
    clients: tuple[int, ...] = ()
    # Whether one of those replies says that a commit has not waited for the standbys.
    has_exposure: bool = False


class Pass(_Message, frozen=True):
    """Release the first `count` replies. Until a moment on the lease's clock, release all, and hold none."""

    count: int
    open_until: float


class Shut(_Message, frozen=True):
    """Give up the lease, and answer with `IsShut`."""


class IsShut(_Message, frozen=True):
    """From now on, the relay holds every reply."""


class Cancelled(_Message, frozen=True):
    """A backend has sent the error of a statement that a cancel has ended."""

    pid: int


class NewRoute(_Message, frozen=True):
    """End all sessions with the server of this node, and drop their held replies."""


class StreamNeed(_Message, frozen=True):
    """The relay has held this many reads from WAL senders since its start."""

    count: int
    # Whether the next barrier should begin at once.
    is_urgent: bool = False


class StreamPass(_Message, frozen=True):
    """Release the first `count` of them."""

    count: int


# -- readers on a standby; `reads/gate.py` has the rules --------


class ReadNeed(_Message, frozen=True):
    """The relay has held this many requests, or replies, of readers since its start."""

    count: int
    clients: tuple[int, ...]
    is_for_requests: bool


class ReadPass(_Message, frozen=True):
    """Release the first `count` of them."""

    count: int
    is_for_requests: bool


class EndReaders(_Message, frozen=True):
    """All readers have been ended. Drop their held bytes."""


# -- what a relay does with a client --------


class ReadRequest(_Message, frozen=True):
    """Negotiate TLS, and answer with `Requested`."""


class LogIn(_Message, frozen=True):
    """Run a session with the server of this node. The results are `LoggedIn` and `Keyed`, or `Unreachable`."""

    packet: bytes
    # What the session is told: the address of the primary's port, and the epoch.
    parameters: dict[str, str]
    # Whether the server is a standby. The session is then told the read port of this node instead.
    is_reader: bool = False
    is_replication: bool = False


class Greet(_Message, frozen=True):
    """Connect to another port, and answer with `Greeted` or `Unreachable`. Only `Forward` keeps that connection."""

    host: str
    port: int
    greeting: Greeting


class Forward(_Message, frozen=True):
    """Pass the bytes between the client and the other port, beginning with a packet that was read already."""

    packet: bytes


class Hold(_Message, frozen=True):
    """Do nothing."""


class CloseAfterGate(_Message, frozen=True):
    """Wait as long as a reply would that arrives now, but at most some time. Then close the connection."""

    timeout_s: float


class Close(_Message, frozen=True):
    """Close the connection after some last bytes, which do not pass the gate."""

    last_bytes: bytes = b""


class Abort(_Message, frozen=True):
    """Close the connection at once, so that the client gets no held reply."""


Work: TypeAlias = ReadRequest | LogIn | Greet | Forward | Hold | CloseAfterGate | Close | Abort


class Requested(_Message, frozen=True):
    """The first packet after the negotiation."""

    packet: bytes


class Refused(_Message, frozen=True):
    """The client has broken the protocol. It has not been told yet."""

    state: str
    text: str


class Unreachable(_Message, frozen=True):
    """The server or the other port cannot be reached."""

    reason: str


class LoggedIn(_Message, frozen=True):
    """The server has accepted the password."""


class Keyed(_Message, frozen=True):
    """The server has sent the key for cancels. The client gets it after `KeyKnown`."""

    pid: int
    secret: bytes
    application: str


class Greeted(_Message, frozen=True):
    """The other port has answered."""

    answer: bytes
    # Whether the connection is encrypted again, for a port whose certificate is not the one that the client has seen.
    has_other_certificate: bool


Result: TypeAlias = Requested | Refused | Unreachable | LoggedIn | Keyed | Greeted


class Adopt(_Message, frozen=True):
    """A socket comes with it. The relay does nothing with the client before its first order."""

    client: int
    # What the owner has read, and not used.
    unread: bytes
    # False for the connection of another port.
    is_direct: bool


class Order(_Message, frozen=True):
    """It replaces the client's earlier order, also if that is still in progress."""

    client: int
    number: int
    work: Work


class Answer(_Message, frozen=True):
    """A result of the order with a number."""

    client: int
    number: int
    result: Result


class KeyKnown(_Message, frozen=True):
    """The owner would now accept a cancel of this session."""

    client: int


class FollowTcp(_Message, frozen=True):
    """The settings of a session for TCP; None for those of the server."""

    client: int
    settings: TcpSettings | None


class Ended(_Message, frozen=True):
    """The last message about a client. Its backend has ended too, unless the port has ended the session."""

    client: int


# -- drains; `drain` has the rules --------


class BeginShare(_Message, frozen=True):
    """Drain some clients, and send a `ShareReport` after each change."""

    drain: int
    clients: tuple[int, ...]
    begun_at: float
    may_end_sessions: bool


class TakeStep(_Message, frozen=True):
    """A decision about a drain that may be abandoned."""

    drain: int
    step: Step


class Remaining(msgspec.Struct, frozen=True):
    """A client that was there at the deadline."""

    client: int
    application: str
    reason: str


class ShareReport(_Message, frozen=True):
    """The state of a relay's share of a drain."""

    drain: int
    step_count: int = 0
    phase: Phase = Phase.RUNNING
    expects_cancels: bool = False
    silent_count: int = 0
    remaining: tuple[Remaining, ...] = ()


ToRelay: TypeAlias = (
    Start
    | PortSetup
    | KnownHosts
    | Roll
    | Ping
    | Pass
    | Shut
    | NewRoute
    | StreamPass
    | ReadPass
    | EndReaders
    | Adopt
    | Order
    | KeyKnown
    | FollowTcp
    | BeginShare
    | TakeStep
)
ToOwner: TypeAlias = LogLine | Pong | Need | StreamNeed | ReadNeed | IsShut | Cancelled | Answer | Ended | ShareReport

TO_RELAY: Final[msgspec.msgpack.Decoder[ToRelay]] = msgspec.msgpack.Decoder(ToRelay)
TO_OWNER: Final[msgspec.msgpack.Decoder[ToOwner]] = msgspec.msgpack.Decoder(ToOwner)
