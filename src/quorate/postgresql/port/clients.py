"""Ends the connections of clients whose machines have vanished, so that their locks are released.

Keepalives notice that only while no byte is unacknowledged. Otherwise TCP goes on for a quarter of an hour. Its option
against that, `tcp_user_timeout`, also ends live clients that do not read, such as a paused `pg_dump`. So by default the
port asks the kernel whether each client still answers.
"""

import asyncio
import contextlib
import math
from collections.abc import Iterator
from typing import Final

from quorate.postgresql.port.context import Context
from quorate.postgresql.port.link import Link

_LOOK_INTERVAL_S: Final = 1.0


class Clients:
    """The connections that clients have made to this port. Those of other ports have a limit of their own."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._links: set[Link] = set()
        context.start(self._run())

    @contextlib.contextmanager
    def watching(self, client: Link) -> Iterator[None]:
        """Watch a connection during a block."""
        self._follow_settings(client)
        self._links.add(client)
        try:
            yield
        finally:
            self._links.remove(client)

    def _follow_settings(self, client: Link) -> None:
        if (wanted := client.session_tcp or self._context.tcp) != client.tcp:
            client.follow(wanted)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_INTERVAL_S)
            for client in self._links:
                self._follow_settings(client)
                tcp = client.tcp
                limit_s = max(self._context.limits.client_silence_s, tcp.keepalive_s, tcp.user_timeout_ms / 1_000)
                if (unanswered_s := client.unanswered_s()) == math.inf:  # also after a reset, while it is not read
                    client.abort()
                elif unanswered_s > limit_s:
                    client.abort()
                    self._context.log("vanished", f"has ended a session, because {client.host} no longer answers")
