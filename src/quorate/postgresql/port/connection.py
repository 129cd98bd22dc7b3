"""One client of the primary's port, and the replies that are held for it."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from quorate.postgresql.port.admission import Verdict
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.gate import Gate
from quorate.postgresql.port.link import Link, Pause
from quorate.postgresql.port.messages import CancelKey, Startup

# The gate holds functions that deliver a reply.
Delivery: TypeAlias = Callable[[], None]


class Origin(NamedTuple):
    """Where a connection comes from."""

    # The machine of the client.
    host: str
    # The port that forwards it; empty if the client has connected to this one.
    port: str = ""


class Connection:
    """A client, from its first packet on, and the replies that are held for it."""

    # Set before the first reply.
    startup: Startup
    server: Link

    def __init__(
        self, client: Link, origin: Origin, gate: Gate[Delivery], hold: Callable[[Delivery], None], bytes_max: int
    ) -> None:
        self.client = client
        self.origin = origin
        self.task = asyncio.current_task()
        self.key: CancelKey | None = None
        self.login_deadline: asyncio.Timeout | None = None
        self.verdict = Verdict.WAITING
        self.has_verdict = asyncio.Event()
        # With the times of their arrival.
        self.held: deque[tuple[float, bytes]] = deque()
        self._held_bytes = 0
        self._held_bytes_max = bytes_max
        self._gate = gate
        self._hold = hold

    @property
    def description(self) -> str:
        """What an operator needs to find the session and its client. It has logged in."""
        user, database = (name.decode(errors="replace") for name in (self.startup.user, self.startup.database))
        process = f"process {self.key.pid}, " if self.key else ""
        return f"{process}user {user!r}, database {database!r}, machine {self.origin.host}"

    def reply(self, data: bytes) -> None:
        """Pass bytes of the server to the client, now or after a barrier."""
        now = now_s()  # after the bytes were read: the process may have been paused for any time before
        if now < self._gate.open_until:
            self.client.write(data)
            return
        self.held.append((now, data))
        self._held_bytes += len(data)
        if self._held_bytes >= self._held_bytes_max:
            self.server.pause(Pause.HELD_REPLIES)
        self._hold(self._deliver_oldest)

    def end(self) -> None:
        """Close the connection at once, so that the client gets no held reply."""
        self.client.abort()
        if self.task is not None:
            self.task.cancel()

    def _deliver_oldest(self) -> None:
        _, data = self.held.popleft()
        self._held_bytes -= len(data)
        self.client.write(data)
        if self._held_bytes < self._held_bytes_max:
            self.server.resume(Pause.HELD_REPLIES)
