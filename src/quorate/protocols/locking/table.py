"""Shared and exclusive locks, granted in order of arrival, and their wait-for graph."""

from itertools import takewhile
from typing import Literal

Mode = Literal["shared", "exclusive"]


class LockTable:
    """The locks of numbered transactions. A transaction waits for at most one lock."""

    def __init__(self) -> None:
        # Transaction → key → mode.
        self.held: dict[int, dict[str, Mode]] = {}
        # Transaction → its request, oldest first.
        self.waiting: dict[int, tuple[str, Mode]] = {}

    def holds(self, transaction: int, key: str, mode: Mode) -> bool:
        """Return whether a transaction holds this lock or a stronger one."""
        return self.held.get(transaction, {}).get(key) in {mode, "exclusive"}

    def maybe_acquire(self, transaction: int, key: str, mode: Mode) -> bool:
        """Grant a lock and return True, or queue the request. A repeated request keeps its place."""
        if self.holds(transaction, key, mode):
            return True
        self.waiting[transaction] = (key, mode)
        if self.blockers(transaction):
            return False
        del self.waiting[transaction]
        self.held.setdefault(transaction, {})[key] = mode
        return True

    def release(self, transaction: int, key: str) -> None:
        """Release one lock."""
        del self.held[transaction][key]

    def release_all(self, transaction: int) -> None:
        """Release the locks of a transaction, and withdraw its request."""
        self.held.pop(transaction, None)
        self.waiting.pop(transaction, None)

    def blockers(self, transaction: int) -> list[int]:
        """Return the edges of a waiting transaction in the wait-for graph. Complexity: O(transactions)."""
        key, mode = self.waiting[transaction]
        claims = [(other, locks[key]) for other, locks in self.held.items() if key in locks]
        # Readers queue behind a waiting writer, or they would starve it. An upgrade does not: that writer waits for it.
        if not self.holds(transaction, key, "shared"):
            earlier = takewhile(lambda item: item[0] != transaction, self.waiting.items())
            claims += [(other, theirs) for other, (wanted, theirs) in earlier if wanted == key]
        return sorted({other for other, theirs in claims if other != transaction and "exclusive" in {mode, theirs}})

    def deadlock(self) -> tuple[int, ...]:
        """Return a shortest cycle of the wait-for graph, with its first transaction repeated at the end, or ().

        A longer cycle may pass through a transaction that merely queues, whose abort would not end the deadlock.
        """
        # Breadth-first from every waiting transaction: (first, last) → a shortest path.
        paths: dict[tuple[int, int], tuple[int, ...]] = {(first, first): (first,) for first in self.waiting}
        for _ in self.waiting:
            for (first, last), path in list(paths.items()):
                for blocker in self.blockers(last):
                    if blocker == first:
                        return (*path, first)
                    if blocker in self.waiting:
                        paths.setdefault((first, blocker), (*path, blocker))
        return ()
