"""What makes a planned restart harmless: all copies are current before it, and other nodes lead during it."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from quorate.kernel import NodeId
from quorate.kernel.errors import TimedOut
from quorate.node.server.part import Part, PartContext, Seat
from quorate.node.store import OK, Reply
from quorate.protocols.ordering import Replicator

_INTERVAL_S: Final = 0.05
_TRANSFER_COUNT_MAX: Final = 50
"""Per interval, so that thousands of ranges do not hold their elections at once."""
_BEHIND_COUNT_MAX: Final = 100
_STOP_TIMEOUT_S: Final = 5.0


class Handover:
    """Acts on the groups and ranges of one node.

    Args:
        parts: Returns the parts that are in use.
    """

    def __init__(self, context: PartContext, parts: Callable[[], Iterable[Part]]) -> None:
        self._context = context
        self._parts = parts
        self._node = context.env.node

    def _seats(self) -> Iterator[Seat]:
        seats = (seat for part in self._parts() for seat in part.seats())
        return (seat for seat in seats if seat.machine.configuration.is_voter(self._node))

    def _followers(self, machine: Replicator) -> list[NodeId]:
        """Return the other voters that hold data, if this node leads them."""
        voters = machine.configuration.voters if machine.leader == self._node else ()
        return [node for node in voters if node != self._node and node not in machine.witnesses]

    async def settle(self) -> Reply:
        """Wait until every group has a leader, and the followers of this node hold what is committed now.

        Returns:
            The name of a group that has no quorum without this node; None if there is none.
        """
        config, clock = self._context.config, self._context.env.clock
        deadline = clock.now() + config.request_timeout
        targets: dict[str, int] = {}
        while problems := list(self._problems(targets)):
            if clock.now() > deadline:
                raise TimedOut(problems[0])
            await asyncio.sleep(_INTERVAL_S)
        for seat in self._seats():
            if len(seat.machine.configuration.voters) < 3:
                return seat.name.encode()
        design = config.design
        is_needed = not design.machine.CHANGES_MEMBERS and not design.promises(config.node_ids).crash_count
        return design.name.encode() if is_needed else None

    def _problems(self, targets: dict[str, int]) -> Iterator[str]:
        links = self._context.links
        if links.conditions[self._node].is_rejoining:
            yield f"node {self._node} is getting its data back"
        for node, condition in links.conditions.items():
            if condition.is_stopping and (node == self._node or links.is_up(node)):
                yield f"node {node} is stopping"
        for name, machine, _transfer in self._seats():
            if machine.leader is None:
                yield f"{name} has no leader"
            for node in self._followers(machine):
                if machine.match_index_of(node) < targets.setdefault(name, machine.commit_index):
                    yield f"node {node} is behind in {name}"

    async def drain(self) -> Reply:
        """Transfer every leadership that a reachable node can take. Raise TimedOut if some remain."""
        await self._context.until(lambda: not self._maybe_transfer(), "this node still leads", interval_s=_INTERVAL_S)
        return OK

    async def drain_quietly(self) -> None:
        """Drain before a shutdown, which must not wait for long."""
        with contextlib.suppress(TimedOut, TimeoutError):
            async with asyncio.timeout(_STOP_TIMEOUT_S):
                await self.drain()

    def give_way(self) -> None:
        """Begin to transfer the leaderships that a fit node with disk space can take at once."""
        context = self._context
        transfers = (
            (seat, node)
            for seat, node in self._successors()
            if context.is_fit(node) and not context.space.is_short_at(node)
            if seat.machine.match_index_of(node) >= seat.machine.commit_index - _BEHIND_COUNT_MAX
        )
        self._maybe_transfer(transfers)

    def _maybe_transfer(self, chosen: Iterator[tuple[Seat, NodeId]] | None = None) -> bool:
        transfers = list(islice(chosen or self._successors(), _TRANSFER_COUNT_MAX))
        for seat, successor in transfers:
            seat.transfer(successor)
        self._context.turn.ask()
        return bool(transfers)

    def _successors(self) -> Iterator[tuple[Seat, NodeId]]:
        for seat in self._seats():
            if nodes := [node for node in self._followers(seat.machine) if self._context.links.is_up(node)]:
                self._context.env.rng.shuffle(nodes)  # spreads the ranges, and avoids a node that has just hung
                yield seat, max(list(filter(self._context.is_fit, nodes)) or nodes, key=seat.machine.match_index_of)
