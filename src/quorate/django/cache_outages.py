"""Keeps the calls of the cache from waiting for a cluster that is known to be down.

A request waits until its timeout, and so outlasts an election. Only if it then fails do later calls fail at once. They
never try for themselves, because each try would hold a web worker. The client's thread asks until it gets an answer.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterator
from typing import Final

from quorate.api import SyncDatabase
from quorate.client import Database, WrongSettings
from quorate.kernel.errors import ConnectionLost, NotLeader, QuorateError, TimedOut, Unreachable

log = logging.getLogger("quorate.cache")

OUTAGE_ERRORS: Final = (Unreachable, NotLeader, TimedOut, ConnectionLost)
_PROBE_S: Final = 0.2


@contextlib.contextmanager
def failing_fast(db: SyncDatabase, prefix: bytes) -> Iterator[None]:
    """Run the requests of one call of a cache. Raise Unreachable at once during an outage of its Raft group."""
    # By process, because a child of fork() does not have the thread that would end the outage.
    outages: dict[bytes, str] = db._inner.extensions.setdefault(f"cache outages {os.getpid()}", {})
    if (reason := outages.get(prefix)) is not None:
        raise Unreachable(f"the cluster is still down, so nothing was sent; the last request has failed with: {reason}")
    try:
        yield
    except WrongSettings:  # it took no time, and will not end by itself
        raise
    except OUTAGE_ERRORS as error:
        reason = f"{type(error).__name__}: {error}"
        if outages.setdefault(prefix, reason) is reason:  # another thread may have been first
            log.warning("calls of the cache fail at once until the cluster is back: %s", reason)
            db._loop.call_soon(lambda: db._inner.spawn(_wait_for_end(db._inner, outages, prefix), "probe the cache"))
        raise


async def _wait_for_end(db: Database, outages: dict[bytes, str], prefix: bytes) -> None:
    try:
        while True:
            try:
                await db.executor.read([b"EXISTS", prefix], "linearizable")
            except OUTAGE_ERRORS:
                await asyncio.sleep(_PROBE_S)
                continue
            except QuorateError:  # a refusal is an answer too, and callers should see it
                pass
            log.info("the cluster of the cache is back")
            return
    finally:
        del outages[prefix]
