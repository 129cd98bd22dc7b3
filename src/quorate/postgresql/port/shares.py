"""Runs a relay's shares of the drains, and reports them to the owner."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, assert_never

from quorate.postgresql.port.connection import Connection
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.drain import Action, Share
from quorate.postgresql.port.relay_client import RelayClient
from quorate.postgresql.port.relay_messages import BeginShare, Remaining, ShareReport, TakeStep
from quorate.postgresql.port.streams import StreamConnection

_REVIEW_INTERVAL_S: Final = 0.01


class RunningShare:
    """One share. It is given the relay's clients by their numbers, and a function that sends to the owner."""

    def __init__(
        self,
        context: Context,
        order: BeginShare,
        clients: Mapping[int, RelayClient],
        send: Callable[[ShareReport], None],
    ) -> None:
        self._order, self._clients, self._send = order, clients, send
        self._share: Share[RelayClient] = Share(context.limits, order.begun_at, may_end_sessions=order.may_end_sessions)
        self._report = ShareReport(order.drain)
        self._review()  # before the next message, which may be a step

    async def run(self) -> None:
        """Return at its end."""
        while not self._share.phase.is_final:
            await asyncio.sleep(_REVIEW_INTERVAL_S)
            if not self._share.phase.is_final:
                self._review()

    def take(self, message: TakeStep) -> None:
        """Follow a decision of the owner, who may not know yet that this share has ended."""
        if not self._share.phase.is_final:
            self._act(self._share.take(message.step, self._sessions(), now_s()))

    def _review(self) -> None:
        self._act(self._share.review(self._sessions(), now_s()))

    def _sessions(self) -> dict[RelayClient, Dialogue]:
        clients = (self._clients[number] for number in self._order.clients if number in self._clients)
        return {client: client.dialogue for client in clients if _must_leave(client.connection)}

    def _act(self, actions: Mapping[RelayClient, Action]) -> None:
        for client, action in actions.items():
            _take(action, client)
        share = self._share
        remaining = (
            Remaining(client.number, client.dialogue.application, why) for client, why in share.remaining.items()
        )
        report = ShareReport(
            self._order.drain,
            share.step_count,
            share.phase,
            share.expects_cancels,
            share.silent_count,
            tuple(remaining),
        )
        if report != self._report:
            self._report = report
            self._send(report)


def _must_leave(connection: Connection | None) -> bool:
    """A stream is never idle, and its slot keeps what it has not confirmed. So it goes on until its route ends."""
    return connection is None or not (connection.is_dismissed or isinstance(connection, StreamConnection))


def _take(action: Action, client: RelayClient) -> None:
    if action is Action.END:
        client.abort()
        return
    connection = client.connection
    assert connection is not None, "only a session that has logged in is answered, or has a withheld request"
    match action:
        case Action.INSPECT:
            connection.server.write(connection.dialogue.inspect())
        case Action.RELEASE:
            connection.release()
        case Action.DISMISS:
            connection.dismiss()
        case _:
            assert_never(action)
