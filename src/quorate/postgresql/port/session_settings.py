"""Finds the TCP settings that a session has from its role, its database or its startup packet.

The server applies them to its own connection with the port, where they notice no client. A `SET` cannot be followed,
because the server does not report it.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from quorate.postgresql.port.context import Context
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.server_settings import StoredSettings, session_overrides, tcp_settings
from quorate.postgresql.port.session_record import SessionRecord
from quorate.postgresql.session import Session, SqlFailed

_READ_INTERVAL_S: Final = 1.0
_STORED: Final = """SELECT rolname, datname, setting FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS setting
LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database ON pg_database.oid = setdatabase
WHERE starts_with(setting, 'tcp_')"""


class SessionSettings:
    """It is given a view of the sessions that have logged in. `run` must be running."""

    def __init__(self, context: Context, session: OwnSession, sessions: Iterable[SessionRecord]) -> None:
        self._context, self._session, self._sessions = context, session, sessions
        self._stored: StoredSettings = {}

    def apply(self, record: SessionRecord) -> None:
        """Note the settings of a session in its handle, for the port to which its client has connected."""
        overrides = session_overrides(self._stored, record.startup)
        record.client.follow(tcp_settings(self._context.setup.settings | overrides) if overrides else None)

    async def run(self) -> None:
        """Follow the changes. This also keeps the session connected, so that a cancel needs no login."""
        applied = self._stored, self._context.tcp
        while True:
            await asyncio.sleep(_READ_INTERVAL_S)
            try:
                self._stored = await self._session.run(_read_stored)
            except SqlFailed:
                continue  # the barriers report a server that is not usable
            if applied != (self._stored, self._context.tcp):
                applied = self._stored, self._context.tcp
                for record in self._sessions:
                    self.apply(record)


def _read_stored(session: Session) -> StoredSettings:
    stored: StoredSettings = {}
    for role, database, setting in session.rows(_STORED):
        name, _, value = setting.partition("=")
        stored.setdefault((role, database), {})[name] = value
    return stored
