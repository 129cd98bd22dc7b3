"""Keeps the order of a queue among the tickets of all producers.

Such tickets share a line for their queue and priority. A producer offers its own together with the earlier ones of
that line that are still new. So it waits for no other process, and the marks keep each job from being put twice.
"""

from collections.abc import Sequence
from typing import Final

from quorate.services.tickets import statements
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.visits import TicketVisit

# An old snapshot keeps all former tickets in the index. So an offer looks back only this far behind the last one of
# its process. It can pass a ticket whose transaction has stayed open for longer after the insert.
_LOOK_BACK_NS: Final = 60 * 10**9
_LINE_COUNT_MAX: Final = 1_000


class QueueLines:
    """What one process knows of these lines."""

    def __init__(self) -> None:
        # The number up to which it has last offered each line.
        self._reached: dict[str, int] = {}

    async def offer(self, tables: SchemaLink, visit: TicketVisit, line: str, own_ids: Sequence[str]) -> bool:
        """Offer one page. Return False if some tickets of this process still wait behind a bulk of another."""
        floor = self._reached.get(line, 0) - _LOOK_BACK_NS
        rows = await tables.fetch(statements.READ_UP_TO_OWN, list(own_ids), line, floor, list(own_ids))
        if not await visit.offer_line(line, rows, own_ids):
            return True  # a refused ticket holds the line, which is left to the sweep
        if len(rows) == statements.PAGE_COUNT and not {row[1] for row in rows}.issuperset(own_ids):
            return False
        if rows:
            if len(self._reached) >= _LINE_COUNT_MAX:
                self._reached.clear()
            self._reached[line] = rows[-1][0]
        return True
