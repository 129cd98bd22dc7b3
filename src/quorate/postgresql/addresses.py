"""The last known addresses of hosts, for code that blocks. `base/runtime/resolver.py` serves event loops.

Each lookup has a thread of its own, and the process keeps its answer. So only the first use of a name waits for a slow
name server, or fails without one. An answer is replaced only by another one, and stays if the name is said not to
exist: a broken zone says that too. If another machine has the address by then, it fails our login, in which the
server must prove that it knows the password.
"""

import ipaddress
import logging
import math
import socket
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from quorate.base.env import Address
from quorate.kernel.processes import per_process

log = logging.getLogger("quorate.postgresql")

# A name often moves exactly when a connection breaks. So a new connection waits this long for a new answer.
_WAIT_S: Final = 0.25
_REFRESH_S: Final = 5.0


class _Name:
    """One host, with at most one lookup at a time."""

    def __init__(self, host: str) -> None:
        # Numeric, in the order in which they are tried.
        self.addresses: list[str] = []
        # Why the last lookup has failed; empty if it has not.
        self.failure = ""
        self.asked_s = -math.inf
        self.is_answered = threading.Event()
        self.is_answered.set()
        self._host = host
        self._lock = threading.Lock()

    def refresh(self, age_s_max: float) -> None:
        """Begin a lookup, unless one is in progress or is recent."""
        with self._lock:
            if self.is_answered.is_set() and time.monotonic() > self.asked_s + age_s_max:
                self.asked_s = time.monotonic()
                self.is_answered.clear()
                threading.Thread(target=self._look_up, name="lookup", daemon=True).start()

    def _look_up(self) -> None:
        try:
            answers = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            found = dict.fromkeys(socket.getnameinfo(place[-1], socket.NI_NUMERICHOST)[0] for place in answers)
        except (OSError, UnicodeError) as cause:
            if self.addresses and not self.failure:
                log.warning(
                    "the lookup of %s has failed (%s); using %s meanwhile", self._host, cause, self.addresses[0]
                )
            self.failure = str(cause)
        else:
            self.failure = ""
            if sorted(found) != sorted(self.addresses):
                self.addresses = list(found)
        finally:
            self.is_answered.set()


@dataclass
class _Names:
    by_host: dict[str, _Name] = field(default_factory=dict)


_names: Final = _Names()
per_process(_Names, by_host=lambda _: {})


def _name_of(host: str) -> _Name | None:
    """Return None for a numeric address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return _names.by_host.get(host) or _names.by_host.setdefault(host, _Name(host))
    return None


def assume_addresses(addresses: Mapping[str, list[str]]) -> None:
    """Use the addresses that another process knows, for each host that has had no answer in this one."""
    for host, assumed in addresses.items():
        if (name := _name_of(host)) is not None and not name.addresses:
            name.addresses = assumed


def known_addresses(host: str) -> list[str]:
    """Return the last answer at once; empty if there is none yet. Regular calls keep the answer current."""
    if (name := _name_of(host)) is None:
        return [host]
    name.refresh(_REFRESH_S)
    return name.addresses


def current_addresses(host: str) -> list[str]:
    """Return the same after a brief wait for a new answer."""
    if (name := _name_of(host)) is None:
        return [host]
    name.refresh(_WAIT_S)
    name.is_answered.wait(name.asked_s + _WAIT_S - time.monotonic())
    return name.addresses


def connect(address: Address, timeout_s: float | None) -> socket.socket:
    """Return a TCP connection. Raise `socket.gaierror` if no address is known, or the error of the last address."""
    if (name := _name_of(address.host)) is None:
        return socket.create_connection((address.host, address.port), timeout_s)
    if not current_addresses(address.host):
        name.is_answered.wait()
    error: OSError = socket.gaierror(name.failure)
    for host in name.addresses:
        try:
            return socket.create_connection((host, address.port), timeout_s)
        except OSError as cause:  # it comes last from now on, or a silent one would use up the time of every attempt
            error = cause
            name.addresses = sorted(name.addresses, key=host.__eq__)
    raise error
