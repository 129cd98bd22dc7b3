"""The tickets that a process has committed and not offered yet, in a lane for each queue and priority."""

import collections
import itertools
from typing import Final, NamedTuple

from quorate.services.tickets.statements import PAGE_COUNT

# Beyond this, a lane gets only one page. Further tickets are left to the sweep.
_WAITING_COUNT_MAX: Final = 20_000


class _Entry(NamedTuple):
    # The number of entries that were added before it.
    serial: int
    ticket_id: str


class OfferLanes:
    """The lanes share each page, so a ticket does not wait behind a bulk in another lane. The caller has the lock."""

    def __init__(self) -> None:
        self.added_count = 0
        self._waiting_count = 0
        self._lanes: dict[str, collections.deque[_Entry]] = {}

    def __len__(self) -> int:
        return self._waiting_count

    def add(self, lane: str, ticket_id: str) -> None:
        """Append a ticket to a lane, unless too many wait."""
        entries = self._lanes.setdefault(lane, collections.deque())
        if self._waiting_count < _WAITING_COUNT_MAX or len(entries) < PAGE_COUNT:
            entries.append(_Entry(self.added_count, ticket_id))
            self.added_count += 1
            self._waiting_count += 1

    def next_page(self) -> dict[str, list[str]]:
        """Return the first ids of each lane, at most a page in all. They stay until `remove`."""
        page: dict[str, list[str]] = {}
        heads = [zip(itertools.repeat(lane), entries) for lane, entries in self._lanes.items()]
        in_turns = filter(None, itertools.chain.from_iterable(itertools.zip_longest(*heads)))
        for lane, entry in itertools.islice(in_turns, PAGE_COUNT):
            page.setdefault(lane, []).append(entry.ticket_id)
        return page

    def remove(self, page: dict[str, list[str]]) -> None:
        """Remove a page that was offered. Its lanes come last for the next one."""
        for lane, ticket_ids in page.items():
            entries = self._lanes.pop(lane)
            for _ in ticket_ids:
                entries.popleft()
            if entries:
                self._lanes[lane] = entries
        self._waiting_count = sum(map(len, self._lanes.values()))

    def has_offered(self, added_count: int) -> bool:
        """Return whether all tickets are gone that waited when `added_count` had a value."""
        return all(not entries or entries[0].serial >= added_count for entries in self._lanes.values())
