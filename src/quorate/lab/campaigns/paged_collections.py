"""A client that changes collections on a cluster with tiny pages, and compares the replies with whole collections."""

import random
from typing import Any, Final

from quorate.base.common import limits as store_limits
from quorate.base.env import Address, Env
from quorate.client import Connection
from quorate.kernel import LogIndex
from quorate.lab.campaigns.exercises import Exercise
from quorate.lab.campaigns.options import Failed
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, ReplyError

TINY_PAGES: Final = store_limits.PageLimits(
    whole_count_max=3, whole_bytes_max=64, cell_count_max=4, bytes_max=200, sweep_count=3
)

_STEP: Final = b"{pages}step"
# A letter is a key of one type, `w` a word, `n` a number, `i` the ID of an entry, and `…` repeats what is before it.
_CHANGES: Final = (
    "RPUSH l w…;LPUSH l w…;LPOP l 3;LTRIM l 9 -2;LREM l 0 w;LINSERT l AFTER w w;LMOVE l l LEFT RIGHT;"
    "COPY l m REPLACE;HSET h w w…;HDEL h w w;SADD s w…;SREM s w w;ZADD z n w…;ZINCRBY z n w;ZPOPMIN z 2;"
    "ZREMRANGEBYRANK z 2 n;XADD x 1-* w w;XADD x 1-* w w;XADD x 1-* w w;XTRIM x MAXLEN n;XDEL x i;"
    "XGROUP CREATE x g 0 MKSTREAM;XREADGROUP GROUP g w COUNT 3 STREAMS x >;XACK x g i i;RENAME m l;DEL m;"
    "DEL s h;DEL z"
)
_READS: Final = (
    "LRANGE l 0 -1;LRANGE m 0 -1;HLEN h;HMGET h w…;SCARD s;SMISMEMBER s w…;ZRANGE z 0 -1;ZRANK z w;"
    "XRANGE x - +;XPENDING x g"
)


class PagedCollections(Exercise):
    """Sends numbered transactions, each until it is known to be applied; WATCH makes sure that it is applied once."""

    def __init__(self, env: Env, rng: random.Random) -> None:
        super().__init__(env, rng)
        self._model = KeyValueStore(MemoryBase(), Limits(pages=None))
        self._next = self._draw()

    def _draw(self) -> list[list[bytes]]:
        return [
            self._filled(shape)
            for shape in (*self.rng.choices(_CHANGES.split(";"), k=4), *self.rng.choices(_READS.split(";"), k=2))
        ]

    def _filled(self, shape: str) -> list[bytes]:
        words = shape.removesuffix("…").split()
        if shape.endswith("…"):
            words += words[2:] * self.rng.randrange(12)
        fillers = {"w": "w%d", "n": "%d", "i": "1-%d"}
        texts = [fillers[word] % self.rng.randrange(30) if word in fillers else word for word in words]
        return [("{pages}" + text if text in ("l", "m", "h", "s", "z", "x") else text).encode() for text in texts]

    def _advance(self) -> list[Any]:
        """Apply the current transaction to the model and return its replies."""
        commands, self._next = [Command(0, args) for args in self._next], self._draw()
        return self._model.apply(LogIndex(self._model.applied_index + 1), 0, commands)

    async def step(self, connection: Connection) -> None:
        """Find out whether the current transaction was applied, then send it or the next one."""
        await self._transact(connection)

    async def _transact(self, connection: Connection, reads: list[list[bytes]] | None = None) -> bool:
        replies = await self.ask(connection, [b"WATCH", _STEP], [b"GET", _STEP])
        if any(isinstance(reply, Exception) for reply in replies):
            await self.ask(connection, [b"UNWATCH"])
            return False
        step = int(replies[1] or 0)
        if step == self._model.applied_index + 1:
            self._advance()
        if step != self._model.applied_index:
            raise Failed("lost write", f"{step} transactions were applied, not {self._model.applied_index}")
        self._next += reads or []
        requests = self._next
        *_, found = await self.ask(connection, [b"MULTI"], [b"INCR", _STEP], *requests, [b"EXEC"])
        if not isinstance(found, list):
            return False
        for request, reply, expected in zip(requests, found[1:], self._advance(), strict=True):
            if not _agrees(reply, expected):
                raise Failed("not linearizable", f"{request} on pages returned {reply}, not {expected}")
        return True

    async def finish(self, address: Address) -> None:
        """Read all collections."""
        connection = await self.connect(address)
        for _ in range(3):  # a transaction of unknown outcome may still be applied, and cause a conflict
            if await self._transact(connection, [self._filled(shape) for shape in _READS.split(";")]):
                return
        raise Failed("no progress", "a healthy quorum does not serve paged collections")


def _agrees(reply: object, expected: object) -> bool:
    """Compare errors, integers, strings and lists of them; other replies have another form on the wire."""
    if isinstance(reply, Exception) or isinstance(expected, ReplyError):
        return isinstance(reply, Exception) and isinstance(expected, ReplyError)
    if type(expected) is list and isinstance(reply, list):
        return len(reply) == len(expected) and all(map(_agrees, reply, expected))
    return reply == expected or not (expected is None or type(expected) in (int, bytes, list))
