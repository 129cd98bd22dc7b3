"""The order in which an application tries the ports of a cluster, so that it does not wait for a lost machine.

Each port tells a new session where the primary is. That host comes first from then on, which also saves the hop
through another port. The hosts that the driver has passed come last. Other servers say nothing, and keep their order.

One name may stand for all hosts. Its addresses then get the order.

The order is only a hint: it never adds a host, and every port leads to the primary. So threads and processes change it
without a lock.
"""

import contextlib
import ipaddress
import math
import mmap
import os
import socket
import time
import zlib
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Protocol

from quorate.kernel.processes import hooks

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
_LOOKUP_INTERVAL_S: Final = 5.0
# The addresses that libpq tries before it looks the name up itself.
_PINNED_COUNT: Final = 2
_ADDRESS_COUNT_MAX: Final = 32
_LESSON_BYTES: Final = 4_096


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
    if len(endpoints := endpoints_of(parameters)) < 2 and _only_name(endpoints) is None:
        return 0.0
    timeout = str(parameters.get("connect_timeout", ""))
    return float(timeout if timeout.isdecimal() else CONNECT_TIMEOUT_S)


def _only_name(endpoints: list[Endpoint]) -> Endpoint | None:
    """Return the host if it is one name that may have several machines, as given or as `AddressOrder` writes it."""
    if len(endpoints) not in (1, _PINNED_COUNT + 1):
        return None
    *pinned, name = endpoints
    if name.hostaddr or not all(one.hostaddr and one[:2] == name[:2] for one in pinned):
        return None
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(name.host)
        return None
    return None if name.host.startswith(("/", "@")) or name.host == "localhost" else name


def addresses_of(host: str) -> list[str]:
    """Look a name up; return no address if that fails."""
    try:
        answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    return list(dict.fromkeys(str(place[0]) for *_, place in answers))[:_ADDRESS_COUNT_MAX]


def peer_of(descriptor: int) -> str:
    """Return the address to which a driver's socket leads; empty if it is not connected. psycopg2 does not tell."""
    with contextlib.suppress(OSError), socket.socket(fileno=os.dup(descriptor)) as connection:
        return str(connection.getpeername()[0]) if connection.family.name != "AF_UNIX" else ""
    return ""


class HostOrder(Protocol):
    """The order of one set of hosts. It is in shared memory, because a forked worker may live for a single task."""

    def known(self) -> list[Endpoint]:
        """Return the hosts in their order; none until a port has answered."""

    def changes_to(self, parameters: Mapping[str, Any]) -> dict[str, str]:
        """Return those lists of libpq that must change in some parameters with these hosts."""

    def learn(self, host: str, port: object, primary: str | None, address: str = "") -> None:
        """Note that a new session has reached a host at an address, and what it was told. This may block briefly."""

    def check(self) -> None:
        """Put a host first whose machine answers. Call it before a new connection; it may block for probes."""


def is_detour(order: HostOrder, host: str, port: object, address: str) -> bool:
    """Return whether a new session, from which the order has learned, passes another port on its way to the primary.

    Such a session should not be kept. The loss of that machine would hold its next request for 10 s, and no later epoch
    would end it.
    """
    return any(not first.is_at(address if first.hostaddr else host, port) for first in order.known()[:1])


class _Probes:
    """Finds the hosts for which a connection would wait: a lost machine, or a primary that only other ports reach."""

    def __init__(self) -> None:
        self._failed_at: dict[Endpoint, float] = {}
        self._checked_at = -math.inf

    def maybe_pass_silent(self, order: list[Endpoint]) -> list[Endpoint] | None:
        """Return another order if the first host is silent and a later one answers."""
        if (began := time.monotonic()) < self._checked_at + _ANSWER_VALID_S:
            return None
        place = next((place for place, endpoint in enumerate(order) if _answers(endpoint)), 0)
        self._checked_at = began
        return order[place:] + order[:place] if place else None

    def reordered(self, order: list[Endpoint], reached: Endpoint, best: Endpoint | None) -> list[Endpoint]:
        """Return an order that begins with the primary's host if that answers, and ends with those that were passed."""
        place = order.index(reached)
        order = order[place:] + order[:place]
        if best is not None and best != reached and self._can_reach(best):
            order.remove(best)
            order.insert(0, best)
        return order

    def _can_reach(self, endpoint: Endpoint) -> bool:
        if time.monotonic() < self._failed_at.get(endpoint, -math.inf) + _PROBE_INTERVAL_S:
            return False
        if not (has_answered := _answers(endpoint)):
            self._failed_at[endpoint] = time.monotonic()
        return has_answered


def _answers(endpoint: Endpoint) -> bool:
    try:
        socket.create_connection(endpoint.address, _PROBE_TIMEOUT_S).close()
    except OSError:
        return False
    return True


