"""Callers of a node: the type of a connection, and a caller that receives a single reply."""

import asyncio
from collections.abc import Callable, Hashable
from typing import Any, Protocol

from quorate import kernel
from quorate.base.common.commands import Command
from quorate.base.common.reply import Reply, ReplyError
from quorate.kernel.errors import from_code


class Caller(kernel.Caller[Reply | Command], Protocol):
    """A client connection. A `Command` in place of a reply is a read that was not executed."""

    def __hash__(self) -> int:
        return object.__hash__(self)


class Answer:
    """Receives one reply, for code that has no connection.

    Args:
        on_reply: called when the reply has arrived.
        client: stands for a connection in leaderless keyspaces, which remember what each connection has read.
    """

    defers_reads = False

    def __init__(self, on_reply: Callable[[], None] = lambda: None, client: Hashable | None = None) -> None:
        self.client = client
        self._on_reply = on_reply
        # None until the reply arrives. Calls that answer immediately need not wait.
        self.reply: Any = None
        self._has_arrived = asyncio.Event()

    def complete(self, reply: Any) -> None:
        """Accept the reply."""
        self.reply = reply
        self._has_arrived.set()
        self._on_reply()

    def flush(self) -> None:
        """Do nothing: there is no connection to flush."""

    async def result(self) -> Any:
        """Wait for the reply and return it. Raise it if it is an error."""
        await self._has_arrived.wait()
        if isinstance(self.reply, ReplyError):
            raise from_code(self.reply.code, self.reply.text)
        return self.reply


async def reply_to(send: Callable[[Command, Caller], None], command: Command) -> Any:
    """Send a command, and return its reply. Raise it if it is an error."""
    send(command, answer := Answer())
    return await answer.result()
