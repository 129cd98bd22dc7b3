"""Links between nodes: framed messages over one connection per pair of nodes.

The node with the smaller id connects. Both sides first send a greeting with protocol version, cluster and node id, and
refuse a peer of another cluster or version with a clear error. Delivery is best effort: a message that cannot be sent
is dropped and counted, because all protocols retry. All messages of one turn to a peer are sent in one write. A link
that receives nothing for `silence_timeout` is closed and connected again, so that nodes reconnect soon after a
partition heals, without waiting for the TCP retransmission backoff.

A long frame can delay heartbeats for more than an election timeout: they wait behind it on the link, and for the nodes
that copy, check and store it. So a node that sends or receives one tells all its peers at once that it is busy.
"""

import asyncio
import logging
import ssl
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import cast

from quorate.base.common.releases import why_too_old
from quorate.base.env import Address, Env, Listener, Timer
from quorate.kernel import Instant, Malformed, NodeId, milliseconds, seconds
from quorate.node.replication.dialing import STEP_TIMEOUT_MAX, Dialing
from quorate.node.replication.frames import (
    LONG_FRAME_BYTES,
    PROTOCOL_VERSION,
    FrameReader,
    Kind,
    compress,
    decompress,
    frame,
    header_of,
)
from quorate.node.replication.greeting import (
    HELLOS,
    NOT_YET,
    Admission,
    Condition,
    Hello,
    Origin,
    Succession,
    SuccessorHello,
    Versions,
)
from quorate.node.replication.links_config import LinksConfig
from quorate.node.replication.turn import Turn
from quorate.version import __version__

log = logging.getLogger("quorate.links")

_PING_FRAME = frame(Kind.PING, b"")
_BUSY_FRAME = frame(Kind.BUSY, b"")
# More data than this is not worth a copy to save system calls, and is not compressed anyway.
_JOINED_BYTES_MAX = 8 << 20
_BUSY_INTERVAL = milliseconds(20)
# For this time afterwards every ping repeats it, because the frame is still being stored and applied.
_BUSY_SPAN = seconds(3)
# The first ping can follow a greeting only after a round trip, which is long on a slow link.
_FIRST_SILENCE_TIMEOUT = seconds(5)
_LOG_INTERVAL = seconds(60)
_LOGGED_COUNT_MAX = 100
_BETWEEN_ESTRANGED = (Kind.HELLO, Kind.OUTLINES)


