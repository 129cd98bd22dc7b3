"""Runs the drains of the primary's port: that of all sessions, and those for the ports of nodes that stop."""

import asyncio
import math
from collections.abc import Callable, Collection, Iterator
from typing import Final, assert_never

from quorate.postgresql.channel import Drained
from quorate.postgresql.port.connection import Connection
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.drain import Action, Drain, Phase

_REVIEW_INTERVAL_S: Final = 0.01
_NAMED_COUNT_MAX: Final = 50


class Drains:
    """The drains in progress.

    Args:
        context: that of the port.
        connections: the set in which the primary keeps its connections.
        on_change: is called when `holds_connections` or `expects_cancels` may have changed.
    """

    def __init__(self, context: Context, connections: Collection[Connection], on_change: Callable[[], None]) -> None:
        self._context, self._connections, self._on_change = context, connections, on_change
        self._holds_until = -math.inf
        # Each with the port whose sessions it drains; None for all sessions.
        self._running: dict[Drain[Connection], str | None] = {}

    @property
    def holds_connections(self) -> bool:
        """Whether new connections wait for the next route. They do not wait for a supervisor that never sends one."""
        return now_s() < self._holds_until

    def expects_cancels(self, port: str) -> bool:
        """Return whether a drain that covers the sessions of a port has a slow statement."""
        return any(drain.expects_cancels and covered in (None, port) for drain, covered in self._running.items())

    async def drain_all(self, *, may_end_sessions: bool) -> Drained:
        """Hold new connections, and drain all sessions."""
        limits = self._context.limits
        self._holds_until = now_s() + limits.drain_s + limits.hold_s
        self._context.expect_switch()
        self._on_change()
        drain = await self._run(None, may_end_sessions=may_end_sessions)
        if drain.phase is Phase.ABANDONED:
            self._holds_until = -math.inf
            self._on_change()
        return _outcome(drain, self._context.setup.address)

    async def drain_port(self, port: str) -> Drained:
        """Drain the sessions that come through another port, which no longer takes new ones."""
        return _outcome(await self._run(port, may_end_sessions=True), port)

    async def _run(self, port: str | None, *, may_end_sessions: bool) -> Drain[Connection]:
        drain: Drain[Connection] = Drain(self._context.limits, now_s(), may_end_sessions=may_end_sessions)
        self._running[drain] = port
        try:
            sessions = self._review(drain, port)
            while drain.phase is Phase.RUNNING:
                await asyncio.sleep(_REVIEW_INTERVAL_S)
                sessions = self._review(drain, port)
        finally:
            del self._running[drain]
            self._on_change()
        if drain.phase is Phase.ABANDONED:
            for connection in sessions:
                if not connection.is_dismissed:
                    connection.dialogue.is_draining = False
                    connection.release()
        return drain

    def _review(self, drain: Drain[Connection], port: str | None) -> Collection[Connection]:
        """Take the next actions of a drain, and return the sessions that it had."""
        sessions = {
            connection: connection.dialogue
            for connection in self._connections
            if port in (None, connection.origin.port) and not connection.is_dismissed
        }
        for dialogue in sessions.values():
            dialogue.is_draining = True
        expected_cancels = drain.expects_cancels
        for connection, action in drain.review(sessions, now_s()).items():
            _take(action, connection)
        if drain.expects_cancels != expected_cancels:
            self._on_change()
        return sessions


def _take(action: Action, connection: Connection) -> None:
    match action:
        case Action.INSPECT:
            connection.server.write(connection.dialogue.inspect())
        case Action.RELEASE:
            connection.release()
        case Action.DISMISS:
            connection.dismiss()
        case Action.END:
            connection.end()
        case _:
            assert_never(action)


def _outcome(drain: Drain[Connection], port: str) -> Drained:
    return Drained(port=port, is_abandoned=drain.phase is Phase.ABANDONED, notes=tuple(_notes(drain)))


def _notes(drain: Drain[Connection]) -> Iterator[str]:
    verb = "was prevented by" if drain.phase is Phase.ABANDONED else "had to end"
    sessions = [connection for connection in drain.remaining if connection.key is not None]
    for session in sessions[:_NAMED_COUNT_MAX]:
        yield f"{verb} a session ({session.description}), because {drain.remaining[session]}"
    if len(sessions) > _NAMED_COUNT_MAX:
        yield f"{verb} {len(sessions) - _NAMED_COUNT_MAX} further sessions"
    if login_count := len(drain.remaining) - len(sessions):
        yield f"{verb} connections that had not logged in yet: {login_count}"
    if drain.silent_count:
        yield f"has closed sessions that were silent outside a transaction: {drain.silent_count}"
