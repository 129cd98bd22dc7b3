"""Many deep pipelines together: what is in flight, and how much one iteration of the loop does."""

import random

import hiredis
import pytest

from quorate.kernel import milliseconds
from quorate.node.doors.resp.overload import Window

IN_FLIGHT_MAX = 1024 + 2 * 200


def flood(desk, command, count=200, depth=100):
    clients = [desk.connect() for _ in range(count)]
    for number, (connection, _) in enumerate(clients):
        connection.data_received(hiredis.pack_command((command, b"%d" % number)) * depth)
    return clients


@pytest.mark.parametrize(
    ("command", "replies"),
    [(b"INCR", b"".join(b":%d\r\n" % number for number in range(1, 101))), (b"GET", b"$-1\r\n" * 100)],
    ids=["writes", "reads"],
)
def test_a_flood_waits_in_its_connections_and_gets_every_reply(desk, command, replies):
    clients = flood(desk, command)
    light, _ = desk.connect()
    light.data_received(b"SET light 1\r\n")
    assert desk.backend.pending[-1][2] is light
    while desk.backend.pending:
        assert len(desk.backend.pending) <= IN_FLIGHT_MAX + 1
        desk.backend.turn()
    assert {transport.written for _, transport in clients} == {replies}
    assert desk.server.window.used_count == 0 < desk.server.window.wait_count


def test_a_late_pipeline_gets_its_share(desk):
    flood(desk, b"INCR", count=1, depth=2000)
    ((late, _),) = flood(desk, b"INCR", count=1, depth=1000)
    desk.backend.turn()
    assert late.pipeline.count > 500


def test_short_pipelines_leave_their_shares_to_a_long_one(desk):
    flood(desk, b"INCR", depth=3)
    desk.backend.settle()
    flood(desk, b"INCR", count=1, depth=500)
    assert len(desk.backend.pending) == 500


@pytest.mark.parametrize("seed", range(5))
def test_clients_that_leave_or_stop_reading_keep_no_places(desk, seed):
    rng = random.Random(seed)
    clients = flood(desk, b"EXISTS", count=30) + flood(desk, b"INCR", count=30)
    rng.shuffle(clients)
    for connection, _ in clients[:40]:
        desk.backend.turn(rng.randrange(20))
        if rng.random() < 0.5:
            connection.connection_lost(None)
        else:
            connection.pause_writing()
    desk.backend.settle()
    assert desk.server.window.used_count == 0
    assert {transport.written.count(b"\n") for _, transport in clients[40:]} == {100}


def test_one_iteration_stays_far_below_an_election_timeout(desk):
    dispatch = desk.server.dispatch

    def slowly(*arguments):
        desk.clock.time_ns += 20_000
        return dispatch(*arguments)

    desk.server.dispatch = slowly
    began_ns = desk.clock.now()
    clients = flood(desk, b"ECHO", depth=500)
    assert desk.clock.now() - began_ns < milliseconds(80)
    assert all(transport.written for _, transport in clients)


@pytest.mark.parametrize(("busy_share", "sizes"), [(1, [1024] * 4), (0.1, [1024, 2048, 3072, 4096])])
def test_slow_replies_widen_the_window_only_if_the_node_is_idle(desk, busy_share, sizes):
    window = Window(desk.clock, lambda: int(desk.clock.now() * busy_share))
    for size in sizes:
        while window.take("bulk"):
            pass
        assert window.used_count == size
        desk.clock.advance(milliseconds(300))
        while window.give_back("bulk"):
            pass
