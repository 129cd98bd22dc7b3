"""A worker gives back the threads and connections that a burst has needed."""

import sys
import threading
from types import SimpleNamespace

import pytest

from quorate.services import django_connections, shrinking_pool
from quorate.services.shrinking_pool import ShrinkingPool

pytestmark = pytest.mark.real


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(shrinking_pool, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    return clock


def call_together(pool, count):
    """Return the threads of calls that all run at the same time, once the pool has them back."""
    all_run, all_are_back = threading.Barrier(count + 1), threading.Semaphore(0)

    def call():
        all_run.wait(60)
        return threading.current_thread()

    futures = [pool.submit(call) for _ in range(count)]
    for future in futures:
        future.add_done_callback(lambda _: all_are_back.release())
    all_run.wait(60)
    assert all(all_are_back.acquire(timeout=60) for _ in futures)
    return {future.result() for future in futures}


def test_steady_work_keeps_its_threads_and_the_others_close_their_connections_and_end(clock, monkeypatch):
    closed_in = []
    monkeypatch.setattr(django_connections, "close_own", lambda: closed_in.append(threading.current_thread()))
    pool = ShrinkingPool("test")
    of_burst = call_together(pool, 20)
    steady = call_together(pool, 2)
    for clock.now_s in range(0, 60, 5):
        assert call_together(pool, 2) == steady
    assert all(thread.is_alive() for thread in of_burst)

    clock.now_s = 61
    assert call_together(pool, 2) == steady
    for thread in of_burst - steady:
        thread.join(60)
    assert {thread for thread in of_burst if thread.is_alive()} == steady
    assert set(closed_in) == of_burst - steady
    assert len(call_together(pool, 20)) == 20


def test_a_long_call_keeps_its_thread(clock):
    pool, may_end = ShrinkingPool("test"), threading.Event()
    long_call = pool.submit(may_end.wait, 60)
    clock.now_s = 1_000
    call_together(pool, 2)
    may_end.set()
    assert long_call.result(60) is True


def test_an_ending_thread_leaves_open_the_connection_that_a_test_shares(monkeypatch):
    closed = []
    connections = [
        SimpleNamespace(allow_thread_sharing=False, close=lambda: closed.append("own")),
        SimpleNamespace(allow_thread_sharing=True, close=lambda: closed.append("shared")),
    ]
    handler = SimpleNamespace(all=lambda initialized_only: connections)
    monkeypatch.setitem(sys.modules, "django.db", SimpleNamespace(connections=handler))
    monkeypatch.setitem(sys.modules, "django.conf", SimpleNamespace(settings=SimpleNamespace(configured=True)))
    django_connections.close_own()
    assert closed == ["own"]
