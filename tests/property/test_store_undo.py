"""A transaction that fails leaves no trace, whatever its commands have changed."""

import asyncio
import random

import pytest

from quorate.base.datatypes.values import KINDS, Hash, Set, Stream, Value, copy_value, value_bytes
from quorate.kernel import LogIndex
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, ReplyError, transaction
from quorate.node.store.state.ordered_keys import keys_in_order

SHAPES = {
    "string": "SET k w;SET k w PX 9000;INCR k;MSET k w k w",
    "hash": "HSET k w w w w;HSET k w w;HDEL k w w;HINCRBY k w 1",
    "list": "RPUSH k w w w w;LPUSH k w w w;LPOP k;RPOP k 2;LMOVE k k LEFT RIGHT;RPOPLPUSH k k;LREM k 0 w;LTRIM k 1 -2;"
    "LTRIM k 2 3;LTRIM k 9 1;LINSERT k AFTER w w;LSET k -1 w",
    "set": "SADD k w w w;SREM k w;SPOP k 2;SMOVE k k w;SUNIONSTORE k k k",
    "sorted set": "ZADD k w w w w w w;ZADD k XX w w w w;ZINCRBY k 1 w;ZREM k w;ZPOPMAX k 2;ZREMRANGEBYRANK k 0 0",
    "stream": "XADD k * w w;XADD k * w w;XADD k MAXLEN 4 * w w;XDEL k i;XTRIM k MAXLEN 3;XGROUP CREATE k g 0 MKSTREAM;"
    "XREADGROUP GROUP g w COUNT 2 STREAMS k >;XREADGROUP GROUP g w STREAMS k 0;XACK k g i i;XAUTOCLAIM k g w 0 0;"
    "XGROUP DELCONSUMER k g w;XGROUP SETID k g 0;XGROUP CREATE k w $;XGROUP DESTROY k w",
}
ANY_TYPE = "DEL k;PEXPIRE k 9000;PERSIST k;RENAME k k;MOVE k 1;FLUSHDB;EVAL redis.call('del',KEYS[1]) 1 k"


def plain(value: Value) -> object:
    if isinstance(value, Stream):
        return copy_value(value), list(value.blocks), [dict(group.owners) for group in value.groups.values()]
    return {Hash: dict, Set: set}.get(type(value), KINDS[type(value)].dump)(value)


def content(store: KeyValueStore) -> object:
    rows = []
    for space in store.spaces[:2]:
        rows.append((space.count, space.expiring_count))
        for key in list(keys_in_order(space)):
            entry = space.find(key)
            assert entry.size_bytes in (None, value_bytes(entry.value)), "replicas must refuse the same insertions"
            rows.append((key, plain(entry.value), entry.version, entry.expires_ms))
    return rows, store.next_expiry_ms()


@pytest.mark.slow
@pytest.mark.parametrize("kind", SHAPES)
def test_a_failed_transaction_changes_and_reports_nothing(kind: str) -> None:
    """Also after a restart, and with values that were not in memory."""
    rng, store, changes = random.Random(kind), KeyValueStore(MemoryBase(), Limits(cache_bytes_max=1)), []
    store.on_change = changes.append
    fillers = {"k": "ab", "w": ["1", "22", "333", "4444"], "i": [f"1-{number}" for number in range(8)]}

    def draw() -> Command:
        shape = rng.choice((ANY_TYPE if rng.random() < 0.12 else SHAPES[kind]).split(";"))
        return Command(0, [rng.choice(fillers.get(word, [word])).encode() for word in shape.split()])

    for index in range(1, 900, 2):
        store.apply(LogIndex(index), 1, [draw(), draw()])
        if index % 25 == 0:
            asyncio.run(store.checkpoint())
        before = content(store)
        changes.clear()
        store.cache.trim()
        commands = [*(draw() for _ in range(6)), Command(0, [b"INCRBY", b"a", b"text"])]
        [reply] = store.apply(LogIndex(index + 1), 1, [transaction(0, [], commands, is_atomic=True)])
        store.tidy()
        assert isinstance(reply, ReplyError)
        assert "internal" not in reply.text
        assert not changes
        if index % 15 == 0:
            asyncio.run(store.checkpoint())
            store.reload()
        assert content(store) == before, commands
