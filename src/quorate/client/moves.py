"""Starts a move of keys into a keyspace in ranges, and follows it. The leader of the cluster does the work."""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from quorate.base.common.range_messages import MoveStatus
from quorate.client.database import Database
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, IndefiniteError, NotLeader, Overloaded, Unreachable

_POLL_S_MIN, _POLL_S_MAX = 0.02, 0.5
_OUTAGE_MAX: Final = seconds(60)


async def move_keys(
    db: Database,
    keyspace: str,
    *,
    cancel: bool = False,
    force: bool = False,
    report: Callable[[MoveStatus], None] = lambda _status: None,
) -> MoveStatus:
    """Move the keys of a keyspace with `move_in = true` out of the default keyspace.

    See docs/keys/moving-between-keyspaces.md.

    The cluster continues a move if this call is interrupted. It can be repeated at any time.

    Args:
        db: An embedded store, a member, or the connection of an administrator.
        keyspace: The name of the keyspace.
        cancel: Stop the move instead, and delete the copy.
        force: Move although clients have used commands on these keys that ranges refuse.
        report: Called with the status while the move runs.

    Returns:
        The last status: "done", "cancelled", or "failed" with all keys that cannot move. Then no key has moved.

    Raises:
        Refused: The move cannot begin.
        Unreachable: No leader has answered for a minute.
    """

    async def ask(*args: bytes) -> MoveStatus:
        clock = db.executor.env.clock
        deadline = clock.now() + _OUTAGE_MAX
        while True:
            try:
                reply = await db.executor.admin([b"MOVE", keyspace.encode(), *args])
                return msgspec.msgpack.decode(reply, type=MoveStatus)
            except (Conflict, IndefiniteError, NotLeader, Overloaded, Unreachable) as cause:
                if clock.now() > deadline:
                    raise Unreachable(f"the leader did not answer, and the move may still run: {cause}") from cause
            await asyncio.sleep(_POLL_S_MAX)

    begin, pause_s = b"CANCEL" if cancel else b"FORCE" if force else b"START", _POLL_S_MIN
    status = await ask(begin)
    while status.state not in ("done", "cancelled") and not 0 < status.problem_count <= len(status.problems):
        if status.state == "failed":
            more = await ask(b"STATUS", b"%d" % len(status.problems))
            status.problems += more.problems
            status = status if more.problems else more
            continue
        report(status)
        await asyncio.sleep(pause_s := min(2 * pause_s, _POLL_S_MAX))
        # A new leader does not know why a move has stopped, and finds out by repeating it.
        status = await ask(begin if status.state == "stopped" else b"STATUS")
    return status
