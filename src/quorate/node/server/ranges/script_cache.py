"""Scripts in ranges share the cache of the first group, so SCRIPT and EVALSHA mean the same for all keys."""

import asyncio
import contextlib
from typing import Final

from quorate.kernel.errors import IndefiniteError, QuorateError, Unreachable
from quorate.node.server.part import Cluster
from quorate.node.store import range_calls

_LOAD_WAIT_S: Final = 0.5


async def cached_scripts(cluster: Cluster, commands: list[list[bytes]]) -> tuple[tuple[bytes, bytes], ...]:
    """Add the scripts of EVAL to the cache, and return names and sources for EVALSHA. Raise a definite error."""
    found = {}
    for name, source in range_calls.range_scripts.scripts_in(commands):
        key = range_calls.SCRIPT_PREFIX + name
        if cluster.query([b"GET", key]) is None and source is not None:
            with contextlib.suppress(QuorateError, TimeoutError):  # the script runs without it, or reports its error
                await asyncio.wait_for(cluster.run([b"SCRIPT", b"LOAD", source]), _LOAD_WAIT_S)
        elif cluster.query([b"GET", key]) is None:
            try:
                await cluster.run([b"EXISTS", key])  # this node may be behind the log
            except IndefiniteError as cause:
                raise Unreachable("the cache of scripts is not reachable; nothing was done") from cause
        if isinstance(cached := cluster.query([b"GET", key]), bytes):
            found[name] = cached
    return tuple(found.items())
