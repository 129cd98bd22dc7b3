"""NTP on top of `Env`: a server for a node's wall clock, and a client that combines servers into bounded time.

The protocol itself is in `quorate.clocks`; this is its network half, which runs in the simulator and on real sockets.
Both use NTP version 4 over datagrams, so each also works with other implementations. The client never sets a clock: it
maintains an `IntervalClock` over the node's monotonic time. Unexpected input is counted and ignored.

One request is in flight per server; a later one replaces it, and its response is then ignored. Servers need numeric
addresses, because responses are matched by their source address. There are no symmetric or broadcast modes, no
authentication and no kiss codes.

Source: RFC 5905, sections 7.3 (packets), 8 (on-wire protocol: origin check against bogus and repeated responses).
"""

from collections import Counter
from collections.abc import Sequence

from quorate.base.env import Address, Endpoint, Env, Timer
from quorate.clocks import (
    DRIFT_PPM,
    BadExchange,
    ClocksDisagree,
    Exchange,
    IntervalClock,
    Mode,
    NTPPacket,
    TimeEstimator,
    TimeInterval,
    from_ntp,
    to_ntp,
    to_short_format,
)
from quorate.kernel import Duration, Instant, Undecodable, errors, seconds

# Stratum 0, or 16 and more, marks an unsynchronised server.
_STRATUM_MAX = 15
_POLL_INTERVAL = seconds(16)
_EXACT = Duration(0)


class NTPServer:
    """Answers requests with this node's wall time."""

    def __init__(self, env: Env, *, error: Duration = _EXACT, stratum: int = 1) -> None:
        """Create a server.

        Args:
            env: the node's environment.
            error: maximum error of this node's wall clock; sent to every client.
            stratum: 1 with a reference clock, n if synchronised with a server of stratum n - 1.
        """
        if error < 0 or not 1 <= stratum <= _STRATUM_MAX:
            raise errors.UsageError(f"error must be 0 or more and stratum from 1 to 15, got {error} and {stratum}")
        self.error = error
        self.stratum = stratum
        # Requests answered, and datagrams ignored by reason.
        self.counts: Counter[str] = Counter()
        self._env = env
        self._endpoint: Endpoint | None = None

    @property
    def address(self) -> Address:
        """The bound address; raise `UsageError` before `start`."""
        if self._endpoint is None:
            raise errors.UsageError("this server has not been started")
        return self._endpoint.address

    async def start(self, address: Address) -> None:
        """Listen; raise OSError if the address cannot be bound."""
        self._endpoint = await self._env.network.listen(address, self._on_datagram)

    def stop(self) -> None:
        """Stop answering; may be called repeatedly."""
        if self._endpoint is not None:
            self._endpoint.close()
            self._endpoint = None

    def _on_datagram(self, sender: Address, payload: bytes) -> None:
        received = to_ntp(self._env.clock.wall_ns())
        try:
            request = NTPPacket.from_bytes(payload)
        except Undecodable:
            self.counts["malformed"] += 1
            return
        if request.mode is not Mode.CLIENT or self._endpoint is None:
            # Answering another server's packet could start an endless exchange.
            self.counts["not a request"] += 1
            return
        self.counts["answered"] += 1
        answer = NTPPacket(
            mode=Mode.SERVER,
            stratum=self.stratum,
            poll=request.poll,
            root_dispersion=to_short_format(self.error),
            reference=received,
            origin=request.transmit,
            receive=received,
            transmit=to_ntp(self._env.clock.wall_ns()),
        )
        self._endpoint.send(sender, answer.to_bytes())


