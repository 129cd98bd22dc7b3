"""The commands to a real Redis are points, and its keys are part of the outcome."""

import asyncio
import contextlib
import time
from functools import partial

import pytest
import redis.asyncio
import valkey

from quorate.races import crash, race
from quorate.races.forks import NoVerdict
from quorate.races.real.kept_keys import KeptKeys
from tests.contract.races.test_drivers import expect, twice
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
long = pytest.mark.long

# A fixture ages in real time until the runs begin, so its life is long beside the time that a test may take.
LIFE_S, AGE_S_MAX = 86_400, 1_200


def plain(keys):
    keys.set("n", int(keys.get("n")) + 1, keepttl=True)


def watched(keys):
    def add(pipe):
        count = int(pipe.get("n"))
        assert LIFE_S - AGE_S_MAX < pipe.ttl("n") <= LIFE_S
        pipe.multi()
        pipe.set("n", count + 1, keepttl=True)

    keys.transaction(add, "n")


def locked(keys):
    with keys.lock("lock", timeout=0.3):
        plain(keys)


def with_token(keys):
    keys.blpop("token")
    plain(keys)
    keys.rpush("token", 1)


def scripted(keys):
    keys.register_script("redis.call('incr', 'undeclared'); return redis.call('incr', KEYS[1])")(["n"])


def in_transaction(keys):
    return keys.pipeline().incr("n").get("n").execute()


def in_pipeline(keys):
    return keys.pipeline(transaction=False).incr("n").get("n").execute()


def flushing(keys):
    keys.flushdb()
    keys.incr("n")


def outliving_its_lock(keys):
    while not keys.set("lock", 1, nx=True, ex=1):
        time.sleep(0.1)
    count = int(keys.get("n"))
    time.sleep(2)
    keys.set("n", count + 1)
    keys.delete("lock")


CASES = [
    (plain, "refuted"), (watched, "held"), (locked, "held"), (scripted, "held"), (with_token, "held"),
    (in_transaction, "held"), (in_pipeline, "refuted"), (flushing, "refuted"), (outliving_its_lock, "refuted"),
]  # fmt: skip


@pytest.mark.parametrize("case", search(CASES, quick_count=2), ids=lambda case: case[0].__name__)
def test_a_counter_holds_only_if_it_is_atomic(keys, redis_url, case):
    keys.set("n", 0, ex=LIFE_S)
    keys.rpush("token", 1)

    expect(case[1], twice(partial(case[0], keys), redis=redis_url))

    assert sorted(keys.keys()) == [b"n", b"token"]
    assert keys.get("n") == b"0"
    assert LIFE_S - AGE_S_MAX < keys.pttl("n") / 1000 < LIFE_S


def test_the_keys_of_another_client_are_kept(keys, redis_url):
    kept = KeptKeys(redis_url, ())
    kept.begin_runs()
    kept.begin_command(set(), {b"own", b"shared"}, is_wide=False)
    keys.mset({"own": 1, "shared": 1})
    kept.end_command(set())
    keys.mset({"shared": 2, "apart": 2})

    with pytest.raises(NoVerdict, match="another client writes b'shared'"):
        kept.changes()
    kept.undo_all()

    assert keys.mget("own", "shared", "apart") == [None, b"2", b"2"]


@long
def test_a_crash_leaves_a_key_without_its_expiry(keys, redis_url):
    def count():
        client = valkey.Valkey.from_url(redis_url)
        client.incr("n")
        client.expire("n", 60)

    expect("refuted", crash(count, redis=redis_url), "expires")


@long
def test_the_lock_of_a_crashed_request_expires(keys, redis_url):
    def request():
        with keys.lock("lock", timeout=3):
            keys.set("n", 1)

    expect("held", crash(request, retry=True, redis=redis_url))


@pytest.mark.parametrize("way", search(["unnamed", "async", "flushall", "select", "subscribe"], quick_count=1))
def test_what_is_not_observed_gives_no_verdict(keys, redis_url, way):
    other = redis.Redis.from_url(redis_url.replace("db=1", "db=2"))
    other.set("n", 7)
    ways = {
        "unnamed": lambda: other.incr("n"),
        "async": lambda: asyncio.run(redis.asyncio.from_url(redis_url).incr("n")),
        "flushall": keys.flushall,
        "select": lambda: keys.select(2),
        "subscribe": lambda: keys.pubsub().subscribe("news"),
    }

    def request():
        keys.incr("n")
        with contextlib.suppress(Exception):
            ways[way]()

    with other:
        expect("unknown", race(request, redis=redis_url))
        assert (keys.keys(), other.get("n")) == ([], b"7")