class ListOrder:
    """The `HostOrder` of hosts that the application lists."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self._endpoints, self._probes = endpoints, _Probes()
        # A permutation of the indexes once a port has answered. Anything else, such as a torn write, means no order.
        self._shared = mmap.mmap(-1, len(endpoints))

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

    def learn(self, host: str, port: object, primary: str | None, address: str = "") -> None:
        """Note that a new session has reached a host, and what it was told. This may block for a probe."""
        order = self.known() or self._endpoints
        reached = next((endpoint for endpoint in order if endpoint.is_at(host, port)), None)
        if not primary or reached is None:
            return
        primary_host, _, primary_port = primary.rpartition(":")
        best = next((endpoint for endpoint in order if endpoint.is_at(primary_host.strip("[]"), primary_port)), None)
        self._set(self._probes.reordered(order, reached, best))

    def check(self) -> None:
        """Put a host first whose machine answers."""
        if order := self._probes.maybe_pass_silent(self.known()):
            self._set(order)

    def _set(self, order: list[Endpoint]) -> None:
        self._shared[:] = bytes(map(self._endpoints.index, order))


class _Lesson(NamedTuple):
    looked_up_at: float = -math.inf
    primary: str = ""
    addresses: tuple[str, ...] = ()


class AddressOrder:
    """The `HostOrder` of the addresses of one name.

    libpq gets the first addresses as `hostaddr`, so it still checks the certificate against the name. The name itself
    comes last, for the day on which all machines are new. The lists always have the same length, so a thread that
    reads them during a change gets lists that fit.
    """

    def __init__(self, name: Endpoint) -> None:
        self.name, self._probes = name, _Probes()
        # The words of a `_Lesson` after their checksum, which a torn write fails.
        self._shared = mmap.mmap(-1, _LESSON_BYTES)

    def _lesson(self) -> _Lesson:
        checksum, _, text = self._shared[:].rstrip(b"\0").partition(b" ")
        if checksum != b"%d" % zlib.crc32(text):
            return _Lesson()
        looked_up_at, primary, *addresses = text.decode().split(" ")
        return _Lesson(float(looked_up_at), primary, tuple(addresses))

    def known(self) -> list[Endpoint]:
        """Return the addresses in their order; none until a port has answered, or if there is only one."""
        addresses = self._lesson().addresses
        return [self.name._replace(hostaddr=address) for address in addresses if len(addresses) > 1]

    def changes_to(self, parameters: Mapping[str, Any]) -> dict[str, str]:
        """Return those lists of libpq that must change in some parameters with this name."""
        addresses, given = self._lesson().addresses, endpoints_of(parameters)
        if not addresses or len(addresses) == len(given) == 1:
            return {}
        pinned = [*(addresses * _PINNED_COUNT)[:_PINNED_COUNT], ""]
        wanted = {"host": ",".join([self.name.host] * len(pinned)), "hostaddr": ",".join(pinned)}
        return {name: text for name, text in wanted.items() if parameters.get(name) != text}

    def learn(self, host: str, port: object, primary: str | None, address: str = "") -> None:
        """Note that a new session has reached an address, and what it was told. This may block for lookups."""
        old = self._lesson()
        is_recent = time.monotonic() < old.looked_up_at + _LOOKUP_INTERVAL_S
        if not primary or not address or (is_recent and (old.primary, old.addresses[:1]) == (primary, (address,))):
            return
        if not (present := addresses_of(self.name.host) or list(old.addresses)):
            return
        addresses = dict.fromkeys([*(one for one in old.addresses if one in present), *present])
        order = [self.name._replace(hostaddr=one) for one in addresses]
        if len(order) > 1:
            primary_host, _, primary_port = primary.rpartition(":")
            of_primary = addresses_of(primary_host.strip("[]"))
            best = next((one for one in order if any(one.is_at(at, primary_port) for at in of_primary)), None)
            order = self._probes.reordered(
                order, next((one for one in order if one.hostaddr == address), order[0]), best
            )
        self._set(time.monotonic(), primary, order)

    def check(self) -> None:
        """Put an address first whose machine answers."""
        old = self._lesson()
        if order := self._probes.maybe_pass_silent(self.known()):
            self._set(old.looked_up_at, old.primary, order)

    def _set(self, looked_up_at: float, primary: str, order: list[Endpoint]) -> None:
        text = " ".join([repr(looked_up_at), primary, *(one.hostaddr for one in order)]).encode()
        self._shared[:] = (b"%d %s" % (zlib.crc32(text), text)).ljust(_LESSON_BYTES, b"\0")[:_LESSON_BYTES]


_orders: Final[dict[frozenset[Endpoint], HostOrder]] = {}


def order_of(parameters: Mapping[str, Any]) -> HostOrder | None:
    """Return the order that all connections of this process to these hosts share; None if there is no choice."""
    endpoints = endpoints_of(parameters)
    is_simulated = hooks.state is not None and hooks.state() is not None  # its probes and threads would be so too
    if is_simulated or parameters.get("load_balance_hosts") == "random":
        return None
    if name := _only_name(endpoints):
        key = frozenset([name])
        return _orders.get(key) or _orders.setdefault(key, AddressOrder(name))
    key = frozenset(endpoints)
    if not 1 < len(key) == len(endpoints) <= _HOST_COUNT_MAX:
        return None
    return _orders.get(key) or _orders.setdefault(key, ListOrder(endpoints))
