"""Collections in tiny pages answer as whole ones do, and replicas agree whatever their caches and checkpoints."""

import asyncio
import random

import pytest

from quorate.base.common.limits import PageLimits
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, ReplyError, ReplySet, transaction
from quorate.node.store.state.open_leaves import CACHE_BYTES_PER_LEAF
from quorate.node.store.state.page_audit import audit_pages
from tests.searches import search

TINY = PageLimits(whole_count_max=3, whole_bytes_max=64, cell_count_max=4, bytes_max=200, sweep_count=2)
# `k` is a key, `w` a word, `n` a number, `i` an ID, `c` a consumer; `…` repeats all after the key.
SHAPES = {
    "list": "RPUSH k w…;RPUSH k w…;LPUSH k w…;LPOP k;RPOP k 7;LMOVE k k LEFT RIGHT;RPOPLPUSH k k;LREM k 0 w;LREM k -1 w;"
    "LTRIM k n n;LTRIM k 2 -3;LINSERT k BEFORE w w;LSET k n w;LINDEX k n;LRANGE k n n;LPOS k w RANK -1 COUNT 0 MAXLEN 30;"
    "LPOS k w RANK 2;SORT k ALPHA STORE k;SORT k BY x LIMIT n n;SORT k BY x LIMIT 2 n DESC",
    "hash": "HSET k w w…;HSET k w w;HDEL k w…;HINCRBY k w n;HMGET k w…;HLEN k;HSETNX k w w;HSTRLEN k w",
    "set": "SADD k w…;SADD k w…;SREM k w…;SMOVE k k w;SUNIONSTORE k k k;SDIFF k k;SINTER k k;SMISMEMBER k w…;SORT k ALPHA;"
    "SINTERCARD 2 k k LIMIT 5;ZINTER 2 k k WITHSCORES;ZDIFF 2 k k",
    "zset": "ZADD k n w…;ZADD k n w…;ZADD k GT CH n w;ZINCRBY k n w;ZREM k w w;ZPOPMAX k 3;ZREMRANGEBYRANK k n n;"
    "ZREMRANGEBYSCORE k n n;ZRANGE k n n BYSCORE REV LIMIT 1 9;ZRANK k w;ZCOUNT k n +inf;ZUNIONSTORE k 2 k k;ZMSCORE k w…;"
    "ZREM k w…;ZINTER 2 k k WEIGHTS n n WITHSCORES;ZDIFF 2 k k;SORT k BY x LIMIT n n DESC",
    "stream": "XADD k 1-* w w;XADD k 1-* w w;XADD k 1-* w w;XADD k 1-* w w;XADD k MAXLEN 30 1-* w w;XDEL k i;"
    "XTRIM k MINID i;XTRIM k MAXLEN ~ 3;XGROUP CREATE k g 0 MKSTREAM;XREADGROUP GROUP g c COUNT 5 STREAMS k >;"
    "XREADGROUP GROUP g c STREAMS k i;XACK k g i i;XAUTOCLAIM k g c 0 i COUNT 3;XGROUP DELCONSUMER k g c;"
    "XGROUP SETID k g 0;XGROUP CREATE k c $;XGROUP DESTROY k c;XREVRANGE k + i;XPENDING k g;XINFO CONSUMERS k g",
}
ANY_TYPE = "DEL k;PEXPIRE k 9;RENAME k k;COPY k k REPLACE;MOVE k 1;FLUSHDB;TYPE k;OBJECT ENCODING k"
CONTENT = {
    "list": ["LRANGE k 0 -1"],
    "hash": ["HGETALL k"],
    "set": ["SMEMBERS k"],
    "zset": ["ZRANGE k 0 -1 WITHSCORES"],
    "stream": ["XRANGE k - +", "XPENDING k g - + 1000", "XINFO GROUPS k"],
}


def draw(rng, shapes):
    shape = rng.choice((ANY_TYPE if rng.random() < 0.06 else shapes).split(";"))
    words = shape.removesuffix("…").split()
    words += words[2:] * rng.randrange(15) * shape.endswith("…")
    number = rng.randrange
    fillers = {
        "k": lambda: rng.choice("aab"),
        "w": lambda: str(one := number(60)) * (1 if one % 20 else 700),
        "n": lambda: str(number(-25, 25)),
        "i": lambda: f"1-{number(50)}",
        "c": lambda: rng.choice(["u", "uv", "v"]),
    }
    return Command(
        int(rng.random() < 0.05), [(fillers[word]() if word in fillers else word).encode() for word in words]
    )


def unordered(reply):
    if isinstance(reply, list):
        return list(map(unordered, reply))
    return set(reply.items) if isinstance(reply, ReplySet) else reply


async def compare(kind, seed):
    rng = random.Random(f"{kind} {seed}")
    whole, steady = KeyValueStore(MemoryBase(), Limits(pages=None)), KeyValueStore(MemoryBase(), Limits(pages=TINY))
    cache_bytes = rng.choice([2_000, 2_000, CACHE_BYTES_PER_LEAF - 1, 3 * CACHE_BYTES_PER_LEAF])
    restless = KeyValueStore(MemoryBase(), Limits(pages=TINY, cache_bytes_max=cache_bytes))
    reads = [Command(0, line.replace(" k", f" {key}", 1).encode().split()) for line in CONTENT[kind] for key in "ab"]
    log, checkpoint = [], None
    for index in range(1, 250):
        commands = [draw(rng, SHAPES[kind]) for _ in range(3)]
        if rng.random() < 0.3:
            failing = [Command(0, [b"INCRBY", b"a", b"text"])] * rng.randrange(2)
            commands = [transaction(0, [], commands + failing, is_atomic=True)]
        log.append(commands + reads * (index % 5 == 0))
        expected, replies = whole.apply(index, index, log[-1]), steady.apply(index, index, log[-1])
        assert len(replies) == len(log[-1])
        assert unordered(replies) == unordered(expected), commands
        assert not any(isinstance(reply, ReplyError) and "internal" in reply.text for reply in replies)
        if checkpoint is None and rng.random() < 0.3:
            checkpoint = asyncio.create_task(restless.checkpoint())
        for _ in range(rng.randrange(40)):
            await asyncio.sleep(0)
        if checkpoint is not None and checkpoint.done():
            await checkpoint
            checkpoint = None
            if rng.random() < 0.4:
                restless.reload()
                for missed in range(restless.applied_index + 1, index):
                    restless.apply(missed, missed, log[missed - 1])
        assert restless.apply(index, index, log[-1]) == replies
        restless.tidy()
        if index % 20 == 0:
            assert not audit_pages(restless, is_deep=True)
    await (checkpoint or asyncio.sleep(0))
    await asyncio.gather(steady.checkpoint(), restless.checkpoint())
    assert list(steady.base.scan(b"", None)) == list(restless.base.scan(b"", None))
    assert steady.pages.table, "pages were used"


@pytest.mark.slow
@pytest.mark.parametrize("kind", SHAPES)
@pytest.mark.parametrize("seed", search(range(40), quick_count=1))
def test_paged_and_whole_collections_and_all_replicas_agree(kind, seed):
    """With failed transactions, changes during checkpoints, and restarts."""
    asyncio.run(compare(kind, seed))
