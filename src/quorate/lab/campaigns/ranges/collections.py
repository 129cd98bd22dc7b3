"""The client for tiny pages on a keyspace in ranges, and the check that its unused pages are removed."""

from quorate.base.common.keys import GARBAGE_ROWS, PAGES
from quorate.base.env import Address
from quorate.client import Connection, RangeKeyspace
from quorate.kernel import SECOND
from quorate.kernel.errors import HistoryCollected
from quorate.lab.campaigns.options import Failed
from quorate.lab.campaigns.paged_collections import PagedCollections
from quorate.lab.campaigns.server_run import PROGRESS_BOUND
from quorate.node.store import range_calls


class RangeCollections(PagedCollections):
    """Uses database 0."""

    async def connect(self, address: Address) -> Connection:
        """Return a connection to the keyspace."""
        return await Connection.open(self.env.streams, address)

    async def finish(self, address: Address) -> None:
        """Read all collections, and wait for each reply as long as the cluster may take to recover.

        Pages can be in ranges that no earlier check has used, so these may still be electing leaders. The client waits
        instead of reconnecting, because a new connection would hide a request that is never answered.
        """
        self._reply_timeout_s = PROGRESS_BOUND / SECOND
        await super().finish(address)


async def has_garbage(shop: RangeKeyspace) -> bool:
    """Return whether pages may wait to be removed. Raise Failed if pages are missing, or nothing will remove them."""
    rows = range_calls.rows
    try:
        if problems := await shop.check_pages():
            raise Failed("divergence", problems[0])
        stored = {key: value async for key, _time, value in shop.stored_rows(None, await shop.now())}
    except HistoryCollected:  # a scan can outlast a history of one second; the caller looks again until its deadline
        return True
    if any(key.startswith(GARBAGE_ROWS[0]) for key in stored):
        return True
    owners = {key[: rows.OWNER_BYTES] for key in stored if key.startswith(PAGES[0])}
    if len(owners) != sum(map(rows.is_paged, stored.values())):
        raise Failed("divergence", "a Redis command has removed a head, but left no garbage row")
    return False
