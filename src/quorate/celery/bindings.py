"""Which queues are bound to the direct and topic exchanges. As on Redis, the broker has that table.

Celery's default routes name their queue, and need no table.
"""

import concurrent.futures
import functools
import logging
from typing import Any, Final, NamedTuple

import msgspec

from quorate.celery.broker import Broker
from quorate.client import fork_count
from quorate.services import OUTAGES

log = logging.getLogger("quorate.celery")

_READ_S_MAX: Final = 1.0


class Binding(NamedTuple):
    """A row of the table. A fanout exchange has one row, without a key and a queue."""

    exchange_type: str
    routing_key: str
    queue: str


class BindingTable:
    """The bindings of one exchange. While the cluster is down, a publisher uses those that it knows."""

    def __init__(self, broker: Broker, exchange: str) -> None:
        self._broker = broker
        self._exchange = exchange
        self._declared: dict[Binding, None] = {}
        self._stored: list[Binding] = []
        # After a read that has failed or was late: the latest read, by the number of forks.
        self._retries: dict[int, concurrent.futures.Future[Any] | None] = {}

    @property
    def _key(self) -> bytes:
        return self._broker.key(f"bindings:{self._exchange}")

    def declare(self, binding: Binding) -> None:
        """Add a binding without waiting for the cluster."""
        if binding not in self._declared:
            self._declared[binding] = None
            self._broker.in_background(self._broker.db._inner.execute("SADD", self._key, msgspec.json.encode(binding)))

    def store(self, binding: Binding) -> None:
        """Add a binding, so that all later messages follow it."""
        self._broker.db.execute("SADD", self._key, msgspec.json.encode(binding))

    def remove(self, binding: Binding) -> None:
        """Remove a binding."""
        self._declared.pop(binding, None)
        self._broker.db.execute("SREM", self._key, msgspec.json.encode(binding))

    def read(self) -> tuple[list[Binding], bool]:
        """Return the bindings, and whether they are complete."""
        is_complete = self._refresh()
        return list(dict.fromkeys([*self._declared, *self._stored])), is_complete

    def _refresh(self) -> bool:
        retry = self._retries.get(fork_count())
        if retry is not None and not retry.done():
            return False
        command = [b"SMEMBERS", self._key]
        reading = self._broker.in_background(self._broker.db._inner.executor.read(command, "linearizable"))
        self._retries[fork_count()] = reading
        if reading is None or (retry is not None and retry.exception() is not None):
            return False
        try:
            members = reading.result(_READ_S_MAX)
        except (TimeoutError, *OUTAGES):
            log.warning("the cluster does not answer, so the exchange %r has only its known bindings", self._exchange)
            return False
        self._retries[fork_count()] = None
        self._stored = [msgspec.json.decode(member, type=Binding) for member in sorted(members)]
        return True


@functools.cache
def bindings_of(broker: Broker, exchange: str) -> BindingTable:
    """Return the table of an exchange."""
    return BindingTable(broker, exchange)
