"""Bundles: the records of jobs with neighbouring ids in one key. From format 3.

Most of the cost of a short job is that of creating, changing and removing its key. So plain jobs that are put together
share keys, and a command reads and writes each of these once. A job leaves its bundle when it is removed, or when it is
neither ready nor running. So a few jobs that wait for a long time do not keep a bundle in use.
"""

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from quorate.base.common.queue_messages import NewJob
from quorate.node.store.state.space import Space

R = TypeVar("R")

ID_COUNT: Final = 32
"""A job belongs to the bundle `id // ID_COUNT`."""
_PUT_COUNT_MIN: Final = 8
_PAYLOAD_BYTES_MAX: Final = 512
# Begins a payload that stands for another value, which may have keys of its own.
_MARK: Final = b"[1e999"


def may_bundle(jobs: list[NewJob]) -> bool:
    """Return whether the jobs of a put are many, small and ready at once, with one priority."""
    return len(jobs) >= _PUT_COUNT_MIN and all(
        0 < len(job.payload) <= _PAYLOAD_BYTES_MAX
        and job.priority == jobs[0].priority
        and not (job.delay_ms or job.key or job.turn or job.payload.startswith(_MARK))
        for job in jobs
    )


class Bundles(dict[int, dict[int, R]], Generic[R]):
    """The bundles that one command uses, by number. Each has records by id, which the command changes in place."""

    def __init__(
        self, space: Space, prefix: bytes, decode: Callable[[bytes], dict[int, R]], encode: Callable[[object], bytes]
    ) -> None:
        self._space = space
        self._prefix = prefix
        self._decode = decode
        self._encode = encode
        # The caller adds the numbers of those that it changes.
        self.changed: dict[int, None] = {}

    def __missing__(self, number: int) -> dict[int, R]:
        data = self._space.value(self._key(number), bytes) if self._space.store.format >= 3 else b""
        records = self[number] = self._decode(data) if data else {}
        return records

    def _key(self, number: int) -> bytes:
        return b"%bbundle:%d" % (self._prefix, number)

    def save(self) -> None:
        """Store the changed bundles, and remove the empty ones."""
        for number in self.changed:
            if records := self[number]:
                self._space.put(self._key(number), self._encode(records))
            else:
                self._space.delete(self._key(number))
