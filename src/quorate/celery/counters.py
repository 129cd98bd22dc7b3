"""Counts events of a message in the cluster, where the count outlives the process that runs its task."""

import contextlib

from quorate.celery.broker import Broker
from quorate.kernel.errors import QuorateError


def increment(broker: Broker, name: str, *, keep_s: int) -> int:
    """Add one, and return the count. That is 1 while the cluster is down."""
    key = broker.key(name)
    tx = broker.db._inner.transaction()
    tx.execute("INCR", key)
    tx.execute("EXPIRE", key, keep_s)
    try:
        count, _ = broker.run(tx.commit())
    except QuorateError:
        return 1
    return int(count)


def reset(broker: Broker, name: str) -> None:
    """Remove a counter. While the cluster is down, it is left to expire."""
    with contextlib.suppress(QuorateError):
        broker.db.delete(broker.key(name))
