"""Follows keys in ranges for blocking commands and notifications. Their changes do not pass `Backend.watch`."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Final

from quorate.base.common import subscriptions
from quorate.base.env import Background
from quorate.kernel.errors import OperationError
from quorate.node.store import Backend, Change, ReplyError

_RETRY_S: Final = 0.2


class RangeChanges:
    """Keeps subscriptions to prefixes, and renews those that fail.

    Args:
        on_change: receives each change.
        on_gap: called with a database and prefix whose earlier changes may not have been reported.
    """

    def __init__(
        self,
        backend: Backend,
        background: Background,
        on_change: Callable[[Change], None],
        on_gap: Callable[[int, bytes], None] = lambda _db, _prefix: None,
    ) -> None:
        self._backend, self._background, self._on_change, self._on_gap = backend, background, on_change, on_gap
        self._tasks: dict[tuple[int, bytes], asyncio.Task[None]] = {}

    @cached_property
    def keyspaces(self) -> list[tuple[int, bytes]]:
        """The database and prefix of each keyspace that is in ranges, or is moving there."""
        found = [one for one in self._backend.info().keyspaces if one.by == "ranges"]
        return [(one.database, one.prefix.encode()) for one in found if one.database is not None]

    def covers(self, db: int, key: bytes) -> bool:
        """Return whether a key is in one of `keyspaces`."""
        return any(db == number and key.startswith(prefix) for number, prefix in self.keyspaces)

    def follow(self, db: int, prefix: bytes) -> None:
        """Begin to follow a prefix. Idempotent."""
        if (db, prefix) not in self._tasks:
            self._tasks[db, prefix] = self._background.spawn(self._follow(db, prefix), name="follow keys in ranges")

    def end(self, is_kept: Callable[[int, bytes], bool] = lambda _db, _prefix: False) -> None:
        """Stop following all prefixes, or all but some."""
        for name in [name for name in self._tasks if not is_kept(*name)]:
            self._tasks.pop(name).cancel()

    async def _follow(self, db: int, prefix: bytes) -> None:
        while True:
            with suppress(OperationError):
                await self._follow_until_lost(db, prefix)
            self._on_gap(db, prefix)
            await asyncio.sleep(_RETRY_S)

    async def _follow_until_lost(self, db: int, prefix: bytes) -> None:
        lost = asyncio.Event()
        found = subscriptions.subscribe(
            self._backend, db, prefix, lambda change: lost.set() if change is None else self._on_change(change)
        )
        if isinstance(found, ReplyError):
            return
        try:
            for subscription in found:
                await subscription.start()
            self._on_gap(db, prefix)
            await lost.wait()
        finally:
            for subscription in found:
                subscription.end()
