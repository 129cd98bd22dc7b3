"""Refuses a start in a transaction of PostgreSQL whose id is known to have other arguments.

Its ticket would fail after the commit, and leave the rows without their run. But a transaction must not depend on the
cluster. So only a client that is connected asks, and it waits only briefly. What this misses, the ticket finds.
"""

import asyncio
from typing import Final

import msgspec

from quorate.client import Database, RemoteExecutor
from quorate.kernel.errors import QuorateError
from quorate.services.scopes import project_of
from quorate.services.tickets.calls import NewTicket
from quorate.services.tickets.sources import Outbox
from quorate.services.workflows.history import RunInfo
from quorate.services.workflows.records import Records, Start, check_same_arguments

# So that a transaction with many starts takes linear time.
_EARLIER_COUNT_MAX: Final = 1_000
_WAIT_S_MAX: Final = 0.1
# After a question without an answer, a client asks none for this time.
_REST_S: Final = 30
_ASKS_AT: Final = "when start_in asks the cluster again"


async def refuse_reused_id(db: Database, outbox: Outbox, ticket: NewTicket, info: RunInfo) -> None:
    """Raise KeyReused if an earlier ticket of the transaction or the cluster has this run with other arguments."""
    # A rollback to a savepoint may have undone those that are inserted.
    for earlier in outbox.waiting[-_EARLIER_COUNT_MAX:]:
        if earlier.line == ticket.line and earlier.call == ticket.call:
            check_same_arguments(msgspec.json.decode(earlier.payload, type=Start).info, info)
    if (stored := await _stored_info(db, info)) is not None:
        check_same_arguments(stored, info)


async def _stored_info(db: Database, info: RunInfo) -> RunInfo | None:
    now = asyncio.get_running_loop().time
    is_connected = not isinstance(db.executor, RemoteExecutor) or db.executor.address is not None
    if not is_connected or now() < db.extensions.get(_ASKS_AT, 0):
        return None
    try:
        async with asyncio.timeout(_WAIT_S_MAX):
            await project_of(db).learn(db)
            return await Records(db, info.address.workflow).info(info.address.id)
    except QuorateError, TimeoutError:
        db.extensions[_ASKS_AT] = now() + _REST_S
        return None
