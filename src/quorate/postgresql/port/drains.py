"""Runs the drains of the primary's port: that of all sessions, and those for the ports of nodes that stop.

The relays have the sessions, and each runs its share (`shares`). The owner decides and sums up.
"""

import asyncio
import itertools
import math
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final

from quorate.postgresql.channel import Drained
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.drain import Drain, Phase
from quorate.postgresql.port.relay_messages import BeginShare, ShareReport, TakeStep
from quorate.postgresql.port.relays import Relay
from quorate.postgresql.port.session_record import SessionRecord

_REVIEW_INTERVAL_S: Final = 0.005
_NAMED_COUNT_MAX: Final = 50
_numbers: Final = itertools.count(1)


class Drains:
    """The drains in progress.

    Args:
        context: that of the port.
        records: a view of the connections to the server of this node.
        on_change: is called when `holds_connections` or `expects_cancels` may have changed.
    """

    def __init__(self, context: Context, records: Collection[SessionRecord], on_change: Callable[[], None]) -> None:
        self._context, self._records, self._on_change = context, records, on_change
        self._holds_until = -math.inf
        self._of_all: Drain | None = None
        # The drains that have a slow statement, each with the port whose sessions it drains; None for all sessions.
        self._slow: dict[Drain, str | None] = {}

    @property
    def holds_connections(self) -> bool:
        """Whether new connections wait for the next route. They do not wait for a supervisor that never sends one."""
        return now_s() < self._holds_until

    def expects_cancels(self, port: str) -> bool:
        """Return whether a drain that covers the sessions of a port has a slow statement."""
        return any(covered in (None, port) for covered in self._slow.values())

    async def drain_all(self, *, may_end_sessions: bool) -> Drained:
        """Hold new connections, and drain all sessions."""
        limits = self._context.limits
        self._holds_until = now_s() + limits.drain_s + limits.hold_s
        self._context.expect_switch()
        self._on_change()
        drained = await self._run(None, may_end_sessions=may_end_sessions)
        if drained.is_abandoned:
            self._holds_until = -math.inf
            self._on_change()
        return drained

    def abandon(self) -> None:
        """Give up the drain of all sessions, if it is still running."""
        if self._of_all is not None:
            self._of_all.is_wanted = False

    async def drain_port(self, port: str) -> Drained:
        """Drain the sessions that come through another port, which no longer takes new ones."""
        return await self._run(port, may_end_sessions=True)

    async def _run(self, port: str | None, *, may_end_sessions: bool) -> Drained:
        number, begun_at = next(_numbers), now_s()
        drain = Drain(self._context.limits, begun_at, may_end_sessions=may_end_sessions)
        if port is None:
            self._of_all = drain
        covered: dict[Relay, dict[int, SessionRecord]] = {}
        for record in self._records:
            if port in (None, record.origin.port) and record.client.relay is not None:
                covered.setdefault(record.client.relay, {})[record.client.number] = record
        for relay, records in covered.items():
            relay.shares[number] = ShareReport(number)
            relay.send(BeginShare(number, tuple(records), begun_at, may_end_sessions))
        try:
            while self._review(drain, number, covered, port) is Phase.RUNNING:  # noqa: ASYNC110
                await asyncio.sleep(_REVIEW_INTERVAL_S)
        finally:
            reports = {relay: relay.shares.pop(number) for relay in covered}
            self._slow.pop(drain, None)
            self._on_change()
        remaining: dict[SessionRecord, str] = {}
        for relay, report in reports.items():
            remaining |= _settle(drain, relay, report, covered[relay])
        notes = _notes(drain, remaining, sum(report.silent_count for report in reports.values()))
        address = self._context.setup.address if port is None else port
        return Drained(port=address, is_abandoned=drain.phase is Phase.ABANDONED, notes=tuple(notes))

    def _review(self, drain: Drain, number: int, relays: Collection[Relay], port: str | None) -> Phase:
        reports = {relay: relay.shares[number] for relay in relays if not relay.has_ended.is_set()}
        if drain not in self._slow and any(report.expects_cancels for report in reports.values()):
            self._slow[drain] = port
            self._on_change()
        if (step := drain.review(reports.values(), now_s())) is not None:
            for relay in reports:
                relay.send(TakeStep(number, step))
        return drain.phase


def _settle(
    drain: Drain, relay: Relay, report: ShareReport, records: Mapping[int, SessionRecord]
) -> dict[SessionRecord, str]:
    """Return the sessions of a share that were there at the deadline. End those of a relay that has not done so."""
    if report.phase.is_final:
        for remaining in report.remaining:
            records[remaining.client].application = remaining.application
        return {records[remaining.client]: remaining.reason for remaining in report.remaining}
    unanswered = [record for number, record in records.items() if number in relay.clients]
    if drain.phase is Phase.COMPLETE:
        for record in unanswered:
            record.end()
    return dict.fromkeys(unanswered, f"its relay {relay.pid} did not answer")


def _notes(drain: Drain, remaining: Mapping[SessionRecord, str], silent_count: int) -> Iterator[str]:
    if drain.phase is Phase.ABANDONED and not drain.is_wanted:
        yield "gave way to commits that waited behind a burst of WAL"
        return
    verb = "was prevented by" if drain.phase is Phase.ABANDONED else "had to end"
    sessions = [record for record in remaining if record.key is not None]
    for session in sessions[:_NAMED_COUNT_MAX]:
        yield f"{verb} a session ({session.description}), because {remaining[session]}"
    if len(sessions) > _NAMED_COUNT_MAX:
        yield f"{verb} {len(sessions) - _NAMED_COUNT_MAX} further sessions"
    if login_count := len(remaining) - len(sessions):
        yield f"{verb} connections that had not logged in yet: {login_count}"
    if silent_count:
        yield f"has closed sessions that were silent outside a transaction: {silent_count}"
