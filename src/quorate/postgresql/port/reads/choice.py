"""Chooses the standbys that take new readers. It does no I/O, and is told the time.

A report can exhaust the memory of its machine. If the kernel then kills its backend, the whole server restarts, and
acknowledges nothing until it has replayed minutes of WAL. So readers get only the standbys that commits can spare. And
while a standby recovers from such a crash, no server takes readers, because the report is probably repeated.

The primary's port chooses, and all ports follow it. A standby keeps its place for as long as it can, so that the
sessions of one client meet on one server, as those of `pg_dump --jobs` must.
"""

import math
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from quorate.postgresql.port.greetings import Offer


class Chosen(NamedTuple):
    """Where new readers go. Without ports, that is the primary, unless they are refused or must wait."""

    ports: tuple[str, ...] = ()
    is_refused: bool = False
    is_held: bool = False


class Choice:
    """That of one epoch. An offer counts for `patience_s`, in which the supervisors notice a crash or a loss."""

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._crashed_at = self._spared_at = -math.inf
        # When each port has last taken readers, and last taken or had some. The most senior port is the first.
        self._usable_at: dict[str, float] = {}
        self._used_at: dict[str, float] = {}

    def note(self, port: str, offer: Offer, now: float) -> None:
        """Handle what a port says in a probe."""
        since = now - self._patience_s
        self._used_at = {other: used_at for other, used_at in self._used_at.items() if used_at > since}
        if offer is Offer.CRASHED:
            self._crashed_at = now
        if offer is Offer.USABLE:
            self._usable_at[port] = now
        if offer in (Offer.USABLE, Offer.ONLY_OLD_READERS):
            self._used_at[port] = now

    def chosen(self, spare_count: int, now: float) -> Chosen:
        """Return the choice. A standby that lags takes no new readers, but its old ones keep its place."""
        since = now - self._patience_s
        if self._crashed_at > since:
            return Chosen(is_refused=True)
        if spare_count:
            self._spared_at = now
        elif self._spared_at > since:  # the primary may miss a standby before that can tell of its crash
            return Chosen(is_held=True)
        places = [port for port, used_at in self._used_at.items() if used_at > since][:spare_count]
        return Chosen(tuple(port for port in places if self._usable_at.get(port, -math.inf) > since))


def port_for(host: str, ports: Sequence[str]) -> str:
    """Return the same one of the chosen ports for all sessions of a client's machine."""
    return ports[zlib.crc32(host.encode()) % len(ports)]
