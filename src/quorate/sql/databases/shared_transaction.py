"""The one transaction of SQLite that all connections on a transaction of the store have in common.

They see each other's rows and never wait for each other. But each has a transaction of its own, which is a *share* of
this one from its first write on. SQLite commits when no share is open. A share is rolled back with a savepoint, which
is possible while no other share has written after it. Otherwise the transaction of the store fails as a whole: rows
that their writer has not rolled back never vanish from a job that is acknowledged.

Helpers often write `open(job.tx).execute(…)` and leave the outcome to their caller. Such a share is *loose*. Once its
connection is gone, the commit or rollback of a connection that was opened earlier includes it.
"""

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import apsw

from quorate.sql.concurrent.driver import Driver

ENTANGLED: Final = (
    "a rollback on one connection of this transaction concerns rows that another one has written; use one connection "
    "or session for both, or commit the first before the second writes"
)


@dataclass(eq=False, slots=True)
class Share:
    """The transaction of one connection."""

    connection: weakref.ref[object]
    # Its first entry.
    index: int | None = None
    # The names of its open savepoints, each with its entry.
    savepoints: tuple[tuple[str, int], ...] = ()
    began_with_savepoint: bool = False
    # If it began without BEGIN: the number of its connection, in the order of opening.
    loose_number: int = 0
    # Whether a statement of a strict connection has failed in it.
    is_aborted: bool = False


class SharedTransaction:
    """See the module. The caller holds the lock of the connections."""

    def __init__(self, engine: apsw.Connection | Driver) -> None:
        self._engine = engine
        # In their order, the shares that have written or set a savepoint. Entry N is SQLite's savepoint `quorate_N`.
        self._entries: list[Share] = []
        # The entries whose savepoint SQLite still has, and those after which something was written.
        self._kept: list[int] = []
        self._written: set[int] = set()
        self.open_shares: set[Share] = set()
        self.has_failed = False

    def before_write(self, share: Share, run: Callable[[str], None]) -> None:
        """Attribute what is written next to a share."""
        if not self._entries or self._entries[-1] is not share:
            self.add_entry(share, run)
        self._written.add(len(self._entries) - 1)

    def add_entry(self, share: Share, run: Callable[[str], None]) -> int:
        """Return a new point to which a share can roll back."""
        if not self._engine.in_transaction:
            run("BEGIN")
        while self._kept and not self._is_last_needed():  # each savepoint slows down every write
            run(f"RELEASE quorate_{self._kept[-1]}")
            self._kept.pop()
        index = len(self._entries)
        run(f"SAVEPOINT quorate_{index}")
        self._entries.append(share)
        self._kept.append(index)
        self.open_shares.add(share)
        if share.index is None:
            share.index = index
        return index

    def _is_last_needed(self) -> bool:
        last = [self._entries[index] for index in self._kept[-2:]]
        follows_its_like = sum(share in self.open_shares and share.connection() is None for share in last) == 2
        return not follows_its_like and self._is_needed(self._kept[-1])

    def _is_needed(self, index: int) -> bool:
        share = self._entries[index]
        if share not in self.open_shares:
            return False
        return index == share.index or any(index == own for _, own in share.savepoints)

    def adopt(self, heir: Share, number: int, *, undone_index: int | None) -> None:
        """Give a share the loose ones of later connections, before it commits, or rolls back to an entry."""
        loose = {share for share in self.open_shares if share.loose_number > number and not share.is_aborted}
        for index, share in enumerate(self._entries if loose else ()):
            if share in loose and share.connection() is None:
                self._entries[index], heir.index = heir, index if heir.index is None else min(index, heir.index)
                self.open_shares.discard(share)
                self.open_shares.add(heir)
            elif share in loose and undone_index is not None and index >= undone_index:
                self.has_failed = True  # its connection is in use, so either of the two may count on its own outcome

    def undo(self, share: Share, index: int, run: Callable[[str], None]) -> None:
        """Take back what a share has written since one of its entries."""
        later = range(index, len(self._entries))
        writers = {self._entries[one] for one in later if one in self._written}
        if share not in writers:
            return
        if len(writers) > 1 or index not in self._kept:
            self.has_failed = True
            return
        run(f"ROLLBACK TO quorate_{index}")
        self._written.difference_update(later)
        self._kept = [one for one in self._kept if one <= index or self._is_needed(one)]
        for one in self._kept:
            if one > index:  # it belongs to another share
                run(f"SAVEPOINT quorate_{one}")

    def end(self, share: Share, run: Callable[[str], None]) -> None:
        """Close a share, and keep what it has not taken back."""
        if self.open_shares == {share}:
            run("COMMIT" if self._written and not self.has_failed else "ROLLBACK")
            self._clear()
        self.open_shares.discard(share)

    def after_error(self, share: Share | None) -> bool:
        """Return whether SQLite has rolled back by itself, as after INSERT OR ROLLBACK."""
        if not self._entries or self._engine.in_transaction:
            return False
        self.has_failed |= bool({*self.open_shares, *(self._entries[one] for one in self._written)} - {share})
        self._clear()
        return True

    def _clear(self) -> None:
        self._entries, self._kept, self._written, self.open_shares = [], [], set(), set()
