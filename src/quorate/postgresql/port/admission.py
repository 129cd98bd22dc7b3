"""Decides which connections get a place. It does no I/O, and is told the time.

Until its login has succeeded, a connection may come from anyone, under any user's name. So it has no firm place: when
places are short, old connections give way to new ones, and hosts with many connections to hosts with few.
"""

import enum
from collections import Counter
from collections.abc import Hashable
from typing import Generic, NamedTuple, TypeVar

Connection = TypeVar("Connection", bound=Hashable)


class Newcomers(Generic[Connection]):
    """The connections that are neither logged in nor forwarded."""

    def __init__(self) -> None:
        self._hosts: dict[Connection, str] = {}
        # For each host its connections, oldest first.
        self._by_host: dict[str, dict[Connection, None]] = {}

    def add(self, connection: Connection, host: str, count_max: int) -> Connection | None:
        """Add a connection. Beyond the limit, remove and return the oldest one of the host that has most."""
        self._hosts[connection] = host
        self._by_host.setdefault(host, {})[connection] = None
        if len(self._hosts) <= count_max:
            return None
        largest_group = max(self._by_host.values(), key=len)
        evicted = next(iter(largest_group))
        self.discard(evicted)
        return evicted

    def discard(self, connection: Connection) -> None:
        """Remove a connection, if it is there."""
        if (host := self._hosts.pop(connection, None)) is not None:
            del self._by_host[host][connection]
            if not self._by_host[host]:
                del self._by_host[host]


class Verdict(enum.Enum):
    """What happens to a connection that has asked for a place."""

    WAITING = enum.auto()
    ADMITTED = enum.auto()
    # Sessions have all places.
    REFUSED = enum.auto()
    # It was admitted, but has not logged in soon enough.
    EVICTED = enum.auto()


class _Request(NamedTuple):
    host: str
    count_max: int


class Places(Generic[Connection]):
    """The connections to the server. A login takes a backend as a session does, so both count."""

    def __init__(self, protected_login_s: float) -> None:
        self._protected_login_s = protected_login_s
        self._waiting: dict[Connection, _Request] = {}
        # With the time of their admission, oldest first.
        self._logins: dict[Connection, float] = {}
        self._sessions: set[Connection] = set()

    @property
    def session_count(self) -> int:
        """The number of connections that have logged in."""
        return len(self._sessions)

    def request(self, connection: Connection, host: str, count_max: int, now: float) -> Verdict:
        """Ask for one of the first `count_max` places. If the connection must wait, `review` gives its verdict."""
        verdict = self._try_to_admit(connection, count_max, now)
        if verdict is Verdict.WAITING:
            self._waiting[connection] = _Request(host, count_max)
        return verdict

    def confirm(self, connection: Connection) -> None:
        """Make the place of a login firm, unless it was evicted."""
        if self._logins.pop(connection, None) is not None:
            self._sessions.add(connection)

    def leave(self, connection: Connection) -> None:
        """Forget a connection in any state."""
        self._waiting.pop(connection, None)
        self._logins.pop(connection, None)
        self._sessions.discard(connection)

    def review(self, now: float) -> list[tuple[Connection, Verdict]]:
        """Return the new verdicts of waiting connections, and of the logins that give way to them."""
        verdicts = []
        counts = Counter(request.host for request in self._waiting.values())
        newest_first = reversed(self._waiting.items())
        for connection, request in sorted(newest_first, key=lambda item: counts[item[1].host]):
            while (verdict := self._try_to_admit(connection, request.count_max, now)) is Verdict.WAITING:
                oldest, admitted_at = next(iter(self._logins.items()))
                if now < admitted_at + self._protected_login_s:
                    break
                del self._logins[oldest]
                verdicts.append((oldest, Verdict.EVICTED))
            if verdict is not Verdict.WAITING:
                del self._waiting[connection]
                verdicts.append((connection, verdict))
        return verdicts

    def _try_to_admit(self, connection: Connection, count_max: int, now: float) -> Verdict:
        if len(self._sessions) >= count_max:
            return Verdict.REFUSED
        if len(self._sessions) + len(self._logins) >= count_max:
            return Verdict.WAITING
        self._logins[connection] = now
        return Verdict.ADMITTED
