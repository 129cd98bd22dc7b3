"""Cancels a statement or ends a session for an administrator, who has seen it some seconds ago.

`pg_cancel_backend` and `pg_terminate_backend` would not do. They can end the wait of a commit for the standbys, which
then shows rows that a failover may remove. So a cancel takes the way of a client's own, through the gate. A session is
ended by closing its connection, which needs no signal: its backend rolls back, or goes on waiting with its commit.

All replies are held from before the session is compared with its id until the signal has been sent. So its client
cannot learn that the statement has ended, and send another one that the signal would meet. The signal goes to the
key of the connection that was compared, so it cannot meet a later session with the same process id either.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from quorate.postgresql.activity.sessions import STATEMENT_ID, TRANSACTION_ID, pid_in
from quorate.postgresql.channel import Interrupt, Interrupted
from quorate.postgresql.port.cancels import Cancels
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.leases import Leases
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.session_record import SessionRecord
from quorate.postgresql.session import Session, SqlFailed

# The limit of each of the two steps for which replies are held.
_STEP_S: Final = 1.0
_BACKEND: Final = f"SELECT {STATEMENT_ID}, {TRANSACTION_ID}, state, wait_event FROM pg_stat_activity WHERE pid = "


class _Obstacle(Exception):
    """Nothing was done."""


class Interrupts:
    """Those of one route. `by_pid` has its sessions."""

    def __init__(
        self,
        context: Context,
        leases: Leases,
        cancels: Cancels,
        own_session: OwnSession,
        by_pid: Mapping[int, SessionRecord],
    ) -> None:
        self._context, self._leases, self._cancels = context, leases, cancels
        self._own_session, self._by_pid = own_session, by_pid
        self._is_closed = False

    def close(self) -> None:
        """Handle the end of the route."""
        self._is_closed = True

    async def run(self, order: Interrupt) -> Interrupted:
        """Return what has happened, within a few seconds."""
        pid = pid_in(order.session_id)
        try:
            if (record := self._by_pid.get(pid)) is None:
                raise _Obstacle("has ended, or is not a session that passes the port")
            await self._check(pid, order)  # so that an outdated order holds no reply
            async with self._leases.paused():
                await self._check(pid, order)
                outcome = await self._interrupt(record, order)
        except _Obstacle as obstacle:
            return Interrupted(order.token, f"process {pid} {obstacle}; nothing was done", is_refused=True)
        self._context.log_session(f"for an administrator, {outcome}: {record.description}")
        return Interrupted(order.token, f"Process {pid}: {outcome}.")

    async def _check(self, pid: int, order: Interrupt) -> None:
        if self._is_closed:
            raise _Obstacle("has ended with its primary")
        try:
            async with asyncio.timeout(_STEP_S):
                rows = await self._own_session.run(Session.rows, f"{_BACKEND}{pid}")
        except (SqlFailed, TimeoutError) as cause:
            raise _Obstacle("cannot be examined, because the server does not answer in time") from cause
        if not rows:
            raise _Obstacle("has ended")
        [[statement_id, transaction_id, state, wait_event]] = rows
        if order.session_id.rpartition("-")[0] != transaction_id:
            raise _Obstacle("has ended that statement or transaction meanwhile")
        if wait_event == "SyncRep":
            raise _Obstacle("has committed, and waits for a standby; see `quorate postgresql status`")
        if order.ends_session:
            return
        if order.session_id != statement_id:
            raise _Obstacle("has ended that statement meanwhile")
        if state != "active" or wait_event == "ClientRead":
            raise _Obstacle("runs no statement, so a cancel would free no lock. End its session instead")

    async def _interrupt(self, record: SessionRecord, order: Interrupt) -> str:
        assert record.key is not None, "it is known by its process id"
        if self._is_closed or self._by_pid.get(record.key.pid) is not record:
            raise _Obstacle("has ended")
        if order.ends_session:
            record.end()
            return "the session is closed, and its open transaction is rolled back"
        try:
            async with asyncio.timeout(_STEP_S):
                await self._cancels.cancel(record.key)
        except TimeoutError:
            record.end()  # the signal may still come, and must meet no later statement
            return "the session is closed, because the server was slow to take the cancel"
        return "the statement is cancelled, unless it has just ended"
