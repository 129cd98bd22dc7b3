"""Writes that queue for one key in ranges share commits, and each keeps its own outcome."""

import asyncio
import itertools
import random
from collections import Counter

import pytest

from quorate.client import Connection
from quorate.kernel import RequestKey, marks
from quorate.kernel.errors import (
    DefiniteError,
    Denied,
    OperationError,
    Refused,
    TimedOut,
    TooLarge,
    Unreachable,
    WrongType,
)
from quorate.node.server.ranges.claims import Claims
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.store import Answer, Command, Limits, ReplyError, range_calls
from quorate.protocols.transactions import DONE, KEY_BYTES_MAX, STRING, Claim, Commit, Keys
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from tests.searches import search
from tests.sim.test_joint_commits import require_nothing_left
from tests.sim.test_ranges import add, simulated

pytestmark = pytest.mark.slow

SHARED, DIVIDED = "ranges: requests shared a commit", "ranges: a refused batch was divided"


def attempt_count(bed):
    return sum(part.gateway.counts["commits"] + part.gateway.counts["aborts"] for part in bed.parts())


async def meet(bed, *pipelines):
    """Send pipelines on a connection each, in order, while an earlier commit of `s:a` is in progress."""
    asks = [await bed.redis() for _ in range(len(pipelines) + 1)]
    is_held, commit = True, Gateway.commit

    async def slowly(gateway, request, **options):
        while is_held:
            await asyncio.sleep(0.001)
        return await commit(gateway, request, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Gateway, "commit", slowly)
        sent = []
        for ask, lines in zip(asks, ["SET s:a 0", *pipelines], strict=True):
            sent.append(asyncio.gather(*map(ask, lines.split("; ")), return_exceptions=True))
            await asyncio.sleep(0.005)
        is_held = False
        replies = await asyncio.gather(*sent)
    return [type(one[-1]) if isinstance(one[-1], Exception) else one[-1] for one in replies[1:]]


