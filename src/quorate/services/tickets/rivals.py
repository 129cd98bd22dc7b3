"""Notices two writable servers with the same tickets, as when a physical copy has the LOCATION of production.

The binding cannot tell them apart, and their hosts prove nothing, because a failover changes the host too. But a
server that a failover has replaced does not return without a restart. So the cluster remembers which servers the
processes have seen, by the time of their start. One that is seen again after another has run beside that other one.

That is only reported. To refuse one of them could stop production, because neither knows which one is the copy.
"""

import contextlib
from typing import Final

import msgspec

from quorate.base.common.ticket_reports import RIVALRY_SHOWN_MS, SERVERS_PREFIX, ServerReport
from quorate.client import Database
from quorate.kernel.errors import Conflict, Denied
from quorate.services.tickets import statements
from quorate.services.tickets.binding import SourceBinding
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource, log

_KEEP_S: Final = 86_400
_FORMER_COUNT_MAX: Final = 4


class RivalWatch:
    """The looks of one process. While the server stays the same, they write once a day."""

    def __init__(self, source: TicketSource, link: SourceLink, db: Database) -> None:
        self._source, self._link, self._db = source, link, db
        self._logged_ms = 0

    async def look(self, binding: SourceBinding) -> None:
        """Record the server of this process, and log an error if it has a rival."""
        # Shards may have the same binding, so the key also has the name that the settings give this database.
        key = SERVERS_PREFIX + f"{binding.actual.database}/{binding.stored_id}/{self._source.title}".encode()
        # Tickets need neither this key nor these functions. After a conflict, another process has looked.
        with contextlib.suppress(Denied, SourceError, Conflict):
            # In this order, our server is seen later than all that the report has.
            data, version = await self._db.get_versioned(key)
            for (server,) in await self._link.fetch(statements.READ_SERVER):
                now_ms = self._db.executor.env.clock.wall_ns() // 1_000_000
                report = _decode(data)
                if report is None or report.latest != server:
                    report = _with_server(report, server, binding.actual.database, now_ms)
                    await self._db.put(key, msgspec.json.encode(report), if_version=version, ttl=_KEEP_S)
                if report.has_rival(now_ms) and now_ms - self._logged_ms > RIVALRY_SHOWN_MS:
                    self._logged_ms = now_ms
                    log.error("%s: %s", self._source.title, report.warning)


def _decode(data: bytes | None) -> ServerReport | None:
    try:
        return msgspec.json.decode(data or b"", type=ServerReport)
    except msgspec.DecodeError, UnicodeError:
        return None


def _with_server(report: ServerReport | None, server: str, database: str, now_ms: int) -> ServerReport:
    if report is None:
        return ServerReport(database, server, [], 0)
    former = [report.latest, *(one for one in report.former if one != server)][:_FORMER_COUNT_MAX]
    return ServerReport(database, server, former, now_ms if server in report.former else report.returned_ms)
