"""Keeps the order of a queue among the tickets of all producers.

Such tickets share a line for their queue and priority. A producer offers its own together with the earlier ones of
that line that are still new. So it waits for no other process, and the marks keep each job from being put twice.

An offered ticket leaves the line, so that other producers need not ask the cluster about it. A producer that has a
stream of tickets and the line to itself puts that write off. Most of them have been removed by then.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.services.tickets import statements
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.visits import TicketVisit

# An old snapshot keeps all former tickets in the index. So an offer looks back only this far behind the last one of
# its process. It can pass a ticket whose transaction has stayed open for longer after the insert.
_LOOK_BACK_NS: Final = 60 * 10**9
_LINE_COUNT_MAX: Final = 1_000
# Another producer that comes finds these and its own in one page.
_LINGERING_COUNT_MAX: Final = statements.PAGE_COUNT * 3 // 4


@dataclass(slots=True)
class _Line:
    # The number up to which this process has last offered it.
    reached_number: int = 0
    # The tickets that this process has offered, and that may still be new in the table.
    lingering_ids: list[str] = field(default_factory=list)


class QueueLines:
    """What one process knows of these lines."""

    def __init__(self) -> None:
        self._lines: dict[str, _Line] = {}

    async def offer(self, tables: SchemaLink, visit: TicketVisit, name: str, own_ids: Sequence[str]) -> bool:
        """Offer one page. Return False if some tickets of this process still wait behind a bulk of another."""
        line = self._line_named(name)
        own = list(own_ids)
        floor = line.reached_number - _LOOK_BACK_NS
        rows = await tables.fetch(statements.READ_UP_TO_OWN, own, name, floor, line.lingering_ids, own)
        read_ids = {row[1] for row in rows}
        await visit.offer_line(rows, own, line.lingering_ids)
        is_lone_stream = len(own) > 1 and read_ids.issubset(own)
        if len(line.lingering_ids) > (_LINGERING_COUNT_MAX if is_lone_stream else 0):
            offered_ids = line.lingering_ids
            line.lingering_ids = []
            await tables.fetch(statements.LEAVE_LINE, offered_ids)
        if visit.is_held(name):
            return True  # a refused ticket holds the line, which is left to the sweep
        if len(rows) == statements.PAGE_COUNT and not read_ids.issuperset(own):
            return False
        if rows:
            line.reached_number = rows[-1][0]
        return True

    def _line_named(self, name: str) -> _Line:
        if name not in self._lines:
            if len(self._lines) >= _LINE_COUNT_MAX:
                self._lines.clear()
            self._lines[name] = _Line()
        return self._lines[name]
