"""QuotaShares: how much of each quota is used, so that an alert comes before the first refused write."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from quorate.client import Database, LocalExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.node.server.deadlines import QUOTA_PERCENT
from quorate.node.server.node import Node
from quorate.node.store import NodeInfo

log = logging.getLogger("quorate.quotas")

_INTERVAL: Final = seconds(10)
_PAUSE_S: Final = 0.01


class QuotaShares:
    """Every tenant can read a status, so that has only the highest share. The log has the names.

    Args:
        of_tenants: Returns the percentages of buckets and users, by their titles.
    """

    def __init__(self, node: Node, of_tenants: Callable[[], dict[str, int]]) -> None:
        self._node = node
        self._of_tenants = of_tenants
        self._of_databases: dict[str, int] = {}
        self._logged: set[str] = set()
        self._measuring: asyncio.Task[None] | None = None
        self._due_at: int = node.env.clock.now()
        node.on_look.append(self._look)
        node.on_info.append(self._describe)

    def stop(self) -> None:
        """End a running measurement."""
        self._node.on_look.remove(self._look)
        if self._measuring is not None:
            self._measuring.cancel()

    def _look(self) -> None:
        env = self._node.env
        if env.clock.now() < self._due_at:
            return
        self._due_at = env.clock.now() + _INTERVAL
        self._log_new()
        if not self._node.config.quotas.databases:
            self._of_databases = {}
        elif self._measuring is None or self._measuring.done():
            self._measuring = env.background.spawn(self._measure(), "measure the SQL databases")

    async def _measure(self) -> None:
        from quorate.services import sql_activity  # slow to import

        db = Database(LocalExecutor(self._node, self._node.env))
        limits = self._node.config.quotas.in_bytes("databases")
        shares: dict[str, int] = {}
        with contextlib.suppress(OperationError):  # without a quorum, the last sizes stay
            for keyspace in await sql_activity.keyspaces_with_sql(db):
                async for one in sql_activity.databases_in(db, keyspace):
                    if limit_bytes := limits.get(one.name, limits.get("*")):
                        title = f"database {one.name}"
                        shares[title] = max(shares.get(title, 0), 100 * (one.size_bytes or 0) // limit_bytes)
                    await asyncio.sleep(_PAUSE_S)
            self._of_databases = shares
            self._log_new()

    def _shares(self) -> dict[str, int]:
        shares = self._of_tenants() | self._of_databases
        if limit_bytes := self._node.config.storage.state_bytes_max:
            used_bytes = sum(part.base.usage.used_bytes for part in self._node.parts.values())
            shares["state of this node"] = 100 * used_bytes // limit_bytes
        return shares

    def _log_new(self) -> None:
        full = {title: percent for title, percent in self._shares().items() if percent >= QUOTA_PERCENT}
        for title in sorted(full.keys() - self._logged):
            log.warning("the %s has %d %% of its quota", title, full[title])
        self._logged = set(full)

    def _describe(self, info: NodeInfo) -> None:
        if shares := self._shares():
            info.counters["quota_used_percent"] = max(shares.values())
