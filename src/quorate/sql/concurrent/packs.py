"""What a client keeps of its packed locks (`server/sql/packed_locks.py`), to take them again after an election."""

from collections.abc import Iterator
from itertools import islice

import msgspec

from quorate.sql.concurrent.spooled import Extent, ScratchFile
from quorate.sqlcore import messages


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
        self._stored: list[tuple[int, Extent]] = []
        self._last_number = 0

    def new_number(self) -> int:
        """Return that of the next pack. If a number were used again, a released pack would count again."""
        self._last_number += 1
        return self._last_number

    def add(self, number: int, keys: messages.Keys) -> None:
        """Note that the coordinator has packed some keys."""
        if keys:
            self._stored.append((number, self._file.write(messages.encode(keys))))

    def reclaims(self, held: messages.Keys, held_at: int) -> Iterator[messages.LockRequest]:
        """Yield the requests that take all locks again. The ordinary ones are first, because they have the groups."""
        for keys in in_parts(held.copy()):
            yield messages.LockRequest(keys=keys, held_at=held_at)
        for number, extent in self._stored.copy():
            if messages.pack_key(number) in held:
                for keys in in_parts(msgspec.msgpack.decode(self._file.read(extent))):
                    yield messages.LockRequest(keys=keys, held_at=held_at, pack=number)