class NTPClient:
    """Polls several servers and maintains bounded time."""

    def __init__(
        self,
        env: Env,
        *,
        servers: Sequence[Address],
        poll_interval: Duration = _POLL_INTERVAL,
        drift_ppm: int = DRIFT_PPM,
    ) -> None:
        """Create a client.

        Args:
            env: the node's environment.
            servers: servers to poll; a majority of them must agree.
            poll_interval: time between two requests to each server.
            drift_ppm: maximum drift of this node's monotonic clock from true time, in millionths.
        """
        if poll_interval < 1:
            raise errors.UsageError(f"poll_interval must be above 0, got {poll_interval}")
        self.clock = IntervalClock(drift_ppm=drift_ppm)
        self.estimator = TimeEstimator(servers=[str(server) for server in servers], drift_ppm=drift_ppm)
        # Requests sent, responses accepted, and datagrams ignored by reason.
        self.counts: Counter[str] = Counter()
        self._env = env
        self._servers = tuple(servers)
        self._poll_interval = poll_interval
        # Per server: transmit timestamp of the request in flight, and the local instant at which it was sent.
        self._in_flight: dict[Address, tuple[int, Instant]] = {}
        self._endpoint: Endpoint | None = None
        self._timer: Timer | None = None

    async def start(self, address: Address) -> None:
        """Bind a local address (port 0 for any port) and start polling; raise OSError if it cannot be bound."""
        self._endpoint = await self._env.network.listen(address, self._on_datagram)
        self.poll()

    def stop(self) -> None:
        """Stop polling; may be called repeatedly. The interval remains available and grows with the drift bound."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._endpoint is not None:
            self._endpoint.close()
            self._endpoint = None

    def now(self) -> TimeInterval:
        """Return the interval that contains true time; raise `NotSynchronized`."""
        return self.clock.now(at=self._env.clock.now())

    def after(self, moment_ns: int) -> bool:
        """Return whether a moment has certainly passed."""
        return self.clock.after(moment_ns, at=self._env.clock.now())

    def before(self, moment_ns: int) -> bool:
        """Return whether a moment is certainly still in the future."""
        return self.clock.before(moment_ns, at=self._env.clock.now())

    def commit_wait(self, moment_ns: int) -> Duration:
        """Return how long to wait until a moment has certainly passed."""
        return self.clock.commit_wait(moment_ns, at=self._env.clock.now())

    def poll(self) -> None:
        """Send a request to every server now, and again after the poll interval."""
        if self._endpoint is None:
            return
        for server in self._servers:
            # Random, as RFC 5905 allows: forged responses cannot guess it, and it does not reveal the local time.
            cookie = self._env.rng.getrandbits(64)
            self._in_flight[server] = (cookie, self._env.clock.now())
            self._endpoint.send(server, NTPPacket(mode=Mode.CLIENT, transmit=cookie).to_bytes())
            self.counts["sent"] += 1
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._env.clock.call_after(self._poll_interval, self.poll)

    def _on_datagram(self, sender: Address, payload: bytes) -> None:
        received = self._env.clock.now()
        try:
            answer = NTPPacket.from_bytes(payload)
        except Undecodable:
            self.counts["malformed"] += 1
            return
        cookie, sent = self._in_flight.get(sender, (None, received))
        if answer.mode is not Mode.SERVER or cookie != answer.origin:
            self.counts["unsolicited"] += 1
            return
        # Accept one response only: a repeated datagram would look like a second, slower exchange.
        del self._in_flight[sender]
        if not 1 <= answer.stratum <= _STRATUM_MAX:
            self.counts["unsynchronised server"] += 1
            return
        self._accept(sender, answer, sent=sent, received=received)

    def _accept(self, sender: Address, answer: NTPPacket, *, sent: Instant, received: Instant) -> None:
        near_ns = self._env.clock.wall_ns()
        exchange = Exchange(
            sent=sent,
            server_received_ns=from_ntp(answer.receive, near_ns=near_ns),
            server_sent_ns=from_ntp(answer.transmit, near_ns=near_ns),
            received=received,
        )
        try:
            # Two nanoseconds for the rounding of the wire format.
            self.estimator.add(str(sender), exchange, server_error_ns=answer.root_distance_ns + 2)
        except BadExchange:
            self.counts["contradictory timestamps"] += 1
            return
        self.counts["accepted"] += 1
        agreement = self.estimator.agreement(now=received)
        if agreement is None:
            return
        try:
            self.clock.synchronize(agreement.interval, at=received)
        except ClocksDisagree:
            # The current majority overrides the earlier one.
            self.counts["disagreed"] += 1
            self.clock.reset()
            self.clock.synchronize(agreement.interval, at=received)
