"""Revocations that outlive the workers.

Celery's workers keep a revocation in memory, for three hours. That is enough on Redis, where a delayed task waits in
a worker. Here it waits in the cluster or as a ticket, and may reach a worker that has never heard of the revocation.
So the caller of `revoke` also stores a key, and a worker reads the keys of each task that it takes. The task is then
given to Celery as revoked, which sets its state, tells its chord and sends the usual signal and event.

A key applies only to what was published before it, and to the retries and callbacks of that. So an id can be used
again. It does not expire while a waiting task needs it. Once a week, one worker looks for the others; see
`forget_unused`.
"""

import asyncio
import contextlib
import json
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import decode_celery_message
from quorate.base.env import restarted
from quorate.celery.headers import origin_at_of, read_content
from quorate.celery.keys import fitting_key
from quorate.client import Database
from quorate.kernel.errors import QuorateError
from quorate.services import Queue, stored_jobs

# Only an older revocation can be unused. A task that it applies to may still be a ticket before that.
_YOUNG_S: Final = 86_400
# An unused one is kept for this time, because a search can miss a job that changes its state.
_UNUSED_KEEP_S: Final = 6 * 86_400
_SEARCH_INTERVAL_S: Final = 7 * 86_400
_FIRST_LOOK_S: Final = 60
_LOOK_INTERVAL_S: Final = 3_600
_PAGE_COUNT: Final = 200
# Between two pages of a search. A million waiting tasks then take about five minutes.
_PAUSE_S: Final = 0.05


class Revocable(NamedTuple):
    """What decides whether a task is revoked."""

    # For its id, and for each of its stamps.
    names: list[str]
    published_at: float


def _names_of_stamps(stamps: object) -> list[str]:
    if not isinstance(stamps, dict):
        return []
    return [
        f"stamp:{json.dumps([header, value], default=str)}"
        for header, values in stamps.items()
        for value in (values if isinstance(values, list | tuple | set) else [values])
    ]


def revocable_of(task_id: str, message: dict[str, Any]) -> Revocable:
    """Return the names under which the task in a message of Kombu can be revoked."""
    headers = message["headers"]
    names = [f"id:{task_id}"] if task_id else []
    return Revocable(names + _names_of_stamps(headers.get("stamps")), origin_at_of(message["properties"]))


def names_revoked_by(command: object) -> list[str]:
    """Return what a message of Celery's remote control revokes. One for only some workers is left to these."""
    if not isinstance(command, dict) or command.get("destination") or command.get("pattern"):
        return []
    arguments = command.get("arguments") or {}
    if command.get("method") in ("revoke", "terminate"):
        task_ids = arguments.get("task_id") or []
        return [f"id:{task_id}" for task_id in (task_ids if isinstance(task_ids, list | tuple | set) else [task_ids])]
    if command.get("method") == "revoke_by_stamped_headers":
        stamps = arguments.get("headers")
        if isinstance(stamps, list):  # from the command line
            stamps = dict(str(pair).partition("=")[::2] for pair in stamps)
        return _names_of_stamps(stamps)
    return []


class Revocations:
    """Those of one project. Each is a key with its time, in seconds since 1970."""

    def __init__(self, db: Database, key_prefix: bytes, queue_prefix: str) -> None:
        """The names of the project's queues begin with `queue_prefix`."""
        self._db = db
        self._prefix = key_prefix + b"revoked:"
        self._search_key = key_prefix + b"revocations-searched"
        self._queue_prefix = queue_prefix

    def _now(self) -> float:
        return float(self._db.executor.env.clock.wall_ns() / 1e9)

    def _key_of(self, name: str) -> bytes:
        return fitting_key(self._prefix, name.encode(errors="replace"))

    async def add(self, names: list[str]) -> None:
        """Store revocations. This may be repeated."""
        for first in range(0, len(names), _PAGE_COUNT):
            async with self._db.transaction() as tx:
                for name in names[first : first + _PAGE_COUNT]:
                    tx.put(self._key_of(name), b"%r" % self._now())

    async def find(self, tasks: list[Revocable]) -> list[list[bytes]]:
        """Return the keys of the revocations that apply to each of some tasks, with one request."""
        keys = list({self._key_of(name): None for task in tasks for name in task.names})
        values = await self._db.executor.read([b"MGET", *keys], "linearizable") if keys else []
        ends = {key: float(value) for key, value in zip(keys, values, strict=True) if value}
        return [
            [key for key in map(self._key_of, task.names) if key in ends and task.published_at <= ends[key]]
            for task in tasks
        ]

    @restarted
    async def keep_forgetting(self) -> None:
        """Call `forget_unused` when it is this worker's turn."""
        await asyncio.sleep(_FIRST_LOOK_S)
        while True:
            with contextlib.suppress(QuorateError):  # the revocations stay until the next search
                has_any = bool([item async for item in self._db.scan(self._prefix, limit=1)])
                if has_any and await self._db.execute("SET", self._search_key, "", "NX", "EX", _SEARCH_INTERVAL_S):
                    await self.forget_unused()
            await asyncio.sleep(_LOOK_INTERVAL_S)

    async def forget_unused(self) -> None:
        """Set the expiry of the old revocations that apply to no waiting task. Complexity: O(waiting tasks)."""
        young_from = self._now() - _YOUNG_S
        used: set[bytes] = set()
        headers = messages.HEADER_PREFIX + b"{" + self._queue_prefix.encode()
        for name in [messages.name_of(item.key) async for item in self._db.scan(headers)]:
            for state in ("delayed", "ready"):
                used |= await self._find_used(Queue(self._db, name), state)
        unused = []
        async for item in self._db.scan(self._prefix):
            if item.key not in used and float(item.value or 0) < young_from:
                unused.append(item.key)
            if len(unused) == _PAGE_COUNT:
                await self._expire(unused)
                unused = []
        await self._expire(unused)

    async def _find_used(self, queue: Queue, state: str) -> set[bytes]:
        used: set[bytes] = set()
        cursor = None
        while True:
            jobs, cursor = await stored_jobs(queue, state, _PAGE_COUNT, cursor)
            tasks = []
            for job in jobs:
                with contextlib.suppress(msgspec.DecodeError):  # it never runs
                    message = decode_celery_message(await queue.payloads.load(job.payload, f"job {job.id}"))
                    tasks.append(revocable_of(message.id, read_content(message.content)))
            used.update(*await self.find(tasks))
            if cursor is None:
                return used
            await asyncio.sleep(_PAUSE_S)

    async def _expire(self, keys: list[bytes]) -> None:
        if keys:
            async with self._db.transaction() as tx:
                for key in keys:
                    tx.execute("EXPIRE", key, _UNUSED_KEEP_S, "NX")
            await asyncio.sleep(_PAUSE_S)
