"""Start the servers of a system, and wait until they serve."""

import asyncio
import contextlib
import random
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links
from quorate.lab.systems import Client, Leadership, System

OUTSIDE: Final = NodeId(0)
"""The end of a link at which there are only clients."""
READY_TIMEOUT_S: Final = 180.0
_PROBE_INTERVAL_S: Final = 0.1


@contextlib.asynccontextmanager
async def running(system: System, node_count: int) -> AsyncIterator[Links]:
    """Run the nodes 1 to `node_count` during a block, in a temporary directory. Raise NotInstalled or Unreachable."""
    nodes = [NodeId(number) for number in range(1, node_count + 1)]
    links = Links([OUTSIDE, *nodes], rng=random.Random(0))
    with tempfile.TemporaryDirectory(prefix="quorate-trial-") as directory:
        try:
            await system.setup(Path(directory), nodes, links)
            for node in nodes:
                await system.start(node)
            await wait_until_served(system, node_count, "the nodes did not become ready")
            yield links
        finally:
            await system.close()
            await links.close()


async def find_leader(system: System) -> NodeId:
    """Wait until a node says that it leads; raise Unreachable if none does."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    while (node := (await system.leader()).node) is None:
        if time.monotonic() > deadline:
            raise errors.Unreachable(f"no node became the leader within {READY_TIMEOUT_S:.0f} s")
        await asyncio.sleep(_PROBE_INTERVAL_S)
    return node


async def wait_until_served(
    system: System,
    node_count: int,
    sentence: str,
    *,
    timeout_s: float = READY_TIMEOUT_S,
    ask_leader: Callable[[], Awaitable[Leadership]] | None = None,
) -> Leadership:
    """Wait until a write through every node succeeds. After the timeout, raise Unreachable with the sentence."""
    ask_leader = ask_leader or system.leader
    clients = [system.client(place) for place in range(node_count)]
    deadline = time.monotonic() + timeout_s
    leadership = Leadership()
    last: list[str] = []
    try:
        while time.monotonic() < deadline:
            leadership = await ask_leader()
            outcomes = await asyncio.gather(*(_probe(client, place) for place, client in enumerate(clients)))
            last = [outcome for outcome in outcomes if outcome]
            if trouble := system.trouble():
                raise errors.Unreachable(f"{sentence}: {trouble}")
            if not last and len(leadership.answered) == node_count:
                return leadership
            await asyncio.sleep(_PROBE_INTERVAL_S)
    finally:
        for client in clients:
            await client.close()
    answered = ", ".join(map(str, leadership.answered)) or "none"
    cause = last[0] if last else f"nodes that answer: {answered}"
    raise errors.Unreachable(f"{sentence} within {timeout_s:.0f} s: {cause}")


async def _probe(client: Client, place: int) -> str:
    """Write once; return the error, or an empty string."""
    try:
        await client.write(f"probe-{place}", 1)
    except (errors.QuorateError, OSError) as error:
        return f"{type(error).__name__}: {error}"
    return ""
