"""The order in which an application tries the ports of a cluster, so that it does not wait for a lost machine.

Each port tells a new session where the primary is. That host comes first from then on, which also saves the hop
through another port. The hosts that the driver has passed come last. Other servers say nothing, and keep their order.

The order is only a hint: it never adds a host, and every port leads to the primary. So threads and processes change it
without a lock.
"""

import math
import mmap
import socket
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

PRIMARY_PARAMETER: Final = "quorate.primary"
"""The name of the ParameterStatus whose value is the primary's port, as HOST:PORT."""
EPOCH_PARAMETER: Final = "quorate.epoch"
"""Its value has a name for the cluster, and the epoch of the session; see `lost_primaries.py`."""
EPOCH_QUESTION: Final = b"\0\0\0\x08QRTE"
"""A port answers this packet with such a value for its route, and the primary's port. The epoch is 0 without one."""
DECLARE_RECONNECTS: Final = "SET quorate.reconnects = on"
"""A port that drains closes a session that has sent this statement as soon as it is outside a transaction."""
CONNECT_TIMEOUT_S: Final = 5
"""A port holds a new connection during a failover, and the next host is tried after this time."""
SILENCE_OPTIONS: Final = {
    "connect_timeout": CONNECT_TIMEOUT_S,
    "tcp_user_timeout": 10_000,
    "keepalives_idle": 2,
    "keepalives_interval": 2,
}
"""With these options of libpq, a connection to a machine that is switched off ends in 10 s.

Such a machine closes no session. A request that was using it would otherwise wait for 15 minutes or, if the machine had
acknowledged the request, for two hours.
"""

_DEFAULT_PORT: Final = "5432"
_HOST_COUNT_MAX: Final = 256
_PROBE_TIMEOUT_S: Final = 0.25
_PROBE_INTERVAL_S: Final = 60.0
# With `CONNECT_TIMEOUT_S`, the longest wait of a request for a lost machine.
_ANSWER_VALID_S: Final = 1.0


class Endpoint(NamedTuple):
    """One place in libpq's lists of the same names. The last two may be empty."""

    host: str
    port: str
    hostaddr: str

    @property
    def address(self) -> tuple[str, int]:
        """Where a socket connects to."""
        return self.hostaddr or self.host, int(self.port or _DEFAULT_PORT)

    def is_at(self, host: str, port: object) -> bool:
        """Return whether it has this name or address, and this port."""
        return host.lower() in (self.host.lower(), self.hostaddr) and str(port) == (self.port or _DEFAULT_PORT)


def _items(value: object) -> list[str]:
    items = value if isinstance(value, list | tuple) else str(value or "").split(",")
    return [str(item).strip() for item in items]


def endpoints_of(parameters: Mapping[str, Any]) -> list[Endpoint]:
    """Return the hosts in a driver's parameters; none if the lists do not fit, which the driver then reports."""
    hosts, ports, addresses = (_items(parameters.get(name)) for name in Endpoint._fields)
    if len(ports) == 1:
        ports *= len(hosts)
    if addresses == [""]:
        addresses *= len(hosts)
    if not all(hosts) or not len(hosts) == len(ports) == len(addresses):
        return []
    return [Endpoint(*fields) for fields in zip(hosts, ports, addresses, strict=True)]


def detour_s(parameters: Mapping[str, Any]) -> float:
    """Return how long a new connection may wait for a lost machine before it tries another one."""
    if len(endpoints_of(parameters)) < 2:
        return 0.0
    timeout = str(parameters.get("connect_timeout", ""))
    return float(timeout if timeout.isdecimal() else CONNECT_TIMEOUT_S)


class HostOrder:
    """The order of one set of hosts. It is in shared memory, because a forked worker may live for a single task."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self._endpoints = endpoints
        # A permutation of the indexes once a port has answered. Anything else, such as a torn write, means no order.
        self._shared = mmap.mmap(-1, len(endpoints))
        self._failed_probes_at: dict[Endpoint, float] = {}
        self._checked_at = -math.inf

    def known(self) -> list[Endpoint]:
        """Return the hosts in their order; none until a port has answered."""
        indexes = self._shared[:]
        if sorted(indexes) != list(range(len(self._endpoints))):
            return []
        return [self._endpoints[index] for index in indexes]

    def changes_to(self, parameters: Mapping[str, Any]) -> dict[str, str]:
        """Return those lists of libpq that have another order in some parameters with these hosts."""
        known, given = self.known(), endpoints_of(parameters)
        if not known:
            return {}
        columns = zip(Endpoint._fields, zip(*known, strict=True), zip(*given, strict=True), strict=True)
        return {name: ",".join(wanted) for name, wanted, present in columns if wanted != present}

    def learn(self, host: str, port: object, primary: str | None) -> None:
        """Note that a new session has reached a host, and what it was told. This may block for a probe."""
        order = self.known() or self._endpoints
        reached = next((endpoint for endpoint in order if endpoint.is_at(host, port)), None)
        if not primary or reached is None:
            return
        place = order.index(reached)
        order = order[place:] + order[:place]
        primary_host, _, primary_port = primary.rpartition(":")
        best = next((endpoint for endpoint in order if endpoint.is_at(primary_host.strip("[]"), primary_port)), None)
        if best is not None and best != reached and self._can_reach(best):
            order.remove(best)
            order.insert(0, best)
        self._set(order)

    def check(self) -> None:
        """Put a host first whose machine answers. Call it before a new connection; it may block for probes."""
        if time.monotonic() < self._checked_at + _ANSWER_VALID_S:
            return
        began, order = time.monotonic(), self.known()
        if place := next((place for place, endpoint in enumerate(order) if _answers(endpoint)), 0):
            self._set(order[place:] + order[:place])
        self._checked_at = began

    def _set(self, order: list[Endpoint]) -> None:
        self._shared[:] = bytes(map(self._endpoints.index, order))

    def _can_reach(self, endpoint: Endpoint) -> bool:
        """The other ports may reach a primary that this machine cannot. Each connection would then wait for it."""
        if time.monotonic() < self._failed_probes_at.get(endpoint, -math.inf) + _PROBE_INTERVAL_S:
            return False
        if not (has_answered := _answers(endpoint)):
            self._failed_probes_at[endpoint] = time.monotonic()
        return has_answered


def _answers(endpoint: Endpoint) -> bool:
    try:
        socket.create_connection(endpoint.address, _PROBE_TIMEOUT_S).close()
    except OSError:
        return False
    return True


_orders: Final[dict[frozenset[Endpoint], HostOrder]] = {}


def order_of(parameters: Mapping[str, Any]) -> HostOrder | None:
    """Return the order that all connections of this process to these hosts share; None if there is no choice."""
    endpoints = endpoints_of(parameters)
    key = frozenset(endpoints)
    if not 1 < len(key) == len(endpoints) <= _HOST_COUNT_MAX or parameters.get("load_balance_hosts") == "random":
        return None
    return _orders.get(key) or _orders.setdefault(key, HostOrder(endpoints))
