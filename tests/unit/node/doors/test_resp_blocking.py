"""Blocking pops: no client waits while an element is available."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.kernel import milliseconds, seconds
from quorate.node.doors.resp.wire import encode
from quorate.node.store import Command, ReplyError
from tests.searches import sized

WAITS = [
    "BLPOP a b {}",
    "BRPOP b a {}",
    "BLMPOP {} 2 a b LEFT COUNT 2",
    "BLMOVE a b LEFT RIGHT {}",
    "BRPOPLPUSH b b {}",
    "BZPOPMIN a b {}",
]
WRITES = [
    ["RPUSH a 1"],
    ["RPUSH b 1 2"],
    ["RPUSH a 1", "RPUSH b 1"],
    ["MULTI", "RPUSH b 1", "RPUSH a 1", "EXEC"],
    ["ZADD a 1 x 2 y"],
    ["SET a x"],
    ["DEL a"],
    ["RENAME b a"],
    ["LPOP a"],
]
CLIENTS = range(4)
STEPS = st.one_of(
    st.tuples(st.just("wait"), st.sampled_from(CLIENTS), st.sampled_from(WAITS), st.sampled_from([0, 0.001])),
    st.tuples(st.just("write"), st.sampled_from(WRITES)),
    st.tuples(st.just("answer"), st.integers(1, 3)),
    st.tuples(st.just("pass"), st.sampled_from([0, 1])),
    st.tuples(st.just("leave"), st.sampled_from(CLIENTS)),
    st.tuples(st.just("unblock"), st.sampled_from(CLIENTS)),
)


def settle(desk):
    """Run everything that needs neither time nor another request."""
    while desk.backend.pending or any(timer.due_ns <= desk.clock.time_ns for timer in desk.clock.timers):
        desk.backend.settle()
        desk.clock.advance(0)


def send(client, *lines):
    client[0].data_received(b"".join(line.encode() + b"\r\n" for line in lines))


def waiting(desk, *lines):
    """Return waiting clients, in this order."""
    clients = [desk.connect() for _ in lines]
    for client, line in zip(clients, lines, strict=True):
        send(client, line)
        settle(desk)
        assert client[0].is_waiting
    return clients


def popped(key, element):
    return b"*2\r\n$1\r\n%s\r\n$%d\r\n%s\r\n" % (key, len(element), element)


@pytest.mark.parametrize("pushes", [["RPUSH a 1", "RPUSH b 2"], ["MULTI", "RPUSH a 1", "RPUSH b 2", "EXEC"]])
def test_elements_of_two_keys_go_to_two_clients(desk, pushes):
    first, second = waiting(desk, "BLPOP a b 0", "BLPOP a b 0")
    send(desk.connect(), *pushes)
    settle(desk)
    assert (first[1].take(), second[1].take()) == (popped(b"a", b"1"), popped(b"b", b"2"))


@pytest.mark.parametrize("end", ["timeout", "disconnect", "unblock"])
def test_the_next_client_is_served_when_the_first_ends_as_the_push_arrives(desk, end):
    first, second = waiting(desk, "BLPOP a 1", "BLPOP a 0")
    writer = desk.connect()
    if end == "timeout":
        # Its timer is due, and fires after the push was applied.
        desk.clock.time_ns += seconds(1)
    desk.ask(writer, "RPUSH a 1")
    if end == "disconnect":
        first[0].connection_lost(None)
    if end == "unblock":
        desk.ask(writer, f"CLIENT UNBLOCK {first[0].id}")
    settle(desk)
    assert second[1].take() == popped(b"a", b"1")


@pytest.mark.parametrize("end", ["reset", "closed", "evicted", "leader change"])
@pytest.mark.parametrize("line", ["BLPOP a 0", "BRPOP a 0", "BLMPOP 0 1 a right COUNT 2", "BZMPOP 0 1 z MIN COUNT 2"])
def test_elements_taken_for_a_client_that_has_gone_are_put_back(desk, line, end):
    ((connection, _),) = waiting(desk, line)
    writer, reads = desk.connect(), ("LRANGE a 0 -1", "ZRANGE z 0 -1 WITHSCORES")
    desk.ask(writer, "RPUSH a 1 2 3", "ZADD z 0.1 x -inf y")
    before = desk.ask(writer, *reads)
    desk.clock.advance(0)
    if end == "closed":
        connection.eof_received()
    elif end == "evicted":
        connection.end(ReplyError("ERR", "too much memory"))
    else:
        connection.connection_lost(None)
    assert desk.ask(writer, *reads) != before
    if end == "leader change":
        desk.clock.advance(0)
        desk.backend.pending.popleft()[2].complete(ReplyError("NOTLEADER", "nothing was done"))
        desk.clock.advance(seconds(1))
    settle(desk)
    assert desk.ask(writer, *reads) == before


def entry(key, number):
    return encode([[key, [[b"%d-0" % number, [b"f", b"v"]]]]], 2)


def test_all_readers_of_a_stream_get_a_new_entry_and_one_of_each_group(desk):
    writer = desk.connect()
    desk.ask(writer, "XADD s 1 f v", "XGROUP CREATE s g $", "XGROUP CREATE s h $")
    reads = [f"xread BLOCK 0 STREAMS {streams}" for streams in ("s 3", "s $", "other s $ 1")]
    clients = waiting(desk, *reads, *(f"XREADGROUP GROUP {group} c COUNT 1 BLOCK 0 STREAMS s >" for group in "ghggg"))
    for lines, numbers in (
        (["XADD s 2 f v"], [0, 2, 2, 2, 2, 0, 0, 0]),
        (["XADD s 3 f v", "XADD s 4 f v"], [4, 0, 0, 0, 0, 3, 4, 0]),
    ):
        send(writer, *lines)
        settle(desk)
        assert [client[1].take() for client in clients] == [entry(b"s", one) if one else b"" for one in numbers]


@pytest.mark.parametrize(
    ("line", "code"), [("DEL s", b"-NOGROUP"), ("XGROUP DESTROY s g", b"-NOGROUP"), ("SET s x", b"-WRONGTYPE")]
)
def test_a_consumer_stops_waiting_when_its_group_is_gone_and_a_plain_reader_does_not(desk, line, code):
    desk.ask(desk.connect(), "XGROUP CREATE s g $ MKSTREAM")
    consumer, reader = waiting(desk, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XREAD BLOCK 1000 STREAMS s $")
    send(desk.connect(), line)
    settle(desk)
    assert consumer[1].take().startswith(code) and reader[1].take() == b""
    desk.clock.advance(seconds(1))
    assert reader[1].take() == b"*-1\r\n"


def test_plain_readers_do_not_wait_for_each_other(desk):
    waiting(desk, *["XREAD BLOCK 0 STREAMS s $"] * 3)
    desk.ask(desk.connect(), "XADD s 1 f v")
    desk.clock.advance(0)
    assert len(desk.backend.pending) == 3


def test_a_read_of_a_stream_does_not_wait_in_a_transaction_or_for_existing_entries(desk):
    client = desk.connect()
    assert desk.ask(client, "MULTI", "XREAD BLOCK 0 STREAMS s $", "EXEC").endswith(b"*1\r\n*-1\r\n")
    assert desk.ask(client, "XADD s 1 f v", "XREAD BLOCK 0 STREAMS s 0").endswith(entry(b"s", 1))
    assert desk.ask(client, "XREAD BLOCK 0 STREAMS s x").startswith(b"-ERR Invalid stream ID")
    desk.ask(client, "HELLO 3")
    assert desk.ask(client, "XREAD BLOCK 0 STREAMS s 0").startswith(b"%1\r\n$1\r\ns\r\n*1")


def test_a_client_tries_again_when_the_leader_changes(desk):
    (client,) = waiting(desk, "BLPOP a 0")
    desk.ask(desk.connect(), "RPUSH a 1")
    desk.clock.advance(0)
    _, _, caller = desk.backend.pending.popleft()
    caller.complete(ReplyError("NOTLEADER", "nothing was done"))
    settle(desk)
    assert client[1].take() == popped(b"a", b"1")


def test_waiting_clients_get_no_error_if_the_key_gets_another_type(desk):
    popper, mover, by_score = waiting(desk, "BLPOP a b 0", "BLMOVE a c LEFT LEFT 0", "BZPOPMIN a 0")
    writer = desk.connect()
    for line in ("SET a x", "DEL a", "ZADD a 1 m", "SET a x", "RPUSH b 1"):
        send(writer, line)
        settle(desk)
    assert popper[1].take() == popped(b"b", b"1")
    assert by_score[1].take() == b"*3\r\n$1\r\na\r\n$1\r\nm\r\n$1\r\n1\r\n"
    assert mover[1].take() == b""


def test_a_target_of_another_type_is_an_error_and_the_next_client_is_served(desk):
    mover, popper = waiting(desk, "BLMOVE a c LEFT LEFT 0", "BLPOP a 0")
    send(desk.connect(), "SET c x", "RPUSH a 1")
    settle(desk)
    assert mover[1].take().startswith(b"-WRONGTYPE")
    assert popper[1].take() == popped(b"a", b"1")


def test_a_new_client_does_not_overtake_a_waiting_one(desk):
    """Its request reaches the log directly after the push, before this node has applied the push."""
    (first,) = waiting(desk, "BLPOP a 0")
    newcomer = desk.connect()
    send(desk.connect(), "RPUSH a 1")
    send(newcomer, "BLPOP a 0")
    settle(desk)
    assert (first[1].take(), newcomer[1].take()) == (popped(b"a", b"1"), b"")


def test_a_new_client_gets_errors_immediately(desk):
    waiting(desk, "BLPOP a 0")
    desk.ask(desk.connect(), "SET a x")
    assert desk.ask(desk.connect(), "BLPOP a 0").startswith(b"-WRONGTYPE")
    assert desk.ask(desk.connect(), "BLMPOP 0 1 a MIN") == b"-ERR syntax error\r\n"
    assert desk.ask(desk.connect(), "BLMPOP 0 1 a LEFT COUNT 0") == b"-ERR count should be greater than 0\r\n"
    assert desk.ask(desk.connect(), "BLMOVE a b MIN LEFT 0") == b"-ERR syntax error\r\n"


def test_queues_are_checked_again_after_missed_changes(desk):
    """A snapshot replaces the state without reporting changes."""
    (client,) = waiting(desk, "BLPOP a 0")
    desk.backend.unwatch(desk.server.blocking._on_change)
    desk.ask(desk.connect(), "RPUSH a 1")
    desk.server.blocking.look_at_all()
    settle(desk)
    assert client[1].take() == popped(b"a", b"1")


def test_a_new_client_checks_the_log_before_it_times_out(desk):
    """This node may lag behind, so an empty list here may have elements in the log."""
    waiting(desk, "BLPOP a 0")
    newcomer = waiting(desk, "BLPOP a b 1")[0]
    desk.backend.unwatch(desk.server.blocking._on_change)
    desk.ask(desk.connect(), "RPUSH b 1")
    desk.clock.advance(seconds(1))
    settle(desk)
    assert newcomer[1].take() == popped(b"b", b"1")


def test_a_pause_of_writes_holds_blocking_pops(desk):
    client = desk.connect()
    desk.ask(desk.connect_admin(), "RPUSH a 1", "CLIENT PAUSE 1000 WRITE")
    assert desk.ask(client, "BLPOP a 0") == b""
    desk.clock.advance(seconds(1))
    settle(desk)
    assert client[1].take() == popped(b"a", b"1")


@pytest.mark.slow
@settings(max_examples=sized(quick=60, soak=200), deadline=None, derandomize=True)
@given(steps=st.lists(STEPS, min_size=20, max_size=40))
def test_no_client_waits_for_an_element_that_is_available(make_desk, steps):
    """Requests, answers, timeouts and disconnects come in any order; then all requests in flight are finished."""
    desk = make_desk()
    writer, clients, waits = desk.connect(), [desk.connect() for _ in CLIENTS], {}
    for kind, *details in steps:
        match kind, details:
            case "wait", [number, line, timeout] if not clients[number][0].is_waiting:
                waits[number] = line
                send(clients[number], line.format(timeout))
            case "write", [lines]:
                send(writer, *lines)
            case "answer", [count]:
                desk.backend.turn(min(count, len(desk.backend.pending)))
            case "pass", [span_ms]:
                desk.clock.advance(milliseconds(span_ms))
            case "leave", [number]:
                clients[number][0].connection_lost(None)
                clients[number] = desk.connect()
            case "unblock", [number]:
                send(writer, f"CLIENT UNBLOCK {clients[number][0].id}")
    settle(desk)
    for number, (connection, _) in enumerate(clients):
        if connection.is_waiting:
            words = waits[number].encode().split()
            count = b"ZCARD" if words[0] == b"BZPOPMIN" else b"LLEN"
            sources = words[1:2] if words[0] in (b"BLMOVE", b"BRPOPLPUSH") else {b"a", b"b"} & set(words)
            for key in sources:
                found = desk.store.query(Command(0, [count, key]), 0)
                assert found == 0 or isinstance(found, ReplyError), f"client {number} waits for {key}"


def test_clients_do_not_wait_at_a_node_without_a_leader(desk, monkeypatch):
    """A node that was removed kept its clients waiting forever while elements were pushed on the others."""
    (client,) = waiting(desk, "BLPOP a 0")
    info = desk.backend.info()
    monkeypatch.setattr(info, "leader", None)
    monkeypatch.setattr(desk.backend, "info", lambda: info)
    desk.server._run_housekeeping()
    desk.clock.advance(seconds(4))
    assert client[1].take() == b""
    desk.clock.advance(seconds(2))
    assert client[1].take().startswith(b"-UNBLOCKED this node has had no leader for 5 seconds")
    assert not client[0].is_waiting