class Links:
    """All links of one node. `send` is cheap and never waits; `on_frame` callbacks run on the loop."""

    def __init__(
        self,
        env: Env,
        turn: Turn,
        *,
        cluster: str,
        config: LinksConfig | None = None,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.env = env
        self.config = config or LinksConfig()
        self.cluster = cluster
        self._turn = turn
        self._server_tls = server_tls
        self._client_tls = client_tls
        self._addresses: dict[NodeId, Address] = {}
        # A starting node listens before it sets its peers. Until then it cannot tell a member from a stranger.
        self._knows_peers = False
        self._connections: dict[NodeId, _Connection] = {}
        # Accepted connections without a greeting, oldest first.
        self._strangers: dict[_Connection, None] = {}
        # Logged reasons and the time of logging, so that a peer that keeps reconnecting does not fill the log.
        self._logged_at: dict[str, Instant] = {}
        # The peers that refused the latest connection. They greet first, so each attempt looks like a new link.
        self.refused_by: set[NodeId] = set()
        # The advice for each peer whose last greeting was that of a release that is too old.
        self._outdated: dict[NodeId, str] = {}
        # Peers with another committed history. They count as down, and only greetings and outlines pass.
        self.estranged: set[NodeId] = set()
        self._dialers: dict[NodeId, asyncio.Task[None]] = {}
        self._dialings: dict[NodeId, Dialing] = {}
        self._handlers: dict[int, Callable[[NodeId, bytes], None]] = {}
        self._on_lost: list[Callable[[NodeId], None]] = []
        self._on_found: list[Callable[[NodeId], None]] = []
        # Called repeatedly while a peer is busy with a long frame; and when this node last said that it is.
        self.on_busy: Callable[[NodeId], None] = lambda _node: None
        self._busy_at = Instant(env.clock.now() - 3 * _BUSY_SPAN)
        self._ticked_at = env.clock.now()
        self._outgoing: dict[NodeId, list[bytes]] = {}
        self._listener: Listener | None = None
        self._timer: Timer | None = None
        self._is_stopped = False
        # For drills: whether all connections are refused, and whether frames wait for a forced flush.
        self.is_isolated = self.is_held = False
        # The random number of this node's data directory; and a check of a peer's, which returns why it is refused.
        self.directory = 0
        self.check_directory: Callable[[NodeId, int], str | None] = lambda _node, _directory: None
        # The same for formats.
        self.versions: Callable[[], Versions] = Versions
        self.check_versions: Callable[[NodeId, Versions], str | None] = lambda _node, _versions: None
        # The same for settings that change what a command means.
        self.settings: Callable[[], dict[str, int]] = dict
        self.check_settings: Callable[[NodeId, dict[str, int]], str | None] = lambda _node, _settings: None
        # The same for the cluster's id, which is checked first, for strangers too; and a call when all checks passed.
        self.origin: Callable[[], Origin] = Origin
        self.check_origin: Callable[[Hello], str | None] = lambda _hello: None
        self.on_accepted: Callable[[Hello], None] = lambda _hello: None
        # The clusters that this one has succeeded; and a call with each greeting from the address of a member.
        self.successions: Callable[[], Sequence[Succession]] = tuple
        self.on_answer: Callable[[Address, bytes], None] = lambda _address, _payload: None
        # The admissions that this node has stored, and the last reported condition of each node, also of this one.
        self.admissions: dict[NodeId, Admission] = {}
        self.conditions = {env.node: Condition(release=__version__)}
        # Frames dropped because the peer was disconnected or too slow; refused greetings.
        self.dropped_count = 0
        self.refused_count = 0
        self.sent_bytes = 0
        self.received_bytes = 0

    # -- wiring --------

    def on_frame(self, kind: Kind, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for one kind of frame, called with (sender, payload)."""
        self._handlers[kind] = handler

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Add a handler that is called when the link to a peer breaks."""
        self._on_lost.append(handler)

    def on_found(self, handler: Callable[[NodeId], None]) -> None:
        """Add a handler that is called when the link to a peer is established."""
        self._on_found.append(handler)

    async def start(self, listen: Address) -> Address:
        """Listen for peers; return the address in use. Raise OSError if the address cannot be bound."""
        self._listener = await self.env.streams.listen(listen, self._accept, tls=self._server_tls)
        self._timer = self.env.background.every(self.env.clock, self.config.ping_interval, self._tick, "ping peers")
        return self._listener.address

    def _accept(self) -> "_Connection":
        connection = _Connection(self)
        self._strangers[connection] = None
        return connection

    def set_peers(self, addresses: dict[NodeId, Address]) -> None:
        """Set the peers and their addresses; close the links to all other nodes."""
        self._knows_peers = True
        wanted = {node: address for node, address in addresses.items() if node != self.env.node}
        for node in sorted(set(self._addresses) - set(wanted)):
            self._forget(node)
        for node in sorted(wanted):
            if self._addresses.get(node) != wanted[node]:
                self._forget(node)
                self._addresses[node] = wanted[node]
                self._dialings[node] = Dialing(self.env, wanted[node], self.config.dial_timeout)
                if self.env.node < node and not self._is_stopped:
                    self._dialers[node] = self.env.background.keep(partial(self._dial, node), f"dial {node}")

    def _forget(self, node: NodeId) -> None:
        self._addresses.pop(node, None)
        self._dialings.pop(node, None)
        dialer = self._dialers.pop(node, None)
        if dialer is not None:
            dialer.cancel()
        connection = self._connections.get(node)
        if connection is not None:
            connection.close()

    def hurry(self) -> None:
        """Connect to the peers without a link at once, because this node's greeting has changed."""

        def dial_again() -> None:
            addresses = dict(self._addresses)
            self.set_peers({node: address for node, address in addresses.items() if self.is_up(node)})
            self.set_peers(addresses)

        if self._dialers:
            self.env.clock.call_soon(dial_again)  # the caller may be handling a greeting

    def set_isolated(self, *, is_isolated: bool) -> None:
        """Close all connections and refuse new ones, or allow them again."""
        self.is_isolated = is_isolated
        for connection in list(self._connections.values()) if is_isolated else ():
            connection.close()

    async def stop(self) -> None:
        """Close all connections and stop listening."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        if self._listener is not None:
            self._listener.close()
        for dialer in list(self._dialers.values()):
            dialer.cancel()
        for connection in (*self._connections.values(), *self._strangers):
            connection.close()
        await asyncio.gather(*self._dialers.values(), return_exceptions=True)

    # -- sending --------

    def is_up(self, node: NodeId) -> bool:
        """Return whether the link to a peer is established."""
        return node in self._connections and node not in self.estranged

    def version_of(self, node: NodeId) -> int:
        """Return the newest format that both ends of a link support; 0 if there is no link."""
        connection = self._connections.get(node)
        return 0 if connection is None else connection.version

    def close_older_than(self, version: int) -> None:
        """Close the links to peers that do not support a format."""
        for connection in list(self._connections.values()):
            if connection.version < version:
                connection.close()

    def peer_directories(self) -> dict[NodeId, int]:
        """Return the random numbers of the data directories of all connected peers."""
        return {node: connection.directory for node, connection in self._connections.items()}

    def send(self, to: NodeId, kind: Kind, payload: bytes) -> bool:
        """Queue a frame for the end of the turn; return False if it is dropped."""
        connection = self._connections.get(to)
        if connection is None or connection.is_full or (to in self.estranged and kind not in _BETWEEN_ESTRANGED):
            self.dropped_count += 1
            return False
        frames = self._outgoing.get(to)
        if frames is None:
            frames = self._outgoing[to] = []
            self._turn.ask_for(self.flush)
        if len(payload) > LONG_FRAME_BYTES:
            self.announce_busy()
            frames += (header_of(kind, payload), payload)
        else:
            frames.append(frame(kind, payload))
        connection.queued_bytes += len(payload)
        return True

    def announce_busy(self) -> None:
        """Tell all peers that this node may be slow to answer. It does not wait for the end of the turn."""
        if (now := self.env.clock.now()) - self._busy_at >= _BUSY_INTERVAL and not self.is_held:
            self._busy_at = now
            for connection in self._connections.values():
                connection.write(_BUSY_FRAME)

    def flush(self, *, is_forced: bool = False) -> None:
        """Send the queued frames, with one write per peer. A stage of the turn."""
        if not self._outgoing or (self.is_held and not is_forced):
            return
        outgoing, self._outgoing = self._outgoing, {}
        for node, frames in outgoing.items():
            connection = self._connections.get(node)
            if connection is None:
                self.dropped_count += len(frames)
                continue
            queued_bytes, connection.queued_bytes = connection.queued_bytes, 0
            if queued_bytes > _JOINED_BYTES_MAX:
                for data in frames:
                    self.sent_bytes += len(data)
                    connection.write(data)
                continue
            data = frames[0] if len(frames) == 1 else b"".join(frames)
            if self.config.compress:
                data = compress(data)
            self.sent_bytes += len(data)
            connection.write(data)

    # -- connections --------

    def obstacle_to(self, node: NodeId) -> str:
        """Return why this node cannot connect to a peer; "" if there is a link, or the peer is the one to connect."""
        if advice := self._outdated.get(node):
            return advice
        dialing = self._dialings.get(node)
        if dialing is None or not dialing.failure or node in self._connections:
            return ""
        return f"cannot connect to node {node} at {dialing.address}: {dialing.failure}"

    async def _dial(self, node: NodeId) -> None:
        delay_ns, dialing = float(self.config.retry_delay_min), self._dialings[node]
        while not self._is_stopped:
            connection = _Connection(self, expected=node)
            try:
                async with dialing.attempt(connection, self._client_tls):
                    await connection.greeted.wait()
                    if not connection.is_greeted:
                        raise ConnectionError(connection.refusal or "the peer closed the connection; see its log")
            except OSError:
                obstacle = self.obstacle_to(node)
                if obstacle and dialing.is_worth_reporting and not connection.refusal and not self.is_isolated:
                    self.log_rarely(obstacle, level=logging.WARNING)
                connection.close()
                # After a pause, the greeting and the timeout can arrive together. uvloop then reports no loss.
                connection.connection_lost(None)
            except asyncio.CancelledError:
                connection.close()
                connection.connection_lost(None)
                raise
            if connection.is_greeted:
                begin = self.env.clock.now()
                await connection.closed.wait()
                # Keep the delay if the peer closed the connection soon after the greeting, as after a refusal.
                if self.env.clock.now() - begin > self.config.retry_delay_max:
                    delay_ns = float(self.config.retry_delay_min)
            await asyncio.sleep(delay_ns / 1e9 * (0.5 + self.env.rng.random() / 2))
            delay_ns = min(delay_ns * 2, self.config.retry_delay_max)

    def _tick(self) -> None:
        """Ping every peer, and close links that have been silent for too long."""
        now = self.env.clock.now()
        # The peers store the same long frames as this node, and may pause for that.
        silence_timeout = self.config.silence_timeout * (3 if now - self._busy_at < 3 * _BUSY_SPAN else 1)
        # After such long work in one piece, the pings of the peers are still unread.
        has_worked = self._busy_at - self._ticked_at > self.config.silence_timeout
        self._ticked_at = now
        for connection in list(self._connections.values()):
            allowed = silence_timeout if connection.has_spoken else max(silence_timeout, _FIRST_SILENCE_TIMEOUT)
            if now - connection.heard_at > allowed and not has_worked:
                log.info("node %d: closing the link to node %d, which is silent", self.env.node, connection.node)
                connection.close()
            else:
                connection.write(_PING_FRAME + _BUSY_FRAME if now - self._busy_at < _BUSY_SPAN else _PING_FRAME)
        for connection in list(self._strangers):
            # A peer may need long for its handshake and greeting, but silent clients must not keep its place.
            is_crowded = 2 * len(self._strangers) > self.config.stranger_count_max
            if now - connection.opened_at > (self.config.dial_timeout if is_crowded else STEP_TIMEOUT_MAX):
                self._strangers.pop(connection)  # a failed TLS handshake is not reported
                connection.close()

    def hello(self, *, is_reminder: bool = False) -> bytes:
        """Return the greeting of this node as a frame."""
        details = self.directory, self.versions(), self.settings(), self.origin(), self.conditions[self.env.node]
        fields = PROTOCOL_VERSION, self.cluster, self.env.node, *details, is_reminder
        hello = SuccessorHello(*fields, successions) if (successions := self.successions()) else Hello(*fields)
        return frame(Kind.HELLO, HELLOS.encode(hello))

    def greet_again(self) -> None:
        """Send a changed greeting before any other frame, and close the links to directories that were replaced."""
        hello = self.hello()
        for node, connection in list(self._connections.items()):
            if node in self.admissions and self.admissions[node].directory != connection.directory:
                connection.close()
            elif connection.sent_hello != hello:
                connection.send_hello(hello)

    def greet(self, connection: "_Connection", payload: bytes) -> str | None:
        """Check a greeting; return the reason for a refusal, or None after registering the connection."""
        hello = HELLOS.decode(payload)
        if connection.expected in self._addresses:
            self.on_answer(self._addresses[connection.expected], payload)
        if hello.version != PROTOCOL_VERSION:
            return f"protocol version {hello.version} is not {PROTOCOL_VERSION}"
        if hello.cluster != self.cluster:
            return f"cluster {hello.cluster!r} is not {self.cluster!r}"
        if hello.node == self.env.node:
            return (
                f"node {hello.node} is this node itself: two nodes have the same id, or an address is this node's own"
            )
        if connection.expected is not None and hello.node != connection.expected:
            return f"node {hello.node} answered at the address of node {connection.expected}"
        if self._server_tls is not None and connection.certified_name() != f"node-{hello.node}":
            return (
                f"the certificate of node {hello.node} has the common name {connection.certified_name()!r}; it must be "
                f"'node-{hello.node}', so that clients and other nodes cannot act as this node"
            )
        reason = self.check_origin(hello)
        if hello.node not in self._addresses and reason != NOT_YET:
            return f"node {hello.node} is not a member" if self._knows_peers else NOT_YET
        self._outdated.pop(hello.node, None)
        # A petition names no format, so the age of a peer counts only if its origin is accepted.
        if reason is None and (advice := why_too_old(hello.node, hello.condition.release, hello.versions.newest)):
            self._outdated[hello.node] = reason = advice
        reason = (
            reason
            or self.check_directory(hello.node, hello.directory)
            or self.check_settings(hello.node, hello.settings)
            or self.check_versions(hello.node, hello.versions)
        )
        if reason is not None:
            return reason
        self.on_accepted(hello)
        connection.node, connection.directory = hello.node, hello.directory
        connection.version = min(hello.versions.newest, self.versions().newest)
        old = self._connections.get(hello.node)
        self._connections[hello.node] = connection
        if old is not None:  # messages in flight on it are lost
            old.close()
            self._notify_lost(hello.node)
        self.conditions[hello.node] = hello.condition
        self.greet_again()
        for handler in self._on_found:
            handler(hello.node)
        return None

    def log_rarely(self, reason: str, where: str = "", *, level: int = logging.ERROR) -> None:
        """Log why a connection has failed, at most once a minute for each reason."""
        now = self.env.clock.now()
        if now - self._logged_at.get(reason, Instant(now - _LOG_INTERVAL)) >= _LOG_INTERVAL:
            if len(self._logged_at) >= _LOGGED_COUNT_MAX:
                self._logged_at.clear()
            self._logged_at[reason] = now
            log.log(level, "node %d: %s%s", self.env.node, reason, where)

    def has_too_many_strangers(self) -> bool:
        """Return whether too many accepted connections have sent no greeting."""
        return len(self._strangers) > self.config.stranger_count_max

    def greeting_done(self, connection: "_Connection") -> None:
        """Record that the greeting of a connection was accepted or refused."""
        self._strangers.pop(connection, None)

    def received(self, node: NodeId, frames: list[tuple[int, bytes]]) -> None:
        """Pass frames to their handlers; ignore frames without a handler."""
        for kind, payload in frames:
            handler = self._handlers.get(kind)
            if handler is not None:
                if node not in self.estranged or kind in _BETWEEN_ESTRANGED:
                    handler(node, payload)
            elif kind == Kind.COMPRESSED:
                self.received(node, decompress(payload))
            elif kind == Kind.BUSY:
                self.on_busy(node)
            elif kind == Kind.REFUSAL and node in self._connections:
                self.refused_by.add(node)
                self._connections[node].refused(payload)
            elif kind == Kind.PING and node in self.refused_by:
                self.refused_by.remove(node)
                log.info("node %d: connected to node %d", self.env.node, node)

    def lost(self, connection: "_Connection") -> None:
        """Remove a closed connection."""
        self._strangers.pop(connection, None)
        if self._connections.get(connection.node) is connection:
            del self._connections[connection.node]
            self._outgoing.pop(connection.node, None)
            self._notify_lost(connection.node)

    def _notify_lost(self, node: NodeId) -> None:
        if not self._is_stopped:
            for handler in self._on_lost:
                handler(node)


class _Connection(asyncio.Protocol):
    """One connection to a peer; the first frame is a greeting."""

    def __init__(self, links: Links, *, expected: NodeId | None = None) -> None:
        self.links = links
        self.expected = expected
        self.node = NodeId(0)
        self.directory = self.version = 0
        self.is_greeted = False
        # Why either side has refused the other's greeting; that is logged at once.
        self.refusal = ""
        # Whether anything has arrived after an accepted greeting.
        self.has_spoken = False
        self.sent_hello = b""
        self.greeted = asyncio.Event()
        self.closed = asyncio.Event()
        self._is_paused = False
        self.opened_at = self.heard_at = self._busy_at = links.env.clock.now()
        # Bytes of the frames queued in this turn.
        self.queued_bytes = 0
        self._reader = FrameReader()
        self._transport: asyncio.Transport | None = None

    @property
    def is_full(self) -> bool:
        """Whether the unsent data exceeds the limit, so that further frames are dropped."""
        unsent_bytes = self.queued_bytes
        if self._is_paused and self._transport is not None:
            unsent_bytes += self._transport.get_write_buffer_size()
        return unsent_bytes > self.links.config.buffer_bytes_max

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(
            "asyncio.Transport", transport
        )  # uvloop transports do not inherit from asyncio.Transport
        self._transport.set_write_buffer_limits(high=4 << 20)
        self.opened_at = self.links.env.clock.now()  # the greeting gets a time of its own after the handshake
        if self.links.is_isolated or self.links.has_too_many_strangers():
            self._transport.abort()
            return
        self.send_hello(self.links.hello())

    def send_hello(self, hello: bytes) -> None:
        self.sent_hello = hello
        self.write(hello)

    def data_received(self, data: bytes) -> None:
        self.links.received_bytes += len(data)
        self.heard_at, self.has_spoken = self.links.env.clock.now(), self.is_greeted
        try:
            frames = self._reader.feed(data)
            if not self.is_greeted and not self._greet(frames):
                return
            self.links.received(self.node, frames)
            if self._reader.incomplete_bytes > LONG_FRAME_BYTES and self.heard_at - self._busy_at >= _BUSY_INTERVAL:
                self._busy_at = self.heard_at
                self.links.announce_busy()
                self.links.on_busy(self.node)
        except (Malformed, struct.error) as cause:  # struct.error: truncated payload
            who = f"node {self.node}" if self.is_greeted else f"an unknown peer at {self._peer()}"
            log.warning("node %d: invalid data from %s: %s", self.links.env.node, who, cause)
            self.close()

    def certified_name(self) -> str:
        """Return the common name in the peer's verified certificate; "" if there is none."""
        certificate = self._transport.get_extra_info("peercert") if self._transport is not None else None
        subject = certificate.get("subject", ()) if certificate else ()
        return next((value for part in subject for key, value in part if key == "commonName"), "")

    def _peer(self) -> str:
        name = self._transport.get_extra_info("peername") if self._transport is not None else None
        return f"{name[0]}:{name[1]}" if name else "?"

    def _greet(self, frames: list[tuple[int, bytes]]) -> bool:
        """Handle and remove the greeting; return whether the remaining frames may be handled."""
        if self.links.is_isolated:
            self.close()
            return False
        if not frames:
            if self._reader.waiting_bytes > self.links.config.greeting_bytes_max:
                raise Malformed("greeting too long")
            return False
        kind, payload = frames.pop(0)
        if kind == Kind.REFUSAL:
            self.refused(payload)
            return False
        if kind != Kind.HELLO:
            raise Malformed("the first frame is not a greeting")
        reason = self.links.greet(self, payload)
        self.is_greeted = reason is None
        self.links.greeting_done(self)
        if reason is not None:
            self.refusal = reason
            if reason != NOT_YET:
                self.links.refused_count += 1
                self.links.log_rarely(f"refused a peer: {reason}", f" (connected from {self._peer()})")
                self.write(frame(Kind.REFUSAL, reason.encode()))
            self.close()
            return False
        self.greeted.set()
        return True

    def refused(self, payload: bytes) -> None:
        """Handle a refusal by the peer."""
        self.refusal = payload.decode(errors="replace")[:500]
        self.links.log_rarely(f"was refused: {self.refusal}", f" (by {self._peer()})")
        self.close()

    def write(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort() if self.is_greeted else self._transport.close()
        self._is_paused = False

    def eof_received(self) -> None:
        return None

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_paused = False
        self.closed.set()
        self.greeted.set()  # wakes `_dial`, which then checks is_greeted
        self.links.lost(self)
