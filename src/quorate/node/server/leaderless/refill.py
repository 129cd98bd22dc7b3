"""Refill: a node that has lost its disk copies its cells from the other owners before it counts for a read again.

A write that a majority has acknowledged is on every majority of the other owners. Meanwhile the node stores new writes.

During a move that holds in both topologies. An owner that leaves may be gone forever, and its successor then needs the
cells of this node. So without that owner the node streams what it has, but still answers no read: the owner may only be
cut off from this node, and pass on writes that this node lacks. It copies those from the successor after the move.
"""

import asyncio
from collections.abc import Collection, Iterator
from typing import Final

from quorate.kernel import NodeId
from quorate.node.server.leaderless.part import REFILLING, LeaderlessReplica
from quorate.node.store import leaderless
from quorate.protocols.leaderless import Absorb, Leaderless, Preferences

_RETRY_AFTER_S: Final = 0.2


def set_refilling(part: LeaderlessReplica, *, is_refilling: bool) -> None:
    """Stop or resume answering reads."""
    part.is_refilling = is_refilling
    if part.machine is not None:
        part.machine.leaderless.owners.is_refilling = is_refilling
        part.jobs.refusal = REFILLING if is_refilling else None


def _owners_with(node: NodeId, *topologies: Preferences) -> Iterator[tuple[NodeId, ...]]:
    """Yield the owners of each run of keys that a node has."""
    for topology in topologies:
        yield from (owners for _start, _end, owners in topology.runs() if node in owners)


def _are_covered(owners: tuple[NodeId, ...], sources: Collection[NodeId], lost: Collection[NodeId]) -> bool:
    """Return whether the sources are a majority of the owners, or all of them that are not lost."""
    others = [one for one in owners if one not in lost]
    return sum(one in sources for one in others) >= min(len(owners) // 2 + 1, len(others))


def uncovered_owners(state: Leaderless, node: NodeId, sources: Collection[NodeId]) -> tuple[NodeId, ...]:
    """Return the owners of some keys of a node for which the sources are too few; empty if there are no such keys."""
    for owners in _owners_with(node, *state.owners.preferences):
        if len(owners) == 1 or not _are_covered(owners, sources, [node]):
            return owners
    return ()


def _may_stream(state: Leaderless, sources: Collection[NodeId]) -> bool:
    """Return whether data moves, and this node has its old cells back, except for those that only leavers have."""
    if state.next_topology is None:
        return False
    lost = {state.node, *set(state.topology.nodes()).difference(state.next_topology.nodes())}
    return all(_are_covered(one, sources, lost) for one in _owners_with(state.node, state.owners.preferences[0]))


def _may_read(state: Leaderless, sources: Collection[NodeId]) -> bool:
    return all(_are_covered(one, sources, [state.node]) for one in _owners_with(state.node, *state.owners.preferences))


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
        if sources and plans == state.owners.plans:
            if _may_read(state, sources):
                if state.owners.is_joint:
                    state.streams.index_keys()
                set_refilling(part, is_refilling=False)
                return
            if not state.owners.streams_while_refilling and _may_stream(state, sources):
                state.streams.index_keys()
                state.owners.streams_while_refilling = True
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
