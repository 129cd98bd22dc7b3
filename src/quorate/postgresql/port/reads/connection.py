"""One reader on the server of this node, in its relay. Every byte in either direction waits for the owner."""

import asyncio
import math
import re
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.barrier_queue import BarrierQueue
from quorate.postgresql.port.connection import Connection, Delivery, pass_gate
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.link import Link, Pause
from quorate.postgresql.port.messages import Refusal
from quorate.postgresql.port.relay_messages import ReadNeed, ReadPass

# The server sends less than this only if it has no more to say for now.
_SERVER_BUFFER_BYTES: Final = 8 << 10
# Each barrier costs the primary a commit. So the middle of a large result waits this long for more.
_GATHER_S: Final = 0.5
# ReadyForQuery, or in a pipeline CommandComplete or PortalSuspended. A row that looks like one only costs a barrier.
_END_OF_RESULT: Final = re.compile(rb"(?:Z\x00{3}\x05.|C\x00{3}.[A-Z0-9 ]+\x00|s\x00{3}\x04)\Z", re.DOTALL)
_END_BYTES_MAX: Final = 48


class ReadQueues:
    """What the readers of one relay share. `send` leads to the owner."""

    def __init__(self, send: Callable[[ReadNeed], None]) -> None:
        def queue(*, is_for_requests: bool) -> BarrierQueue:
            return BarrierQueue(lambda need, _: send(ReadNeed(need.count, need.clients, is_for_requests)), _GATHER_S)

        self.requests, self.replies = queue(is_for_requests=True), queue(is_for_requests=False)

    def on_pass(self, message: ReadPass) -> None:
        """Deliver the bytes that the owner has released."""
        queue = self.requests if message.is_for_requests else self.replies
        queue.release(message.count)

    def drop_all(self) -> None:
        """Forget the bytes of an epoch, whose sessions have ended."""
        self.requests.gate.on_new_route()
        self.replies.gate.on_new_route()


class ReaderConnection(Connection):
    """A reader, its backend, and the bytes that are held for them."""

    def __init__(
        self, client: Link, server: Link, dialogue: Dialogue, *, queues: ReadQueues, number: int, context: Context
    ) -> None:
        super().__init__(
            client,
            server,
            dialogue,
            gate=queues.replies.gate,
            hold=lambda delivery: queues.replies.hold(delivery, number),
            held_bytes_max=context.limits.reader_held_bytes_max,
        )
        self._queues, self._number, self._context = queues, number, context
        # Each with the limit of its wait.
        self._requests: deque[tuple[bytes, asyncio.TimerHandle]] = deque()
        self._request_bytes = 0

    async def log_in(self, packet: bytes) -> bool:
        """See `Connection`. The login also sees a role or a password that was committed just before."""
        await pass_gate(self._queues.requests.gate, self._hold_request)
        return await super().log_in(packet)

    def on_request(self, data: bytes) -> None:
        """Hold bytes of the client."""
        if data == messages.TERMINATE and not self._requests and self.dialogue.is_answered:
            super().on_request(data)
            return
        limits = self._context.limits
        limit_s = limits.reader_request_s if self.dialogue.is_idle else limits.reader_transaction_request_s
        self._requests.append((data, asyncio.get_running_loop().call_later(limit_s, self._give_up, limit_s)))
        self.dialogue.answered_at = math.inf  # a drain must not take the session for silent
        self._request_bytes += len(data)
        if self._request_bytes >= limits.held_bytes_max:
            self.client.pause(Pause.HELD_REQUESTS)
        self._hold_request(self._deliver_oldest_request)

    def reply(self, data: bytes) -> None:
        """Hold bytes of the server. Ask for their barrier at once, unless more will probably follow."""
        super().reply(data)
        is_last = self._held_bytes < _SERVER_BUFFER_BYTES or _END_OF_RESULT.search(data[-_END_BYTES_MAX:])
        if is_last or self._held_bytes >= self._held_bytes_max:
            self._queues.replies.hasten()

    def close(self) -> None:
        """Drop the held requests, and close the connection to the server, which has no commits."""
        while self._requests:
            self._requests.popleft()[1].cancel()
        self.server.close()

    def _hold_request(self, delivery: Delivery) -> None:
        self._queues.requests.hold(delivery, self._number)
        self._queues.requests.hasten()

    def _deliver_oldest_request(self) -> None:
        if not self._requests:  # they were dropped
            return
        data, limit = self._requests.popleft()
        limit.cancel()
        self._request_bytes -= len(data)
        if self._request_bytes < self._context.limits.held_bytes_max:
            self.client.resume(Pause.HELD_REQUESTS)
        super().on_request(data)

    def _give_up(self, limit_s: float) -> None:
        """The server has not seen the request. A new connection leads to a server that can answer it."""
        text = f"the standby has not caught up with the primary within {limit_s:g} s; connect again"
        self._context.log("lagging", f"has ended a reader, because {text}")
        if self.dialogue.is_answered and not self._held:
            self.client.write(Refusal(messages.CANNOT_CONNECT_NOW, text).response())
        self.client.close()
        self.close()
