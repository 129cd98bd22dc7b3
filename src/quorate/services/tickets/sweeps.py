"""Chooses the due tickets that one process visits, among all processes that sweep a table.

A sweep does not claim its tickets, because that would write each of them a second time. It is safe for several
processes to visit the same page, and rare while the pages are short. But in a bulk they would all do the same work. So
a process that finds that another one has settled a full page first only watches from then on, until the oldest due
ticket stays the same for a round.
"""

import asyncio
import collections
import contextlib
import math
from collections.abc import Callable
from typing import Final

from quorate.kernel.errors import BadPayload
from quorate.services.running import OUTAGES
from quorate.services.tickets import statements
from quorate.services.tickets.calls import decode_call, lane_of
from quorate.services.tickets.duties import warn_once
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import Rows
from quorate.services.tickets.statements import PAGE_COUNT, TicketState
from quorate.services.tickets.visits import TicketVisit

_PASS_S: Final = 1.0


class DueSweep:
    """The sweep of the tickets with one state in one schema."""

    def __init__(self, tables: SchemaLink, state: TicketState) -> None:
        self._tables = tables
        self._state = state
        # While another process works through a bulk: the oldest due ticket in the last round.
        self._watched_id: str | None = None
        self._pass_at = -math.inf
        self._is_storage_checked = False

    async def visit_page(self, new_visit: Callable[[], TicketVisit]) -> bool:
        """Visit the oldest due tickets. Return whether this process should go on with the next page at once."""
        visit = new_visit()
        rows = await self._tables.fetch(statements.READ_DUE, self._state.value)
        if len(rows) < PAGE_COUNT:
            self._watched_id = None
            await visit.settle_due(rows)
            return False
        oldest_id = rows[0][1]
        if self._watched_id not in (None, oldest_id):
            self._watched_id = oldest_id
            return False
        await self._check_storage()
        await self._maybe_pass_bulk(new_visit(), rows)
        is_first = await visit.settle_due(rows) >= PAGE_COUNT / 2
        self._watched_id = None if is_first else oldest_id
        return is_first

    async def _check_storage(self) -> None:
        """Warn at the first bulk if the table lacks its migration. Alembic does not generate that."""
        schema = self._tables.schema
        if self._is_storage_checked or not schema:
            return
        options = await self._tables.fetch(statements.READ_SEPARATION, f"{statements.quote(schema)}.quorate_tickets")
        self._is_storage_checked = True
        if not any(is_separated for (is_separated,) in options):
            remedy = " ".join(statements.qualify(statements.SEPARATE_PAYLOADS, schema).split())
            warn_once(f"each check of a waiting ticket copies its payload; unless migrate is pending, run: {remedy}")

    async def _maybe_pass_bulk(self, visit: TicketVisit, oldest: Rows) -> None:
        """Offer the latest tickets of small lanes. If their producer has ended, they would wait for the whole bulk."""
        now = asyncio.get_running_loop().time()
        if self._state != TicketState.NEW or now < self._pass_at:
            return
        self._pass_at = now + _PASS_S
        latest = _by_lane(await self._tables.fetch(statements.READ_LATEST_DUE))
        bulk_lanes = _by_lane([(ticket_id, call) for _, ticket_id, _, _, call, *_ in oldest])
        small = [ids for lane, ids in latest.items() if lane not in bulk_lanes and len(ids) < PAGE_COUNT / 2]
        if ticket_ids := [ticket_id for ids in small for ticket_id in ids]:
            with contextlib.suppress(*OUTAGES):  # of one Raft group, which must not stop the bulk
                await visit.run(statements.READ, ticket_ids[:PAGE_COUNT])


def _by_lane(rows: Rows) -> dict[str, list[str]]:
    """Return the ids in some rows of an id and a call."""
    lanes = collections.defaultdict(list)
    for ticket_id, call in rows:
        with contextlib.suppress(BadPayload):  # its visit shows that on the ticket
            lanes[lane_of(decode_call(bytes(call)))].append(ticket_id)
    return lanes
