"""Sessions that begin with request 1, as those of the first release's client do."""

import asyncio
import random

import pytest

from quorate.kernel import RequestKey
from quorate.node.store import Limits
from quorate.node.store.state import evicted_sessions

LIMITS = Limits(database_count=2, system_database=1, session_count_max=3)


def first(driven, client):
    reply = driven.do(f"INCR n{client}", key=RequestKey(client, 1))
    return getattr(reply, "code", reply)


def test_request_1_begins_a_session(drive):
    driven = drive(LIMITS)
    assert [first(driven, 7), first(driven, 7), driven.do("INCR n7", key=RequestKey(7, 2))] == [1, 1, 2]


def test_formats_before_3_refuse_it(drive):
    driven = drive(LIMITS)
    driven.store.set_initial_format(2)
    for client in range(10):
        driven.do("EXISTS n", key=RequestKey(client, 0))
    assert (first(driven, 77), driven.store.key_counts(), driven.store.revision) == ("SESSION", [0, 0], 0)


def test_a_retry_after_eviction_is_refused_also_after_a_restart_and_a_flush(drive):
    driven = drive(LIMITS)
    assert [first(driven, client) for client in range(50)] == [1] * 50
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    driven.do("FLUSHALL")
    driven.now_ms += 10**10
    assert [first(driven, client) for client in range(50)] == ["SESSION"] * 47 + [1] * 3
    assert driven.ask("DBSIZE") == 0


def test_an_eviction_does_not_change_the_revision_in_a_later_read(drive):
    driven = drive(LIMITS)
    for client in range(5):
        driven.do("EXISTS n", key=RequestKey(client, 0))
    revision = driven.store.revision
    assert (driven.ask("GET n"), driven.store.revision) == (None, revision)


@pytest.mark.parametrize("seed", range(3))
def test_a_small_record_refuses_what_it_may_have_dropped(drive, monkeypatch, seed):
    monkeypatch.setattr(evicted_sessions, "BUCKET_COUNT", 2)
    monkeypatch.setattr(evicted_sessions, "BUCKET_CLIENT_COUNT", 4)
    rng, driven, started_ms = random.Random(seed), drive(LIMITS), {}
    for client in range(400):
        driven.now_ms += rng.choice((0, 1_000, 400_000))
        if first(driven, client) == 1:
            started_ms[client] = driven.now_ms
        recent = [one for one, at_ms in started_ms.items() if driven.now_ms - at_ms < 3_599_000]
        assert all(first(driven, one) in (1, "SESSION") for one in recent)
    assert 100 < len(started_ms) < 400, "new clients are refused only while a bucket is full of recent ones"
    assert driven.store.system_space.count == 2
