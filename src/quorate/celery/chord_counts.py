"""Counts the parts of a chord for the result backend. Each step may be repeated, and any process may die after any.

    KEY:size     the number of parts in the header
    KEY:added    a set with the ids of further parts, from `add_to_chord`
    KEY:places   a hash from each id to the place in the header of the first part that has ended with it
    KEY:parts    a hash from the name of each part that has ended to its result. So a repeated part counts once
    KEY:caller   the name of the part that calls the callback; empty after that call

The first part that finds the count complete becomes the caller. If its process dies before it has recorded the call,
that part is delivered again, and calls the callback again. The transport ignores such a repetition.
"""

import math
from typing import Any, Final

from quorate.client import Database, Transaction
from quorate.kernel.errors import TooLarge

SUFFIX_BYTES_MAX: Final = len(":caller")
_CALLED: Final = b""
_PAGE_COUNT: Final = 1_000


class ChordCount:
    """The keys of one chord. They expire `ttl_s` after the last step; never if that is 0 or None."""

    def __init__(self, key: bytes, ttl_s: float | None, *, header_key: bytes | None = None) -> None:
        """`header_key` has the saved group of the header, if that is nested. It must last as long as the count."""
        self._header_key = header_key
        self._size = key + b":size"
        self._added = key + b":added"
        self._places = key + b":places"
        self._parts = key + b":parts"
        self._caller = key + b":caller"
        self._ttl_s = ttl_s or None

    async def begin(self, db: Database) -> None:
        """Forget a complete run, because a program may run a frozen chord again with the same ids.

        An incomplete run stays. The task that has started it may be delivered again, while its parts are not.
        """
        if await db.get(self._caller) is not None:
            await db.execute("DEL", self._size, self._added, self._places, self._parts, self._caller)

    async def set_size(self, db: Database, part_count: int) -> None:
        """Store how many parts the header has."""
        await db.put(self._size, part_count, ttl=self._ttl_s)

    async def add_part(self, db: Database, task_id: str) -> None:
        """Wait for one more part."""
        tx = db.transaction()
        tx.execute("SADD", self._added, task_id)
        await self._commit(tx)

    async def name_part(self, db: Database, task_id: str, place: int | None) -> str:
        """Return what `end_part` and `finish` take for the id of a part. A program may give one id to several parts."""
        if place is None:
            return task_id
        tx = db.transaction()
        tx.execute("HSETNX", self._places, task_id, place)
        tx.execute("HGET", self._places, task_id)
        _, first_place, *_ = await self._commit(tx)
        return task_id if int(first_place) == place else f"{task_id}:{place}"

    async def end_part(
        self, db: Database, task_id: str, result: str | bytes, *, is_success: bool
    ) -> dict[str, bytes] | None:
        """Store the result of a part. Return those of all parts if this one must call the callback, and then `finish`.

        A success replaces an earlier failure, as after the retry of a dead letter. A failure replaces nothing.
        """
        tx = db.transaction()
        tx.execute("HSET" if is_success else "HSETNX", self._parts, task_id, result)
        tx.execute("HLEN", self._parts)
        tx.execute("SCARD", self._added)
        tx.execute("MGET", self._size, self._caller)
        _, ended_count, added_count, (size, caller), *_ = await self._commit(tx)
        if caller == _CALLED:
            await db.execute("HDEL", self._parts, task_id)
            return None
        if size is None or ended_count < int(size) + added_count:
            return None
        return await self._claim(db, task_id, ended_count)

    async def _claim(self, db: Database, task_id: str, ended_count: int) -> dict[str, bytes] | None:
        tx = db.transaction()
        tx.execute("SET", self._caller, task_id, "NX")
        tx.execute("GET", self._caller)
        _, caller, *_ = await self._commit(tx)
        if caller != task_id.encode():
            return None
        parts = await self._read_parts(db)
        return parts if len(parts) >= ended_count else None  # a repetition of this part has finished meanwhile

    async def _read_parts(self, db: Database) -> dict[str, bytes]:
        """Read in pages, because all results together may exceed what one command can return."""
        parts: dict[str, bytes] = {}
        cursor, page_count = b"0", _PAGE_COUNT
        while True:
            command = [b"HSCAN", self._parts, cursor, b"COUNT", b"%d" % page_count]
            try:
                cursor, page = await db.executor.read(command, "linearizable")
            except TooLarge:
                if page_count == 1:
                    raise
                page_count = max(1, page_count // 16)
                continue
            parts.update(zip(map(bytes.decode, page[::2]), page[1::2], strict=True))
            if cursor == b"0":
                return parts

    async def finish(self, db: Database, task_id: str) -> None:
        """Record the call of the callback, and remove the results. The next run may have begun; it is left alone."""

        async def record(tx: Transaction) -> None:
            if await tx.get(self._caller) == task_id.encode():
                tx.put(self._caller, _CALLED, ttl=self._ttl_s)
                tx.execute("DEL", self._size, self._added, self._places, self._parts)

        await db.run(record)

    async def _commit(self, tx: Transaction) -> list[Any]:
        if self._ttl_s is not None:
            for key in (self._size, self._added, self._places, self._parts, self._caller):
                tx.execute("EXPIRE", key, math.ceil(self._ttl_s))
            if self._header_key is not None:
                tx.execute("EXPIRE", self._header_key, math.ceil(self._ttl_s), "GT")
        return await tx.commit()
