"""A session whose replies wait for the roll call of its latest request, and then pass the gate."""

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.connection import Connection, Delivery
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.roll_links import Caller
from quorate.postgresql.port.shared_gate import RelayGate

# These requests need no roll call if they get one of these replies, which show no data. A commit that has written is
# acknowledged by a majority anyway. For any other reply, such as an error, the roll call begins then.
_PLAIN_REQUESTS: Final = frozenset(
    messages.message(b"Q", word + end) for word in (b"BEGIN", b"COMMIT", b"END", b"ROLLBACK") for end in (b"\0", b";\0")
) | {messages.TERMINATE}
_PLAIN_BYTES_MAX: Final = max(map(len, _PLAIN_REQUESTS))
_PLAIN_REPLIES: Final = frozenset(
    messages.message(b"C", tag) + messages.message(messages.READY_FOR_QUERY, status)
    for tag, status in ((b"BEGIN\0", b"T"), (b"COMMIT\0", b"I"), (b"ROLLBACK\0", b"I"))
)


class CalledConnection(Connection):
    """An ordinary session with the primary."""

    def __init__(
        self,
        client: Link,
        server: Link,
        dialogue: Dialogue,
        *,
        gate: RelayGate[Delivery],
        hold: Callable[[Delivery], None],
        held_bytes_max: int,
        caller: Caller,
    ) -> None:
        super().__init__(client, server, dialogue, gate=gate, hold=hold, held_bytes_max=held_bytes_max)
        self._caller, self._calls = caller, caller.calls
        self._number = 0
        self._is_uncalled = False

    def on_request(self, data: bytes) -> None:
        """Begin the roll call beside the statement."""
        self._is_uncalled = len(data) <= _PLAIN_BYTES_MAX and data in _PLAIN_REQUESTS and self.dialogue.is_answered
        if not self._is_uncalled:
            self._number = self._caller.ask()
        super().on_request(data)

    def reply(self, data: bytes) -> None:
        """Pass bytes to the client, now or later."""
        if self._is_uncalled and data not in _PLAIN_REPLIES:
            self._is_uncalled, self._number = False, self._caller.ask()
        if self._number <= self._calls.answered_count:
            super().reply(data)
        else:
            self._keep(data)
            self._calls.hold(self._enter_gate, self._number)

    def _enter_gate(self) -> None:
        if now_s() < self._gate.open_until:
            self._deliver_oldest()
        else:
            self._hold(self._deliver_oldest)

    async def _wait_for_replies(self) -> None:
        if self._held and self._number > self._calls.answered_count:
            is_answered = asyncio.Event()
            self._calls.hold(is_answered.set, self._number)
            await is_answered.wait()
        await super()._wait_for_replies()
