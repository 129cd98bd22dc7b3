"""The bytes in one relay that wait for a later barrier, whatever the lease: those of readers, or of change streams."""

import asyncio
import math
from collections.abc import Callable

from quorate.postgresql.port.connection import Delivery
from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.relay_messages import Need, Pass
from quorate.postgresql.port.shared_gate import RelayGate


class BarrierQueue:
    """Its gate never has a lease.

    Args:
        tell: sends a need to the owner. It is also told whether that was hastened.
        gather_s: how long bytes wait for more before the owner is told.
    """

    def __init__(self, tell: Callable[[Need, bool], None], gather_s: float) -> None:
        self.gate: RelayGate[Delivery] = RelayGate()
        self._tell_owner, self._gather_s = tell, gather_s
        self._telling: asyncio.Handle | None = None
        self._is_hastened = False

    def hold(self, delivery: Delivery, client: int) -> None:
        """Keep bytes, and tell the owner after a while."""
        if self.gate.hold(delivery, client):
            self._telling = asyncio.get_running_loop().call_later(self._gather_s, self._tell)

    def hasten(self) -> None:
        """Tell the owner at the end of this turn of the event loop."""
        if self._telling is not None:
            self._telling.cancel()
            self._telling, self._is_hastened = asyncio.get_running_loop().call_soon(self._tell), True

    def release(self, count: int) -> None:
        """Deliver the bytes that a need with this count has covered."""
        for delivery in self.gate.on_pass(Pass(count, -math.inf), now_s()):
            delivery()

    def _tell(self) -> None:
        is_hastened, self._telling, self._is_hastened = self._is_hastened, None, False
        self._tell_owner(self.gate.need(), is_hastened)
