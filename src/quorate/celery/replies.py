"""The results of the backend `rpc://`. Each thread of a client has a queue for them, which Celery names by a UUID.

Nothing removes such a queue when its client has gone. So it is a list that expires, and has no leases.
"""

import asyncio
import contextlib
import re
from collections.abc import Callable
from typing import Final

from quorate.base.env import restarted
from quorate.celery.broker import Broker
from quorate.client import Database
from quorate.kernel.errors import QuorateError
from quorate.services import RETRY_S

_KEEP_S: Final = 86_400
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def is_reply_name(name: str) -> bool:
    """Return whether Celery could have chosen a name for the replies to one client."""
    return _UUID.fullmatch(name) is not None


class ReplyList:
    """The unread replies to one client."""

    def __init__(self, broker: Broker, name: str) -> None:
        self._broker = broker
        self._key = broker.key(f"replies:{name}")

    def add(self, content: str, *, is_returned: bool = False) -> None:
        """Append a reply, or put one back at the front."""
        with self._broker.db.transaction() as tx:
            tx.execute("LPUSH" if is_returned else "RPUSH", self._key, content)
            tx.execute("EXPIRE", self._key, _KEEP_S)

    def pop(self) -> bytes | None:
        """Remove and return the first reply."""
        content: bytes | None = self._broker.db.execute("LPOP", self._key)
        return content

    def count(self) -> int:
        """Return the number of replies."""
        return int(self._broker.db.execute("LLEN", self._key))

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call a function on the event loop whenever the list may have replies. Return what ends that, for the loop."""
        db = self._broker.db._inner

        async def start() -> asyncio.Task[None]:
            return db.spawn(self._watch(db, on_change), "wait for replies")

        task = self._broker.run(start())

        def end() -> None:
            task.cancel()

        return end

    @restarted
    async def _watch(self, db: Database, on_change: Callable[[], None]) -> None:
        while True:
            with contextlib.suppress(QuorateError):
                async with db.watch(self._key) as changes:
                    on_change()
                    async for change in changes:
                        if change.kind == "put":
                            on_change()
            await asyncio.sleep(RETRY_S)
