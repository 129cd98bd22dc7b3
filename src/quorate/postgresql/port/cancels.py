"""Passes cancel requests to the server, and looks at their backends until the gate knows their effect."""

import asyncio
from typing import Final

from quorate.postgresql.port.barriers import Looks
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.gate import Cancel, Sight
from quorate.postgresql.port.leases import Leases
from quorate.postgresql.port.messages import CancelKey
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.session import SqlFailed

_LOOK_INTERVAL_S: Final = 0.003


class Cancels:
    """The cancels of one route. `run` must be running."""

    def __init__(self, context: Context, leases: Leases, session: OwnSession) -> None:
        self._context, self._leases, self._gate, self._session = context, leases, leases.gate, session
        self._looks = Looks()
        # The requests that wait for the next look, by their backends. Each is told when it has been handled.
        self._requests: dict[int, tuple[CancelKey, asyncio.Event]] = {}
        self._has_requests = asyncio.Event()

    async def cancel(self, key: CancelKey) -> None:
        """Return when the server has taken the request of a known session, or when the request was dropped."""
        _, is_handled = self._requests.setdefault(key.pid, (key, asyncio.Event()))
        self._has_requests.set()
        await is_handled.wait()

    async def run(self) -> None:
        """Look before each signal, and then for as long as a cancel may be harmless."""
        while True:
            if self._gate.needs_looks:
                await asyncio.sleep(_LOOK_INTERVAL_S)
            else:
                await self._has_requests.wait()
            self._has_requests.clear()
            requests, self._requests = self._requests, {}
            look = self._gate.begin_look(now_s())
            try:
                sight = await self._session.run(self._looks.look, {*requests, *(cancel.pid for cancel in look.cancels)})
            except SqlFailed as cause:
                self._context.log(
                    "look", f"cannot look at the backend of a cancel, so replies wait for barriers: {cause}"
                )
                sight = None
            self._leases.pass_on(self._gate.finish_look(look, sight, now_s()))
            for key, is_handled in requests.values():
                self._begin(key, sight, is_handled)

    def _begin(self, key: CancelKey, sight: Sight | None, is_handled: asyncio.Event) -> None:
        backend, stage = (sight.backends.get(key.pid), sight.stages.get(key.pid, "")) if sight else (None, "")
        # The signal would undo nothing of such a commit. It would end its wait, and all replies would wait instead.
        is_too_late = backend is not None and backend.is_waiting_for_standbys
        if is_too_late or (cancel := self._gate.begin_cancel(key.pid, now_s(), stage)) is None:
            is_handled.set()
        else:
            self._context.start(self._send(cancel, key, is_handled))

    async def _send(self, cancel: Cancel, key: CancelKey, is_handled: asyncio.Event) -> None:
        """Send a request, and wait without a limit: until the server closes the connection, the signal may come."""
        await self._leases.recall()
        try:
            server = await self._context.hosts.connect(self._context.server_address)
        except OSError as cause:
            self._context.log("cancel", f"cannot pass a cancel request to the server: {cause}")
        else:
            server.write(key.request())
            await server.pump(lambda _answer: None)
            server.close()
        cancel.is_signalled = True
        is_handled.set()