@pytest.mark.parametrize("node_count", [1, 3])
@simulated()
async def test_clients_of_a_hot_key_need_few_commits(bed, node_count):
    async def count_up(increment):
        return [await increment() for _ in range(5)]

    asks = [await bed.redis(number % node_count) for number in range(30)]
    dbs = [bed.cluster.connect(bed.env) for _ in range(node_count)]
    for place, db in enumerate(dbs):
        db.executor._addresses = [bed.cluster.address_of(place)]
    on_port = [lambda ask=ask: ask("INCR s:a") for ask in asks]
    with_sessions = [lambda db=db: db.increment("s:b") for db in dbs] * (30 // node_count)
    for clients in (on_port, with_sessions):
        before = attempt_count(bed)
        sums = await asyncio.gather(*map(count_up, clients))
        assert sorted(itertools.chain(*sums)) == list(range(1, 151))
        assert attempt_count(bed) - before <= 10 * node_count + 2
    await require_nothing_left(bed)
    for db in dbs:
        await db.close()


@simulated()
async def test_each_request_of_a_commit_has_its_own_reply(bed):
    admin = await bed.redis()
    await admin(f"AUTH admin {ADMIN_PASSWORD}")
    await admin("ACL SETUSER ann on nopass +@all -del %RW@shop~*")
    script, before = "EVAL return(redis.call('INCRBY',KEYS[1],10)) 1 s:a", attempt_count(bed)
    pipelines = {
        "INCR s:a": 1,
        "LPUSH s:a x": WrongType,
        script: 11,
        "EVAL redis.call('GET','s:c') 1 s:a": Refused,  # another request names that key
        "MULTI; INCR s:a; ZADD s:c 1 x; EXEC": [12, 1],
        "AUTH ann x; EVAL redis.call('DEL',KEYS[1]) 1 s:a": Denied,
        "EVAL return(redis.call('DEL',KEYS[2])) 2 s:a s:c": 1,
        "MULTI; INCR s:a; INCR s:a; EXEC": [13, 14],
    }
    assert await meet(bed, *pipelines) == list(pipelines.values())
    assert attempt_count(bed) - before == 2


@simulated()
async def test_a_watch_sees_the_earlier_writes_of_its_commit(bed):
    await bed.shop.put("b", 0)
    watching = "WATCH s:{0}; MULTI; INCR s:a; INCR s:{0}; EXEC".format
    pipelines = [watching("b"), watching("b"), "MULTI; INCR s:a; INCR s:c; DEL s:c; EXEC", watching("c")]
    with marks.expect(SHARED):
        assert await meet(bed, *pipelines) == [[1, 1], None, [2, 1, 1], None]


@simulated()
async def test_requests_that_only_read_the_same_key_do_not_share_a_commit(bed):
    before = attempt_count(bed)
    assert await meet(bed, *(f"MULTI; GET s:c; INCR s:{key}; EXEC" for key in "def")) == [[None, 1]] * 3
    assert attempt_count(bed) - before == 4


@simulated()
async def test_the_check_of_a_span_finds_a_key_behind_one_that_another_request_deletes(bed):
    await bed.fill(["b1", "b2"], "x")
    _, (checked, _) = await meet(bed, "DEL s:a s:b1", "MULTI; QUORATE.ONLY s:b s:c; INCR s:a; EXEC")
    assert checked.code == "CONFLICT"


@simulated()
async def test_long_replies_for_sessions_are_divided_among_several_commits(bed):
    await bed.db.execute("SET", "s:a", "x" * 300_000)
    with marks.expect(DIVIDED):
        values = await asyncio.gather(*(bed.db.execute("GETEX", "s:a", "EX", 100) for _ in range(8)))
    assert values == [b"x" * 300_000] * 8


@simulated()
async def test_expensive_requests_are_not_refused_because_they_meet(bed, monkeypatch):
    monkeypatch.setattr(
        range_calls, "_limits", lambda *_: Limits(database_count=2, system_database=1, entry_element_count_max=1)
    )
    lines = [f"MULTI; INCR s:a; SETRANGE s:{key} 2000000 x; DEL s:{key}; EXEC" for key in "bc"]
    with marks.expect(DIVIDED):
        assert sorted(await meet(bed, *lines)) == [[1, 2_000_001, 1], [2, 2_000_001, 1]]


@simulated()
async def test_a_shared_commit_runs_again_after_another_write(bed, monkeypatch):
    async def write_first(gateway, request, commit=Gateway.commit, **options):
        if request.writes == {b"a": STRING + b"2"}:
            await commit(gateway, Commit(gateway.new_id(), 0, Keys(), {b"a": STRING + b"10"}))
        return await commit(gateway, request, **options)

    monkeypatch.setattr(Gateway, "commit", write_first)
    assert await meet(bed, "INCR s:a", "INCR s:a") == [11, 12]


@simulated()
async def test_a_version_belongs_to_one_write(bed):
    """Otherwise a later comparison with the version would miss the increment."""
    _, version, _ = await meet(bed, "INCR s:a", "QUORATE.PUT s:a 100", "INCR s:a")
    assert await bed.shop.get("a", as_of=version) == b"100"


@simulated()
async def test_a_refused_request_does_not_fail_the_others(bed, monkeypatch):
    monkeypatch.setattr(range_calls, "ROW_BYTES_MAX", KEY_BYTES_MAX + 100)
    too_long, began = "x" * 200, bed.env.clock.now()
    with marks.expect(DIVIDED):
        replies = await meet(bed, "INCR s:a", f"MSET s:a 9 s:b {too_long}", "INCR s:a", f"SET s:a {too_long}")
    assert (sorted(replies[::2]), replies[1::2]) == ([1, 2], [TooLarge] * 2)
    assert bed.env.clock.now() - began < 1e9, "no request has waited for the lease of an advisory lock"


@simulated()
async def test_a_range_that_does_not_answer_fails_only_the_requests_that_need_it(bed, monkeypatch):
    ask = RangeReplica.ask
    await bed.shop.ranges()
    monkeypatch.setattr(RangeReplica, "ask", lambda one, *rest: one.state.start == b"c" or ask(one, *rest))
    meeting = asyncio.create_task(meet(bed, "MSET s:a 9 s:c 9", "INCR s:a"))
    await asyncio.sleep(1)
    assert await bed.shop.get("a") == b"1"
    assert await meeting == [Unreachable, 1]


@simulated()
async def test_an_unknown_outcome_is_reported_to_all_requests_of_the_commit(bed, monkeypatch):
    commit = Gateway.commit

    async def lose_the_outcome(gateway, request, **options):
        await commit(gateway, request, **options)
        raise TimedOut("no vote")

    monkeypatch.setattr(Gateway, "commit", lose_the_outcome)
    assert await meet(bed, "INCR s:a", "LPUSH s:a x", "INCR s:a") == [TimedOut] * 3
    assert await bed.shop.get("a") == b"2"


@simulated()
async def test_a_repeated_request_of_a_session_is_not_applied_again_in_a_shared_commit(bed):
    async def increment(place, *keys):
        node, answers = list(bed.cluster.live().values())[place].node, [Answer() for _ in keys]
        for key, answer in zip(keys, answers, strict=True):
            command = Command(0, [b"INCR", b"s:a"], RequestKey(*key))
            bed.cluster.hosts[place].incarnation.enter(node.write, command, answer)
        await asyncio.sleep(0.5)
        return [one.reply.code if isinstance(one.reply, ReplyError) else one.reply for one in answers]

    with marks.expect(SHARED):
        assert await increment(0, (7, 1), (8, 1)) == [1, 2]
    assert await increment(1, (8, 1), (9, 1)) == [2, 3]
    assert await increment(2, (7, 2), (7, 2)) == [4, 4]
    assert await increment(0, (7, 1), (8, 2)) == ["SESSION", 5]
    assert await increment(1, (10, 5), (8, 3)) == ["SESSION", 6]
    assert await bed.shop.get("a") == b"6"
    await require_nothing_left(bed)


def test_a_released_key_goes_to_the_oldest_queued_claim():
    claims, votes = Claims(), {}
    for owner in (b"1", b"5", b"3", b"2", b"4"):
        claims.queue(Claim(owner, [b"key"]), 0, lambda vote, owner=owner: votes.setdefault(owner, vote == DONE))
    claims.release(b"2", [b"key"], 0)
    claims.release(b"1", [b"key"], 0)
    claims.expire(1)
    assert votes == {b"1": True, b"2": False, b"3": True}
    claims.expire(10**9)
    assert votes == {b"1": True, b"2": False, b"3": True, b"4": False, b"5": False}


@pytest.mark.parametrize("seed", search(range(1, 41), quick_count=1))
@simulated()
async def test_pushes_to_one_list_are_linearizable_under_faults(bed, seed):
    """The final list is the order of the pushes, and each reply is a position in it."""
    rng, now, tokens, pushes, is_over = random.Random(seed), bed.env.clock.now, itertools.count(), {}, False
    script = b"redis.call('INCR',KEYS[2]) return redis.call('RPUSH',KEYS[1],ARGV[1])"

    async def push(send):
        token, began = b"%d" % next(tokens), now()
        args = [b"RPUSH", b"s:a", token] if int(token) % 5 else [b"EVAL", script, b"2", b"s:a", b"s:c", token]
        try:
            outcome = await asyncio.wait_for(send(args), 2)
        except (OperationError, TimeoutError) as cause:
            outcome = cause
        pushes[token] = (began, now(), outcome)
        return token

    async def client(number):
        connection = None
        while not is_over:
            try:
                connection = connection or await Connection.open(bed.env.streams, bed.cluster.address_of(number % 3))
            except OperationError:
                await asyncio.sleep(0.2)
                continue
            send = bed.db.executor.write if number % 2 else connection.request
            sent = await asyncio.gather(*(push(send) for _ in range(1 if number % 2 else 2)))
            outcomes = [pushes[token][2] for token in sent]
            if all(type(one) is int for one in outcomes):
                assert outcomes == sorted(outcomes), "a pipeline keeps its order"
            else:
                connection = None
            await asyncio.sleep(-now() % 10**8 / 1e9)  # all clients send at the same time

    clients = asyncio.gather(*map(client, range(18)))
    for host in rng.sample(bed.cluster.hosts[:3], 3):
        await asyncio.sleep(0.1 + -now() % 10**8 / 1e9 + rng.random() * 0.015)
        is_paused = rng.random() < 0.3
        host.pause() if is_paused else host.power_cut()
        await asyncio.sleep(rng.choice((0.1, 1.5)))
        host.resume() if is_paused else host.restart()
    is_over = True
    await clients
    await asyncio.sleep(10)
    found = await bed.db.execute("LRANGE", "s:a", 0, -1)
    assert max(Counter(found).values()) == 1
    assert int(await bed.db.get("s:c")) == sum(int(token) % 5 == 0 for token in found)
    for token, (_began, _ended, outcome) in pushes.items():
        assert type(outcome) is not int or found[outcome - 1] == token
        assert not (isinstance(outcome, DefiniteError) and token in found)
    latest_start = 0
    for began, ended, outcome in map(pushes.get, found):
        latest_start = max(latest_start, began)
        assert type(outcome) is not int or latest_start <= ended, "a push is not after one that began after its end"
    await require_nothing_left(bed)


@simulated()
async def test_writes_that_cannot_share_are_not_starved_by_a_hot_key(bed):
    async def count_up(ask):
        while not is_over:
            await ask("INCR s:a")

    is_over, asks = False, [await bed.redis(number % 3) for number in range(9)]
    load = asyncio.gather(*map(count_up, asks))
    await asyncio.sleep(0.03)
    for write in (lambda: add(bed.shop, "a", 1), lambda: bed.shop.put("a", 0), lambda: bed.db.put("s:a", 0)):
        began = bed.env.clock.now()
        await asyncio.wait_for(write(), 1)
        assert bed.env.clock.now() - began < 0.2e9
    is_over = True
    await load


@pytest.mark.parametrize("lines", ["DEL s:b1; MULTI; {}; EXEC", "MULTI; DEL s:b1; {}; EXEC"])
@simulated()
async def test_a_span_check_sees_past_a_key_that_its_pipeline_deletes(bed, lines):
    ask = await bed.redis()
    await ask("MSET s:b1 1 s:b2 2")
    *_, replies = await asyncio.gather(*map(ask, lines.format("QUORATE.ONLY s:b s:c").split("; ")))
    assert "a key was added" in str(replies[-1])
