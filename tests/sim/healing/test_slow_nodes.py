"""A node with a slow disk gives up leadership and says so, and its clients leave it once."""

import asyncio
from itertools import groupby

import pytest
from msgspec.structs import replace

from quorate.kernel import seconds
from quorate.node.doors.http.health import probe
from quorate.node.server import Timing
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow


def client_at(bed, node):
    executor = bed.executor()
    executor._next = node - 2
    return executor


def work(bed, executor, span_s):
    """Return the nodes that a client uses, in order."""

    async def main():
        used, end = [], bed.world.now + seconds(span_s)
        while bed.world.now < end:
            await executor.write([b"INCR", b"n"])
            used.append(executor.address)
            await asyncio.sleep(0.1)
        return [address for address, _ in groupby(used)]

    return bed.world.run(main())


def leads(node):
    return [seat.name for part in node.parts.values() for seat in part.seats() if seat.machine.leader == node.env.node]


@pytest.mark.parametrize(("delay_s", "word"), [(0.15, "is slow"), (12, "hangs")])
def test_the_leader_and_its_clients_move_and_do_not_return(delay_s, word):
    with running() as bed:
        executor, slow = client_at(bed, bed.leader()), bed.node()
        (first,) = work(bed, executor, 1)
        slow.wal.sync_delay_s = delay_s
        *_, last = work(bed, executor, 6)
        assert last != first
        assert leads(slow) == []
        for path in ("/health", "/ready"):
            status, text = probe(path, slow.info())
            assert (status, word in text) == (503, True)
        slow.wal.sync_delay_s, leader = 0, bed.leader()
        assert work(bed, executor, 18) == [last]
        assert (bed.leader(), probe("/health", slow.info())) == (leader, (200, "ok"))


def test_nothing_moves_if_all_disks_are_slow():
    with running(keyspaces={}) as bed:
        executor = client_at(bed, 1)
        for server in bed.live().values():
            server.node.wal.sync_delay_s = 0.15
        work(bed, executor, 5)
        term = bed.node().info().term
        assert len(work(bed, executor, 20)) == 1
        assert bed.node().info().term == term
        assert [probe("/ready", server.node.info())[0] for server in bed.live().values()] == [200] * 3


def test_a_client_leaves_a_follower_with_slow_links():
    with running(keyspaces={}) as bed:
        follower = bed.leader() % 3 + 1
        executor, node = client_at(bed, follower), bed.node(follower)
        node.links.received = lambda *args, take=node.links.received: node.env.clock.call_after(
            200_000_000, lambda: take(*args)
        )
        first, last = work(bed, executor, 4)
        assert first == bed.address_of(follower - 1)
        assert work(bed, executor, 10) == [last]


def test_a_client_leaves_a_node_with_a_full_disk_without_an_error():
    with running(keyspaces={}) as bed:
        full = bed.leader() % 3 + 1
        bed.node(full).wal._is_full = True
        bed.wait(0.3)
        assert bed.address_of(full - 1) not in work(bed, client_at(bed, full), 1)


def test_a_request_that_waits_for_a_hanging_disk_is_repeated_elsewhere_and_applied_once():
    with running(keyspaces={}) as bed:
        executor = client_at(bed, bed.leader())
        assert bed.world.run(executor.write([b"INCR", b"n"])) == 1
        bed.node().reconfigure(replace(bed.node().config, timing=Timing()))
        bed.node().wal.sync_delay_s, began_at = 60, bed.world.now
        assert bed.world.run(executor.write([b"INCR", b"n"])) == 2
        assert bed.world.now - began_at < seconds(2)
