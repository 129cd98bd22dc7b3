"""Runs the owner's side of the shared gate: sends its messages, and waits until the relays are shut."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Hashable, Iterable
from typing import Protocol

from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.relay_messages import Need, StreamNeed, ToRelay
from quorate.postgresql.port.shared_gate import Held, SharedGate


class Borrower(Hashable, Protocol):
    """A relay."""

    def send(self, message: ToRelay) -> None:
        """Send it a message."""


class Leases:
    """It outlives the routes. After each call of `gate` that may change its lease, call `pass_on`."""

    def __init__(self) -> None:
        self._shared: SharedGate[Borrower] = SharedGate()
        self.gate = self._shared.gate
        # Set when the next barrier should begin at once.
        self.needs_barrier = asyncio.Event()
        self._has_changed = asyncio.Event()

    def add(self, relay: Borrower) -> None:
        """Handle a new relay."""
        self._shared.add(relay)
        self.pass_on()

    def remove(self, relay: Borrower) -> None:
        """Handle the end of a relay's process. Its backends may still wait with commits, and nothing reads them."""
        self._shared.remove(relay)
        self.gate.note_exposure()
        self.pass_on()
        self.needs_barrier.set()
        self._has_changed.set()

    def on_need(self, relay: Borrower, need: Need) -> None:
        """Handle a relay that holds replies."""
        _send(self._shared.on_need(relay, need, now_s()))
        if self.gate.is_holding:
            self.needs_barrier.set()

    def on_stream_need(self, relay: Borrower, need: StreamNeed) -> None:
        """Handle a relay that holds replies of WAL senders."""
        self._shared.on_stream_need(relay, need, now_s())
        if need.is_urgent:
            self.needs_barrier.set()

    def on_is_shut(self, relay: Borrower) -> None:
        """Handle the confirmation of a relay."""
        _send(self._shared.on_is_shut(relay, now_s()))
        self._has_changed.set()

    def pass_on(self, released: Iterable[Held[Borrower]] = ()) -> None:
        """Tell the relays what the gate has released, and lend or recall its lease."""
        _send(self._shared.pass_on(released, now_s()))

    def reset(self) -> None:
        """Give up the sessions, the replies and the lease of a route."""
        _send(self._shared.reset(now_s()))

    @property
    def are_recalled(self) -> bool:
        """Whether no relay can still use a lease that the gate has given up."""
        return now_s() >= self._shared.shut_at

    async def recall(self) -> None:
        """After the gate was shut, return when no relay can still use its lease. That takes at most LEASE_S."""
        self.pass_on()
        while not self.are_recalled:
            self._has_changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._shared.shut_at - now_s()):
                    await self._has_changed.wait()

    @contextlib.asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Hold all replies during a block. Until a slow relay is shut, the replies of the others still pass."""
        _send(self._shared.begin_recall(now_s()))
        try:
            await self.recall()
            self.gate.pause()
        finally:
            _send(self._shared.end_recall(now_s()))
        try:
            yield
        finally:
            self.pass_on(self.gate.resume(now_s()))
            self.needs_barrier.set()


def _send(messages: Iterable[tuple[Borrower, ToRelay]]) -> None:
    for relay, message in messages:
        relay.send(message)
