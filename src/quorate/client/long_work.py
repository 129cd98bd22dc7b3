"""Before a planned switchover, waits for the transactions that its drain would end. The primary serves meanwhile."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from quorate.kernel.errors import QuorateError

WAIT_S: Final = 60.0
# The default deadline of a drain.
_LONG_S: Final = 2.0
_INTERVAL_S: Final = 0.5


class _Session(msgspec.Struct):
    pid: int
    user: str
    database: str
    statement: str
    transaction_s: float | None


class _Sessions(msgspec.Struct):
    sessions: list[_Session]


async def wait_for_long_work(
    ask_primary: Callable[..., Awaitable[bytes]], report: Callable[[str], None], wait_s: float
) -> None:
    """Name each long transaction, and return when there is none, or after a time.

    A server that cannot list its sessions is not waited for, because the switchover may be its repair.
    """
    now, named = asyncio.get_running_loop().time, set()
    ends_at = now() + wait_s
    with contextlib.suppress(QuorateError):
        while now() < ends_at:
            found = msgspec.json.decode(await ask_primary(b"POSTGRESQL", b"ACTIVITY", b"SESSIONS"), type=_Sessions)
            if not (long := [session for session in found.sessions if (session.transaction_s or 0) > _LONG_S]):
                return
            for session in long:
                if session.pid not in named:
                    named.add(session.pid)
                    report(
                        f"waiting up to {ends_at - now():.0f} s for a transaction of {session.transaction_s:.0f} s "
                        f"(process {session.pid}, user {session.user!r}, database {session.database!r}): "
                        f"{session.statement[:200]!r}"
                    )
            await asyncio.sleep(_INTERVAL_S)
