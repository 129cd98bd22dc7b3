"""Passes the waits of the relays to the gate of the readers, and its releases back. It outlives the routes."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from quorate.postgresql.port.leases import Borrower
from quorate.postgresql.port.reads.gate import ReadGate
from quorate.postgresql.port.relay_messages import ReadNeed, ReadPass


class Held(NamedTuple):
    """What the gate holds in the place of bytes."""

    relay: Borrower
    need: ReadNeed


class ReadNeeds:
    """The gate of the present epoch, with its messages."""

    def __init__(self) -> None:
        # None while this node serves no readers.
        self.gate: ReadGate[Held] | None = None
        # Set when the next question should be asked at once.
        self.needs_question = asyncio.Event()
        # The held needs that name each client's requests.
        self._request_counts: Counter[int] = Counter()
        self._has_released = asyncio.Event()

    def reset(self, gate: ReadGate[Held] | None) -> None:
        """Use another gate. The relays must be told to drop the bytes of the former one."""
        self.gate = gate
        self._request_counts.clear()
        self._announce_release()

    def on_need(self, relay: Borrower, need: ReadNeed) -> None:
        """Handle a relay that holds bytes."""
        if self.gate is None:
            return
        if need.is_for_requests:
            self.gate.hold_request(Held(relay, need))
            self._request_counts.update(need.clients)
        else:
            self.gate.hold_reply(Held(relay, need))
        self.needs_question.set()

    def pass_on(self, released: Iterable[Held]) -> None:
        """Tell the relays what the gate has released."""
        for relay, need in released:
            relay.send(ReadPass(need.count, is_for_requests=need.is_for_requests))
            if need.is_for_requests:
                self._request_counts -= Counter(need.clients)
        self._announce_release()

    def has_requests(self, client: int) -> bool:
        """Return whether a request of a client is held."""
        return client in self._request_counts

    async def wait_for_requests(self, client: int) -> None:
        """Return when no request of a client is held."""
        while self.has_requests(client):
            await self._has_released.wait()

    def _announce_release(self) -> None:
        self._has_released.set()
        self._has_released.clear()
