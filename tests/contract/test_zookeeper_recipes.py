"""kazoo's recipes on a real ZooKeeper and our blocking calls on a real node agree, also when a holder is killed.

A scenario yields what it has seen while the holder lived, and then what it has seen after the kill. All share one
holder, so that its lease must end only once. A slow machine cannot fail a scenario by the time that it gives to
something that must not happen.
"""

import asyncio
import concurrent.futures
import contextlib
import queue
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from quorate.lab.systems import make_system
from quorate.lab.trials import running
from tests.contract.recipes import CLIENTS

pytestmark = [pytest.mark.real, pytest.mark.slow]

LIMIT_S = 60


def start(function, *args):
    """Call a function in a thread that cannot keep a failed test from ending."""
    future = concurrent.futures.Future()

    def run():
        try:
            future.set_result(function(*args))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def state_of(future):
    return "passed" if concurrent.futures.wait([future], 0.2).done else "waits"


def wait_until(condition):
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def pass_through(block, note=lambda: None):
    with block:
        note()
    return "passed"


def lock(client):
    waiter = start(pass_through, client.lock("plain", "lock"))
    yield client.is_free("plain", "lock"), state_of(waiter)
    yield waiter.result(LIMIT_S), client.is_free("plain", "lock")


def read_write_lock(client):
    free = [(mode, name) for mode in ("read", "write") for name in ("read", "written") if client.is_free(mode, name)]
    order = []
    writer = start(pass_through, client.lock("write", "read"), lambda: order.append("writer"))
    wait_until(lambda: not client.is_free("read", "read"))
    reader = start(pass_through, client.lock("read", "read"), lambda: order.append("later reader"))
    waiters = [writer, reader, start(pass_through, client.lock("read", "written"))]
    yield free, {state_of(waiter) for waiter in waiters}
    yield {waiter.result(LIMIT_S) for waiter in waiters}, order


def election(client):
    leaders = []
    candidate = start(client.lead, "successor", lambda: leaders.append(client.leader()))
    yield state_of(candidate), client.leader()
    candidate.result(LIMIT_S)
    yield leaders, client.leader()


def membership(client):
    with client.member("survivor"):
        yield client.members()
        wait_until(lambda: "victim" not in client.members())
        survivors = client.members()
    yield survivors, client.members()


def barrier(client):
    entered = []

    def work():
        entered.append(True)
        wait_until(lambda: len(entered) == 2)

    at_gate = start(client.pass_gate)
    second = start(pass_through, client.double_barrier("barrier", 3), work)
    with_two = state_of(second), len(entered)
    third = start(pass_through, client.double_barrier("barrier", 3), work)
    wait_until(lambda: len(entered) == 2)
    yield with_two, state_of(second), state_of(third)
    members = {second.result(LIMIT_S), third.result(LIMIT_S)}
    without_creator = state_of(at_gate)
    client.open_gate()
    at_gate.result(LIMIT_S)
    yield members, without_creator


def counter(client):
    yield client.add(-2)
    wait_until(lambda: "victim" not in client.members())
    yield client.add(1)


def watches(client):
    values = queue.Queue()
    follower = start(client.follow, values.put)
    first = values.get(timeout=LIMIT_S)
    client.put(b"second")
    yield first, values.get(timeout=LIMIT_S)
    follower.result(LIMIT_S)
    yield values.get(timeout=LIMIT_S)


EXPECTED = {
    lock: [(False, "waits"), ("passed", True)],
    read_write_lock: [([("read", "read")], {"waits"}), ({"passed"}, ["writer", "later reader"])],
    election: [("waits", "victim"), (["successor"], None)],
    membership: [["survivor", "victim"], (["survivor"], [])],
    barrier: [(("waits", 0), "waits", "waits"), ({"passed"}, "waits")],
    counter: [3, 4],
    watches: [(b"first", b"second"), None],
}


def play(name, address):
    command = [sys.executable, "-m", "tests.contract.recipes", name, address]
    with (
        contextlib.closing(CLIENTS[name](address, lease_s=30)) as client,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=Path(__file__).parents[2]) as one,
    ):
        try:
            assert start(one.stdout.readline).result(LIMIT_S) == b"ready\n"
            runs = {scenario: scenario(client) for scenario in EXPECTED}
            before = {scenario: next(run) for scenario, run in runs.items()}
        finally:
            one.kill()
        return {scenario: [before[scenario], next(run)] for scenario, run in runs.items()}


async def outcomes_on(name):
    system = make_system(name)
    async with running(system, 1):
        return await asyncio.to_thread(play, name, str(system.door(1)))


def test_seven_recipes_have_the_same_outcomes_with_a_killed_holder():
    on_zookeeper = asyncio.run(outcomes_on("zookeeper"))
    assert asyncio.run(outcomes_on("quorate")) == on_zookeeper
    assert on_zookeeper == EXPECTED
