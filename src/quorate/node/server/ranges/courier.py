"""Courier: takes the questions of a gateway to the leaders of ranges, and follows them when they move."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

from quorate.kernel import NodeId
from quorate.kernel.errors import HistoryCollected, Unreachable
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Ask, Changes, Question, Result, Written
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.replica import RangeReplica
from quorate.protocols.transactions import (
    DONE,
    Change,
    Coordinator,
    Get,
    Keys,
    Rows,
    Scan,
    Vote,
    Votes,
)

_DELAY_S_MIN: Final = 0.002
_DELAY_S_MAX: Final = 0.1


class Courier:
    """Asks the ranges of one keyspace. A copy on this node answers the reads that it can."""

    def __init__(self, shared: Shared, replicas: Mapping[int, RangeReplica]) -> None:
        self._shared = shared
        self._replicas = replicas

    async def scatter(self, keys: Keys, make: Callable[[Report], Question]) -> list[Any]:
        """Ask all ranges of some keys in parallel until each has answered, or one reports a conflict."""
        shared, delay_s = self._shared, _DELAY_S_MIN
        deadline = shared.now() + shared.context.config.request_timeout
        results: dict[tuple[int, int], Rows | Vote | Votes | Written] = {}
        while True:
            reports = shared.directory.cover(keys)
            asked = [(to, self._ask(to, make(to))) for to in reports or () if (to.id, to.epoch) not in results]
            is_complete = reports is not None
            for to, future in asked:
                result = await future
                if result is None or isinstance(result, Report):
                    is_complete = False
                    self._redirect(to, result)
                elif isinstance(result, Vote) and result.kind == "conflict":
                    return [result]
                else:
                    results[to.id, to.epoch] = result
            if is_complete:
                return [results[to.id, to.epoch] for to in reports or ()]
            if shared.now() > deadline:
                raise Unreachable("a range has no reachable leader, or a key stayed locked; nothing was changed")
            await asyncio.sleep(delay_s)
            delay_s = min(1.5 * delay_s, _DELAY_S_MAX)

    def _ask(self, to: Report, question: Question) -> asyncio.Future[Result]:
        shared, local = self._shared, self._replicas.get(to.id)
        is_local = (
            local and isinstance(question, (Get, Scan)) and local.machine.serves(to.epoch) and local.can_read(question)
        )
        node = shared.context.env.node if is_local else self._leader(to)
        return shared.exchange.ask(node, to.id, to.epoch, question, 3 * shared.election_timeout)

    def _leader(self, report: Report) -> NodeId:
        return report.leader or self._shared.context.env.rng.choice(report.applied.configuration.members)

    def _redirect(self, asked: Report, answer: Report | None) -> None:
        asked.leader = None if answer is None else answer.leader
        if answer is not None:
            self._shared.directory.learn(answer)

    def tell(self, to: Report, question: Question) -> None:
        """Send a request once, and ignore its result."""
        self._shared.exchange.send(self._leader(to), to.id, Ask(0, to.epoch, question))

    async def agree(self, keys: Keys, make: Callable[[Report], Question]) -> Vote:
        """Return the first objection of the ranges of some keys, or DONE."""
        return next((vote for vote in await self.scatter(keys, make) if vote != DONE), DONE)

    async def read(self, keys: Keys, make: Callable[[Report], Question]) -> list[Rows]:
        """Return one page from each range. Raise HistoryCollected."""
        pages = await self.scatter(keys, make)
        if Vote in map(type, pages):
            raise HistoryCollected(
                f"the time of this read is more than history_s = {self._shared.keyspace.history_s} seconds ago; "
                "read at a later time, use shorter transactions, or raise history_s"
            )
        return pages

    async def round(self, coordinator: Coordinator) -> bool:
        """Run one round of a transaction; return whether another one follows."""
        votes = await self.scatter(coordinator.keys, lambda to: coordinator.question(to.start, to.end))
        return coordinator.advance(votes)

    async def round_for_all(self, coordinators: list[Coordinator]) -> list[Coordinator]:
        """Ask each range once. Advance the coordinators that got all responses; return those with another round."""
        votes: list[list[Vote]] = [[] for _ in coordinators]
        covers = [self._shared.directory.cover(one.keys) or [] for one in coordinators]
        by_range: dict[int, tuple[Report, list[Change], list[list[Vote]]]] = {}
        for one, cover, received in zip(coordinators, covers, votes, strict=True):
            for to in cover:
                _to, changes, receivers = by_range.setdefault(to.id, (to, [], []))
                changes.append(one.question(to.start, to.end))
                receivers.append(received)
        asked = [(to, self._ask(to, Changes(changes)), receivers) for to, changes, receivers in by_range.values()]
        for to, future, receivers in asked:
            if isinstance(result := await future, Votes):
                for received, vote in zip(receivers, result.votes, strict=True):
                    received.extend([vote] if vote else ())
            else:
                self._redirect(to, result if isinstance(result, Report) else None)
        rounds = zip(coordinators, covers, votes, strict=True)
        return [one for one, cover, received in rounds if 0 < len(received) == len(cover) and one.advance(received)]
