"""Refill: a node that has lost its disk copies its cells from the other owners before it counts for a read again.

A write that a majority has acknowledged is on every majority of the other owners. Meanwhile the node stores new writes.
"""

import asyncio
from collections.abc import Collection
from typing import Final

from quorate.kernel import NodeId
from quorate.protocols.leaderless import Absorb, Leaderless
from quorate.server.leaderless.part import REFILLING, LeaderlessReplica
from quorate.store import leaderless

_RETRY_AFTER_S: Final = 0.2


def set_refilling(part: LeaderlessReplica, *, is_refilling: bool) -> None:
    """Stop or resume answering reads."""
    part.is_refilling = is_refilling
    if part.machine is not None:
        part.machine.leaderless.owners.is_refilling = is_refilling
        part.jobs.refusal = REFILLING if is_refilling else None


def uncovered_owners(
    state: Leaderless, node: NodeId, sources: Collection[NodeId], *, may_lose: bool = False
) -> tuple[NodeId, ...]:
    """Return the owners of some keys of a node for which the sources are too few; empty if there are no such keys.

    With `may_lose`, no copy is expected from an owner that is being removed.
    """
    staying = (state.next_topology or state.topology).nodes()
    for _start, _end, owners in state.owners.preferences[0].runs():
        others = [one for one in owners if one != node and (one in staying or not may_lose)]
        needed_count = max(min(len(owners) // 2 + 1, len(others)), not may_lose)
        if node in owners and sum(one in sources for one in others) < needed_count:
            return owners
    return ()


async def refill(part: LeaderlessReplica) -> None:
    """Return when this node durably has its cells again."""
    # Until then, a coordinator may still count an acknowledgement of the lost directory.
    await asyncio.sleep(part.keyspace.replication.request_timeout_ms / 1_000)
    while part.machine is None:  # noqa: ASYNC110
        await asyncio.sleep(_RETRY_AFTER_S)
    state, plans, buckets = part.machine.leaderless, None, dict[NodeId, int]()
    while True:
        if plans != state.owners.plans:
            plans, buckets = state.owners.plans, dict.fromkeys(state.owners.peers, 0)
        for peer, first in buckets.items():
            buckets[peer] = await _copy(part, peer, first)
        sources = [peer for peer, first in buckets.items() if first == leaderless.BUCKET_COUNT]
        # Without a source, this node may only know a topology that is long outdated.
        if sources and plans == state.owners.plans and not uncovered_owners(state, state.node, sources, may_lose=True):
            if state.owners.is_joint:
                state.streams.index_keys()
            set_refilling(part, is_refilling=False)
            return
        await asyncio.sleep(_RETRY_AFTER_S)


async def _copy(part: LeaderlessReplica, peer: NodeId, first: int) -> int:
    """Store the cells of a peer from a bucket on, while it answers; return the next bucket."""
    assert part.listing is not None, "a part with a machine has a listing"
    assert part.host is not None, "a part with a machine has a host"
    wal = part.context.wal
    while first < leaderless.BUCKET_COUNT and (page := await part.listing.page_of(peer, first)):
        part.host.call(Absorb(tuple((key, cell) for _bucket, key, cell in page.rows if cell)))
        part.context.turn.ask()
        first, ordinal = page.end, wal.last_ordinal
        await asyncio.sleep(len(page.rows) / part.keyspace.replication.stream_rate)
        while wal.stable_ordinal < ordinal:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return first
