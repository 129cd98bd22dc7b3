"""Tells the workers of Celery when their cluster was restored; see `celery/chords.py`."""

import time

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import QUEUE_INFIX, restore_time_key
from quorate.client import Database


async def store_restore_time(db: Database) -> None:
    """Give each queue of Celery the time of this restore."""
    now_s = time.time()
    async for queue in db.scan(messages.HEADER_PREFIX):
        if QUEUE_INFIX in messages.name_of(queue.key):
            await db.execute("SET", restore_time_key(queue.key), now_s)
