"""Tells the status of the cluster about a task that waits because no worker of its queue knows it.

A worker that lacks the task sets a key to 1. One that knows it, and gets a message that has waited, sets the key to 0,
which the others leave alone. The key outlasts the longest pause between two offers of such a message.
"""

import contextlib
import hashlib
import math
from typing import Final

from quorate.base.common.ticket_reports import UNKNOWN_TASK_PREFIX
from quorate.kernel.errors import QuorateError
from quorate.services import Seat

_KEEP_S: Final = 60
_REPEAT_S: Final = 10
_EXTENSION: Final = "unknown tasks"


async def report_task(seat: Seat, task: str, *, is_known: bool) -> None:
    """Note whether this worker knows a task. That is repeated at most every few seconds, and may be lost."""
    queue = seat.queue
    db = queue.db
    key = UNKNOWN_TASK_PREFIX + hashlib.blake2b(queue.key + task.encode(), digest_size=16).hexdigest().encode()
    now_s = db.executor.env.clock.now() / 1e9
    reported_at: dict[tuple[bytes, bool], float] = db.extensions.get(_EXTENSION, {})
    if now_s < reported_at.get((key, is_known), -math.inf) + _REPEAT_S:
        return
    recent = {report: at for report, at in reported_at.items() if now_s < at + _REPEAT_S}
    db.extensions[_EXTENSION] = recent | {(key, is_known): now_s}
    with contextlib.suppress(QuorateError):  # also for a login that has only its queue
        if is_known:
            await db.put(key, b"0", ttl=_KEEP_S)
        elif await db.execute("SET", key, "1", "NX", "GET", "EX", _KEEP_S) == b"1":
            await db.execute("EXPIRE", key, _KEEP_S)
