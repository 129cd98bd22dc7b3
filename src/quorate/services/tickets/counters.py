"""Counts events of some work in the cluster, where the count outlives the process that runs the work."""

from quorate.client import Database
from quorate.kernel.errors import QuorateError


async def increment(db: Database, key: bytes, *, keep_s: int) -> int:
    """Add one, and return the count. That is 1 while the cluster is down."""
    tx = db.transaction()
    tx.execute("INCR", key)
    tx.execute("EXPIRE", key, keep_s)
    try:
        count, _ = await tx.commit()
    except QuorateError:
        return 1
    return int(count)
