"""Keeps the WAL that the archive lacks on the PostgreSQL of this node, so that a failover leaves no gap in it.

PostgreSQL does not replicate slots. So each node has one of its own, and advances it as the archiver reports.
`max_slot_wal_keep_size` limits it, and it is given up before the disk is short of space.
"""

import asyncio
import shutil
import threading
from contextlib import suppress
from typing import Final

from quorate.base.common.backend import NodeInfo
from quorate.base.env import Address, parse_address
from quorate.kernel import seconds
from quorate.kernel.errors import Corrupt
from quorate.node.server import BackupDuty, Node
from quorate.postgresql.health.room import Space, space_level
from quorate.postgresql.positions import lsn_text
from quorate.postgresql.session import ARCHIVE_SLOT, OWN_ROLE, Login, Session, SqlFailed, password_of

_INTERVAL: Final = seconds(2)
_TIMEOUT_S: Final = 10.0
_OWN: Final = f"FROM pg_replication_slots WHERE slot_name = '{ARCHIVE_SLOT}'"


def keep_slot(session: Session, *, is_wanted: bool, is_space_tight: bool, lsn: int | None) -> None:
    """Create, advance or drop the slot. `lsn` is the end of the archived WAL, if that is known."""
    status = session.value(f"SELECT coalesce(wal_status, 'lost') {_OWN}")
    is_in_the_way = is_space_tight and status in ("extended", "unreserved")
    if status and (not is_wanted or status == "lost" or is_in_the_way):
        session.rows(f"SELECT pg_drop_replication_slot('{ARCHIVE_SLOT}')")
    elif is_wanted and not status:
        session.rows(f"SELECT pg_create_physical_replication_slot('{ARCHIVE_SLOT}', true)")
    elif is_wanted and lsn is not None:
        text = lsn_text(lsn)
        session.rows(f"SELECT pg_replication_slot_advance(slot_name, '{text}') {_OWN} AND restart_lsn < '{text}'")


def used_percent(session: Session, free_bytes: int) -> int:
    """Return how much of its room the slot holds, given the space that the disk can still spare."""
    end = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END"
    for held, safe in session.rows(f"SELECT greatest(0, {end} - restart_lsn), safe_wal_size {_OWN}"):
        room_bytes = max(1, min(free_bytes, int(safe or free_bytes)))
        return 100 * int(held) // (int(held) + room_bytes)
    return 0


class ArchiveSlot:
    """Looks at the slot regularly, until `close`."""

    def __init__(self, node: Node, duty: BackupDuty) -> None:
        self._node, self._duty, self._thread = node, duty, threading.Thread()
        self._session: Session | None = None
        self._used_percent: int | None = None
        self._hurrying: asyncio.Task[None] | None = None
        node.on_info.append(self._describe)
        node.postgresql.archive_now = self._hurry
        self._timer = node.env.background.every(node.env.clock, _INTERVAL, self._begin, "keep WAL for the archive")

    def close(self) -> None:
        """Stop looking. The slot stays."""
        self._timer.cancel()
        self._node.on_info.remove(self._describe)
        self._node.postgresql.archive_now = lambda: None
        if self._hurrying is not None:
            self._hurrying.cancel()
        if self._session is not None:
            self._session.interrupt()

    def _describe(self, info: NodeInfo) -> None:
        if self._used_percent is not None:
            info.counters["archive_wal_used_percent"] = self._used_percent

    def _hurry(self) -> None:
        async def archive() -> None:
            await self._duty.flush()
            self._begin()

        if self._hurrying is None or self._hurrying.done():
            self._hurrying = self._node.env.background.spawn(archive(), "archive the WAL for an upgrade")

    def _begin(self) -> None:
        config, record = self._node.config, None
        if not config.postgresql.server or self._thread.is_alive():
            return
        with suppress(Corrupt):  # the status reports it
            record = self._node.postgresql.last_known()
        if record is None or not record.has_served:
            return
        listen = parse_address(config.postgresql.server, "postgresql.server")
        address = Address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listen.host, listen.host), listen.port)
        login = Login(address, OWN_ROLE, password_of(OWN_ROLE, record.secret))
        self._session = self._session or Session(login, _TIMEOUT_S)
        self._session.login = login
        lsn = self._duty.archived_lsn(record.system_id)
        # Not in a pool, because a hanging server must not keep the node from stopping.
        self._thread = threading.Thread(target=self._look, args=(self._session, lsn), daemon=True)
        self._thread.start()

    def _look(self, session: Session, lsn: int | None) -> None:
        config = self._node.config
        with suppress(SqlFailed, OSError):  # the server is starting, or is being repaired
            disk, least = shutil.disk_usage(config.data), config.storage.free_bytes_min
            level = space_level(Space.ENOUGH, free_bytes=disk.free, disk_bytes=disk.total, free_bytes_min=least)
            keep_slot(session, is_wanted=bool(config.backups.repository), is_space_tight=level >= Space.TIGHT, lsn=lsn)
            self._used_percent = used_percent(session, disk.free - least) if config.backups.repository else None
