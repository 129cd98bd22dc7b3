"""One connection for replication, in its relay. After the login, every byte of the server waits for a later barrier.

A WAL sender decodes a commit as soon as it is on the primary's disk. A consumer would then get rows that a failover
removes. It would also confirm their positions, and so skip the commits that the next primary writes at those positions.
The lease does not help, because it only says that no other primary serves yet. So the positions in keepalives wait too.

Each barrier makes the sender write a keepalive. If that hastened the next barrier, an idle stream would cause them
without pause. So a stream waits for the routine barriers, unless much is held, or the client waits for an answer.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.barrier_queue import BarrierQueue
from quorate.postgresql.port.connection import Connection, Delivery
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.link import Link, Pause
from quorate.postgresql.port.messages import Refusal, Startup
from quorate.postgresql.port.relay_messages import StreamNeed
from quorate.postgresql.port.shared_gate import RelayGate
from quorate.postgresql.port.stream_commands import FailoverMarking, WholeMessages, check_request, with_remedy

# This limits the messages to the owner, which a busy stream would otherwise send with each read.
_GATHER_S: Final = 0.01
# A barrier is hastened for each such part of the limit, so the stream goes on while that barrier runs.
_PART_COUNT: Final = 4
# CopyBothResponse, the answer to START_REPLICATION.
_BEGIN_OF_STREAM: Final = messages.message(b"W", bytes(3))
_TIMEOUT: Final = "wal_sender_timeout"


def stream_queue(send: Callable[[StreamNeed], None]) -> BarrierQueue:
    """Return what the streams of one relay share. `send` leads to the owner."""
    return BarrierQueue(lambda need, is_hastened: send(StreamNeed(need.count, is_urgent=is_hastened)), _GATHER_S)


def with_usual_timeout(startup: Startup, settings: Mapping[str, str]) -> Startup:
    """Give a consumer PostgreSQL's own `wal_sender_timeout`, unless it or the user's settings have one.

    The server's is short for the sake of the standbys. A consumer answers only after all that is held before a request.
    """
    if _TIMEOUT in settings or _TIMEOUT.encode() in startup.packet:
        return startup
    return messages.with_parameter(startup, _TIMEOUT.encode(), b"60s")


class StreamConnection(Connection):
    """A consumer, its WAL sender, and the bytes that are held for it.

    The login passes `gate` like any other. Its last replies may still be held when later bytes enter `queue`. Either
    release then delivers the oldest bytes, so a later byte never passes before its own release.
    """

    def __init__(
        self,
        client: Link,
        server: Link,
        dialogue: Dialogue,
        *,
        gate: RelayGate[Delivery],
        hold: Callable[[Delivery], None],
        held_bytes_max: int,
        queue: BarrierQueue,
        number: int,
        lost_slots: Callable[[], Mapping[str, str]],
    ) -> None:
        super().__init__(client, server, dialogue, gate=gate, hold=hold, held_bytes_max=held_bytes_max)
        self._queue, self._number = queue, number
        self._unhastened_bytes = 0
        self._lost_slots = lost_slots
        self._is_logical = False
        self._requests = WholeMessages()
        self._marking: FailoverMarking | None = None

    async def log_in(self, packet: bytes) -> bool:
        """Note the kind of the connection, and pass its login."""
        startup = messages.parse_packet(packet)
        self._is_logical = isinstance(startup, Startup) and dict(startup.parameters)[b"replication"] == b"database"
        return await super().log_in(packet)

    def on_request(self, data: bytes) -> None:
        """Pass whole messages of the client, and end the session at one that is refused."""
        if self.is_dismissed:
            return
        try:
            for message in self._requests.feed(data):
                self._pass(message, check_request(message, self._lost_slots(), is_logical=self._is_logical))
        except Refusal as refusal:
            self.is_dismissed = True
            self.server.write(messages.TERMINATE)
            self.reply(refusal.response())

    def _pass(self, message: bytes, started_slot: bytes) -> None:
        was_idle, self.dialogue.asked_at = self.dialogue.is_idle, now_s()
        if not self.dialogue.on_request(message):
            self.client.pause(Pause.WITHHELD_REQUEST)
        elif self._marking is not None:
            self._marking.withheld += message
        elif started_slot and was_idle:
            self._marking = FailoverMarking(started_slot, message)
            self.server.write(self._marking.first_query)
        else:
            self.server.write(message)

    def on_reply(self, data: bytes) -> None:
        """Handle bytes of the server, except for the answers to the port's own queries."""
        if (marking := self._marking) is not None:
            data, request = marking.on_reply(data)
            self._marking = None if marking.is_done else marking
            if request:
                self.server.write(request)
        elif self._gate is not self._queue.gate:
            data = with_remedy(data)
        super().on_reply(data)

    def reply(self, data: bytes) -> None:
        """Hold bytes of the server."""
        super().reply(data)
        if self._gate is not self._queue.gate:
            if data.startswith(messages.READY_FOR_QUERY):  # until then, each call has one whole message
                self._gate, self._hold = self._queue.gate, partial(self._queue.hold, client=self._number)
            return
        self._unhastened_bytes = min(self._unhastened_bytes + len(data), self._held_bytes)
        is_awaited = self.dialogue.is_answered or data.startswith(_BEGIN_OF_STREAM)
        if is_awaited or _PART_COUNT * self._unhastened_bytes >= self._held_bytes_max:
            self._unhastened_bytes = 0
            self._queue.hasten()
