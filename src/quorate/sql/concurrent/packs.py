"""What a client keeps of its packed locks (`node/server/sql/packed_locks.py`), to take them again after an election."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from quorate.sql.concurrent.spooled import Extent, ScratchFile
from quorate.sqlbase.core import messages

MEMORY_BYTES_MAX: Final = 64 << 10
"""Of all packs of a transaction. SET CONSTRAINTS packs even a single key, which must not cost a file."""


def in_parts(keys: messages.Keys) -> list[messages.Keys]:
    """Return keys in parts that fit into a request, with room for a few more; at least one part."""
    if len(keys) <= (count := messages.KEY_COUNT_MAX * 3 // 4):
        return [keys.copy()]
    pairs = iter(keys.items())
    return [dict(islice(pairs, count)) for _ in range(0, len(keys), count)]


class Packs:
    """Those of one transaction. The heartbeats read them from another thread."""

    def __init__(self) -> None:
        self._file = ScratchFile()
        self._stored: list[tuple[int, bytes | Extent]] = []
        self._size_bytes = 0
        self._last_number = 0

    def new_number(self) -> int:
        """Return that of the next pack. If a number were used again, a released pack would count again."""
        self._last_number += 1
        return self._last_number

    def add(self, number: int, keys: messages.Keys) -> None:
        """Note that the coordinator has packed some keys."""
        if not keys:
            return
        data = messages.encode(keys)
        self._size_bytes += len(data)
        if self._size_bytes <= MEMORY_BYTES_MAX:
            self._stored.append((number, data))
        else:
            self._stored.append((number, self._file.write(data)))

    def reclaims(self, held: messages.Keys, held_at: int) -> Iterator[messages.LockRequest]:
        """Yield the requests that take all locks again. The ordinary ones are first, because they have the groups."""
        for keys in in_parts(held.copy()):
            yield messages.LockRequest(keys=keys, held_at=held_at)
        for number, stored in self._stored.copy():
            if messages.pack_key(number) in held:
                data = stored if isinstance(stored, bytes) else self._file.read(stored)
                for keys in in_parts(msgspec.msgpack.decode(data)):
                    yield messages.LockRequest(keys=keys, held_at=held_at, pack=number)
