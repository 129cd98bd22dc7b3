"""One client of the primary's port, and the replies that are held for it."""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from quorate.postgresql.port import messages
from quorate.postgresql.port.admission import Verdict
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.gate import Gate
from quorate.postgresql.port.link import Link, Pause
from quorate.postgresql.port.messages import CancelKey, Refusal, Startup

# The gate holds functions that deliver a reply.
Delivery: TypeAlias = Callable[[], None]

_DISMISSAL: Final = Refusal(
    messages.ADMIN_SHUTDOWN, "terminating connection for a planned switchover or restart; connect again"
).response()


def deliver(deliveries: list[Delivery]) -> None:
    """Pass the replies that the gate has released."""
    for delivery in deliveries:
        delivery()


class Origin(NamedTuple):
    """Where a connection comes from."""

    # The machine of the client.
    host: str
    # The port that forwards it; empty if the client has connected to this one.
    port: str = ""
    # That port's number for the connection.
    number: int = 0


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
        self.dialogue = Dialogue()
        self.is_dismissed = False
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
        application = f", application {self.dialogue.application!r}" if self.dialogue.application else ""
        return f"{process}user {user!r}, database {database!r}{application}, machine {self.origin.host}"

    def on_request(self, data: bytes) -> None:
        """Handle bytes of the client."""
        self.dialogue.asked_at = now_s()
        if data := self.dialogue.on_request(data):
            self.server.write(data)
        else:
            self.client.pause(Pause.WITHHELD_REQUEST)

    def on_reply(self, data: bytes) -> None:
        """Handle bytes of the server."""
        dialogue = self.dialogue
        if data := dialogue.on_reply(data, now_s()):
            self.reply(data)
        if dialogue.withheld and not dialogue.is_draining:  # the drain was abandoned during an inspection
            self.release()

    def release(self) -> None:
        """Pass a withheld request to the server, unless it waits for an inspection."""
        if data := self.dialogue.release():
            self.server.write(data)
            self.client.resume(Pause.WITHHELD_REQUEST)

    def dismiss(self) -> None:
        """End an idle session in order. The server then closes its connection, and the port that of the client."""
        self.is_dismissed = True
        self.server.write(messages.TERMINATE)
        self.reply(_DISMISSAL)

    def reply(self, data: bytes) -> None:
        """Pass bytes to the client, now or when the gate releases them."""
        now = now_s()  # after the bytes were read: the process may have been paused for any time before
        if now < self._gate.open_until:
            self.client.write(data)
            return
        self.held.append((now, data))
        self.dialogue.answered_at = math.inf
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
        if not self.held:
            self.dialogue.answered_at = now_s()
        if self._held_bytes < self._held_bytes_max:
            self.server.resume(Pause.HELD_REPLIES)
