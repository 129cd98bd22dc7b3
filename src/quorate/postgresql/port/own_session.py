"""A connection of the port to the server of its node. It has a thread, because its statements block."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Concatenate, ParamSpec, TypeVar

from quorate.postgresql.port.context import Context
from quorate.postgresql.session import OWN_ROLE, Login, Session, SqlFailed

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class OwnSession:
    """It connects at its first use, and again after a failure. `timeout_s` is the longest silence of the server."""

    def __init__(self, context: Context, timeout_s: float | None) -> None:
        self._context = context
        self._session = Session(self._login(), timeout_s)
        self._thread = ThreadPoolExecutor(1, "own session")

    async def run(
        self,
        work: Callable[Concatenate[Session, Arguments], Result],
        *args: Arguments.args,
        **kwargs: Arguments.kwargs,
    ) -> Result:
        """Call a function with the session, after all earlier ones. Raise its SqlFailed."""
        try:
            return await asyncio.wrap_future(self._thread.submit(work, self._session, *args, **kwargs))
        except SqlFailed:
            self._session.login = self._login()  # the setup may have changed
            raise

    def close(self) -> None:
        """Give up the statement in progress, and disconnect."""
        self._session.interrupt()
        self._thread.submit(self._session.close)
        self._thread.shutdown(wait=False)

    def _login(self) -> Login:
        context = self._context
        tls = context.tls.for_server if context.tls else None
        return Login(context.server_address, OWN_ROLE, context.setup.password, tls=tls)
