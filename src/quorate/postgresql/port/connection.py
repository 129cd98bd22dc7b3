"""One session with the server of this node, in its relay. Every byte of the server passes the gate."""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeAlias

from quorate.postgresql.port import messages
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.link import Link, Pause
from quorate.postgresql.port.messages import CancelKey, Refusal
from quorate.postgresql.port.shared_gate import RelayGate

# The gate of a relay holds functions that deliver a reply.
Delivery: TypeAlias = Callable[[], None]

_DISMISSAL: Final = Refusal(
    messages.ADMIN_SHUTDOWN, "terminating connection for a planned switchover or restart; connect again"
).response()


async def pass_gate(gate: RelayGate[Delivery], hold: Callable[[Delivery], None]) -> None:
    """Wait as long as a reply would that arrives now."""
    if now_s() >= gate.open_until:
        has_passed = asyncio.Event()
        hold(has_passed.set)
        await has_passed.wait()


class Connection:
    """A client, its backend, and the replies that are held for it. `hold` gives a reply to the gate."""

    def __init__(
        self,
        client: Link,
        server: Link,
        dialogue: Dialogue,
        *,
        gate: RelayGate[Delivery],
        hold: Callable[[Delivery], None],
        held_bytes_max: int,
    ) -> None:
        self.client, self.server, self.dialogue = client, server, dialogue
        self.is_dismissed = False
        self._held: deque[bytes] = deque()
        self._held_bytes = 0
        self._held_bytes_max = held_bytes_max
        self._gate = gate
        self._hold = hold

    async def log_in(self, packet: bytes) -> bool:
        """Send a startup packet, and pass the login. Return whether it has succeeded."""
        self.server.write(packet)
        self.client.relay_to(self.server, self.on_request, self.close)
        while message := await self._next_message():
            self.on_reply(message)
            if message == messages.AUTHENTICATION_OK:
                return True
        await self._wait_for_replies()
        return False

    async def run(self, parameters: Mapping[str, str], announce_key: Callable[[CancelKey], Awaitable[None]]) -> None:
        """After the login, tell the session some parameters, and pass it until the server closes it."""
        while message := await self._next_message():
            if message.startswith(messages.BACKEND_KEY_DATA):
                await announce_key(messages.parse_backend_key(message))
                message += b"".join(messages.parameter_status(name, value) for name, value in parameters.items())
            self.on_reply(message)
            if message.startswith(messages.READY_FOR_QUERY):
                break
        await self.server.pump(self.on_reply)
        await self._wait_for_replies()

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
        # The clock is read after the bytes: the process may have been paused for any time before.
        if now_s() < self._gate.open_until:
            self.client.write(data)
            return
        self._keep(data)
        self._hold(self._deliver_oldest)

    def close(self) -> None:
        """End the session. A backend that runs a statement is read until it ends, as it may warn of an exposure."""
        if self.dialogue.is_running_statement:
            self.server.read_to_end(lambda data: self.dialogue.on_reply(data, now_s()))
        else:
            self.server.close()

    async def _next_message(self) -> bytes:
        """Return a message of the server; empty at the end of the connection."""
        try:
            header = await self.server.peek(messages.MESSAGE_HEADER_BYTES)
            return await self.server.take(messages.message_size(header))
        except ConnectionError:
            return b""

    async def _wait_for_replies(self) -> None:
        if self._held:
            await pass_gate(self._gate, self._hold)

    def _keep(self, data: bytes) -> None:
        self._held.append(data)
        self.dialogue.answered_at = math.inf
        self._held_bytes += len(data)
        if self._held_bytes >= self._held_bytes_max:
            self.server.pause(Pause.HELD_REPLIES)

    def _deliver_oldest(self) -> None:
        data = self._held.popleft()
        self._held_bytes -= len(data)
        self.client.write(data)
        if not self._held:
            self.dialogue.answered_at = now_s()
        if self._held_bytes < self._held_bytes_max:
            self.server.resume(Pause.HELD_REPLIES)
