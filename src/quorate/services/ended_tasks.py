"""The index of Django's tasks that have left their queue: by state and name, and then newest first.

An entry is an empty key, which is written and expires with the task's `Progress`. A list merges the entries of the
names that match. So its cost follows the number of names in the project, and not the number of tasks.
"""

from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.base.common import queue_messages
from quorate.services.queues.queue import Queue

EndState: TypeAlias = Literal["successful", "cancelled"]

_FORMAT: Final = 1
_MS_MAX: Final = 10**13 - 1
_DIGIT_COUNT: Final = 13


class EndedTask(NamedTuple):
    """An entry. The position sorts the entries of all names."""

    position: str
    path: str

    @property
    def result_id(self) -> str:
        """The id of the task."""
        return self.position[_DIGIT_COUNT:]


def position_of(result_id: str, finished_at: float) -> str:
    """Return the position of a task that has ended at a time, in seconds since 1970."""
    return f"{_MS_MAX - int(finished_at * 1000):0{_DIGIT_COUNT}}{result_id}"


def entry_key(queue: Queue, state: EndState, task: EndedTask) -> bytes:
    """Return the key of an entry."""
    return _prefix_of(queue, state) + f"{task.path} {task.position}".encode()


def _prefix_of(queue: Queue, state: EndState) -> bytes:
    return queue_messages.parts_prefix(queue.key) + f"ended{_FORMAT}:{state}:".encode()


async def list_ended(queue: Queue, state: EndState, *, word: str, start: str, count: int) -> list[EndedTask]:
    """Return the first entries from a position on, of the tasks whose paths contain a word in any case."""
    prefix = _prefix_of(queue, state)
    found: list[EndedTask] = []
    next_name = prefix
    while first := [item.key async for item in queue.db.scan(prefix, start=next_name, limit=1)]:
        path = first[0].removeprefix(prefix).decode().partition(" ")[0]
        own = entry_key(queue, state, EndedTask("", path))
        if word.casefold() in path.casefold():
            async for item in queue.db.scan(own, start=own + start.encode(), limit=count):
                found.append(EndedTask(item.key.removeprefix(own).decode(), path))  # noqa: PERF401
        next_name = own + b"\xff"
    return sorted(found)[:count]
