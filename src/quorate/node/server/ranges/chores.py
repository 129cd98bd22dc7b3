"""Chores: the background work on the data of a keyspace in ranges: old versions, expired keys, pages and indexes."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Final

from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.node.server.ranges.clients import Clients
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.index_builder import IndexBuilder
from quorate.node.server.ranges.page_sweeper import PageSweeper
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.server.ranges.upkeep import Upkeep
from quorate.protocols.transactions import expired_keys

_INDEX_INTERVAL_S: Final = 1.0
_EXPIRY_INTERVAL_S: Final = 0.5
_CATALOG_INTERVAL: Final = seconds(60)
_SWEEP_PAUSE_S: Final = 0.002
_HELD_PAUSE_S: Final = 0.05


class Chores:
    """The chores of one keyspace on one node. They run in small steps, and wait while checkpoints are behind."""

    def __init__(
        self, shared: Shared, clients: Clients, replicas: Mapping[int, RangeReplica], is_moving_in: Callable[[], bool]
    ) -> None:
        self._shared, self._clients, self._replicas, self._is_moving_in = shared, clients, replicas, is_moving_in
        self._page_sweeper = PageSweeper(shared, clients.gateway, replicas, self._pause)
        self._is_sweeping = False
        # The ranges with old versions, in the order in which they are swept.
        self.to_sweep: dict[Upkeep, None] = {}

    def start(self) -> None:
        """Begin the work that does not depend on `look`."""
        for work in (self._expire, self._build_local_indexes, self._build_global_indexes):
            self._shared.keep(work)

    def look(self) -> None:
        """Begin a sweep, unless one is in progress."""
        if not self._is_sweeping:
            self._is_sweeping = True
            self._shared.keep(self._sweep)

    async def _pause(self) -> None:
        """Wait between two steps of background work that changes the table."""
        await asyncio.sleep(_SWEEP_PAUSE_S)
        while self._shared.is_held():  # noqa: ASYNC110  (it ends with time, too)
            await asyncio.sleep(_HELD_PAUSE_S)

    async def _sweep(self) -> None:
        while self._shared.copies.maybe_erase():
            await self._pause()
        for upkeep in list(self.to_sweep):
            for _ in upkeep.sweep():
                await self._pause()
            del self.to_sweep[upkeep]
        self._is_sweeping = False

    async def _expire(self) -> None:
        """Delete the expired keys and unused pages of the ranges that this node leads, with ordinary transactions."""
        while True:
            await asyncio.sleep(_EXPIRY_INTERVAL_S)
            if self._is_moving_in():
                continue
            self._page_sweeper.look()
            for keys in expired_keys(self._shared.copies.table, self._shared.exchange.clock.now() // 1_000):
                await self._clients.expire([key for key in keys if self._leads(key)])
                await asyncio.sleep(_SWEEP_PAUSE_S)

    def _leads(self, key: bytes) -> bool:
        report = self._shared.directory.find(key)
        return report is not None and report.id in self._replicas and self._replicas[report.id].is_leader

    async def _build_local_indexes(self) -> None:
        while self._shared.copies.table.maybe_build():
            await self._pause()

    async def _build_global_indexes(self) -> None:
        """Apply the declaration of this node while it leads the cluster."""
        builder, due = IndexBuilder(self._clients.gateway, self._shared.keyspace.indexed_fields("global")), 0
        while True:
            await asyncio.sleep(_INDEX_INTERVAL_S)
            with contextlib.suppress(OperationError):
                while self._shared.context.cluster.is_leader and self._shared.now() >= due:
                    if not await builder.maybe_step():
                        due = self._shared.now() + _CATALOG_INTERVAL
                    await asyncio.sleep(_SWEEP_PAUSE_S)
