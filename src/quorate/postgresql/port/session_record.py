"""What the owner knows of one connection to the server of this node."""

import asyncio
from typing import NamedTuple

from quorate.postgresql.port.admission import Verdict
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.messages import CancelKey, Startup


class Origin(NamedTuple):
    """Where a connection comes from."""

    # The machine of the client.
    host: str
    # The port that forwards it; empty if the client has connected to this one.
    port: str = ""
    # That port's number for the connection.
    number: int = 0


class SessionRecord:
    """A client, from its first packet on. It belongs to the task that makes it."""

    # Set before the first reply.
    startup: Startup

    def __init__(self, client: ClientHandle, origin: Origin) -> None:
        self.client = client
        self.origin = origin
        self.key: CancelKey | None = None
        # As of the login, or of the last drain that has named the session.
        self.application = ""
        self.login_deadline: asyncio.Timeout | None = None
        self.verdict = Verdict.WAITING
        self.has_verdict = asyncio.Event()
        self._task = asyncio.current_task()

    @property
    def description(self) -> str:
        """What an operator needs to find the session and its client. It has logged in."""
        user, database = (name.decode(errors="replace") for name in (self.startup.user, self.startup.database))
        process = f"process {self.key.pid}, " if self.key else ""
        application = f", application {self.application!r}" if self.application else ""
        return f"{process}user {user!r}, database {database!r}{application}, machine {self.origin.host}"

    def end(self) -> None:
        """Close the connection at once, so that the client gets no held reply."""
        self.client.abort()
        if self._task is not None:
            self._task.cancel()
