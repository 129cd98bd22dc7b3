"""Limits on the memory and time that one client can use on a node."""

import sys

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.node.doors.resp import RespConfig
from quorate.node.doors.resp.wire import RESP2, RESP3, encode, encode_parts
from quorate.node.store import Pairs, ReplyError, ReplySet

BIG = b"x" * 5000
BIG_REPLY = b"$5000\r\n" + BIG + b"\r\n"


def request(*args):
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args)


@pytest.fixture
def reluctant(desk):
    """A client whose socket is full after every write."""
    assert desk.ask(desk.connect(), f"SET big {BIG.decode()}") == b"+OK\r\n"
    connection, transport = desk.connect()
    transport.on_write = lambda: connection.blocked_since_ns or connection.pause_writing()
    return connection, transport


def test_reads_are_executed_only_after_the_client_has_read_earlier_replies(desk, reluctant):
    connection, transport = reluctant
    connection.data_received(b"GET big\r\n" * 40 + b"SET a 1\r\nGET a\r\n")
    replies = []
    for _ in range(60):
        desk.backend.settle()
        written = transport.take()
        assert len(written) <= len(BIG_REPLY), "one reply fills the socket; no other was encoded"
        replies.append(written)
        connection.resume_writing()
    assert b"".join(replies) == BIG_REPLY * 40 + b"+OK\r\n$1\r\n1\r\n"


def test_a_long_reply_is_encoded_as_the_client_reads_it_and_messages_wait_for_it(desk, reluctant):
    connection, transport = reluctant
    elements = [b"%d" % number * 500 for number in range(1000)]
    other, _ = desk.connect()
    other.data_received(request(b"RPUSH", b"l", *elements))
    desk.backend.settle()
    connection.data_received(b"HELLO 3\r\n")
    connection.resume_writing()
    transport.take()
    connection.data_received(b"LRANGE l 0 -1\r\n")
    desk.backend.settle()
    connection.output.push(b"message")
    received = transport.take()
    assert len(received) < 100_000
    while connection.is_congested:
        connection.resume_writing()
        received += transport.take()
    assert received == encode(elements, RESP3) + b"message"


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
def test_parts_of_a_reply_are_the_reply(protocol):
    words = [b"%d" % number for number in range(300)]
    for reply in (
        b"text", None, [], words, [words, [], b"x", [1, 2.5, None]], ReplySet(words), dict.fromkeys(words, words[:2]),
        Pairs([(word, 1.5) for word in words]),
    ):  # fmt: skip
        assert b"".join(encode_parts(reply, protocol)) == encode(reply, protocol)


def test_long_items_after_short_ones_are_not_encoded_together():
    for reply in ([None] * 200 + [BIG] * 500, Pairs([(b"", b"")] * 200 + [(b"", BIG)] * 500)):
        parts = list(encode_parts(reply, RESP3))
        assert max(map(len, parts)) < 2 * len(BIG)
        assert b"".join(parts) == encode(reply, RESP3)


def test_the_cost_of_channel_patterns_is_limited(desk, monkeypatch):
    monkeypatch.setattr("quorate.node.doors.resp.commands.subscriptions._PATTERN_WEIGHT_MAX", 100)
    listener, slow, long = desk.connect(), "*" + "?" * 400, "a" * 50_000
    assert b"TOOLARGE" not in desk.ask(listener, f"PSUBSCRIBE {slow}", "PSUBSCRIBE a*", f"SUBSCRIBE {long}b")
    assert desk.ask(desk.connect(), f"PUBLISH {long[:1024]} x", f"PUBLISH {long} x") == b":2\r\n:1\r\n"
    for line in ("PSUBSCRIBE *a", f"PUBSUB CHANNELS {slow}"):
        assert desk.ask(desk.connect(), line).startswith(b"-TOOLARGE")
    assert b"TOOLARGE" not in desk.ask(listener, "PUNSUBSCRIBE", "PSUBSCRIBE *a")


def test_a_transaction_above_its_limit_is_refused_and_nothing_of_it_is_kept(make_desk):
    desk = make_desk(RespConfig(bulk_bytes_max=4096, request_bytes_max=10_000))
    client = desk.connect()
    assert desk.ask(client, "MULTI") == b"+OK\r\n"
    line = f"SET k {'x' * 4000}"
    assert desk.ask(client, line, line) == b"+QUEUED\r\n+QUEUED\r\n"
    assert desk.ask(client, line).startswith(b"-ERR a transaction may take at most 10000 bytes")
    assert client[0].session.kept_bytes == 0
    desk.ask(client, line)
    assert client[0].session.kept_bytes == 0
    assert desk.ask(client, "EXEC").startswith(b"-EXECABORT")
    assert desk.ask(client, "MULTI", line, "EXEC").endswith(b"*1\r\n+OK\r\n")


@pytest.mark.parametrize("command", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "WATCH", "QUORATE.WATCH"])
def test_too_many_watched_names_are_refused_until_some_are_released(make_desk, command):
    desk = make_desk(RespConfig(kept_name_bytes_max=1000))
    client = desk.connect()
    desk.ask(client, "HELLO 3")
    for name in "ab":
        assert not desk.ask(client, f"{command} {name}").startswith(b"-")
    assert b"take more than 1000 bytes" in desk.ask(client, f"{command} c")
    desk.ask(client, "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE", "UNWATCH", "QUORATE.UNWATCH")
    assert client[0].session.kept_bytes == 0
    assert not desk.ask(client, f"{command} c").startswith(b"-")


def test_a_lost_client_leaves_no_state_and_its_reads_are_not_executed(desk):
    connection, transport = desk.connect()
    connection.data_received(b"HELLO 3\r\nSUBSCRIBE c\r\nQUORATE.WATCH p\r\nMULTI\r\nSET k 1\r\n")
    connection.data_received(b"DISCARD\r\nGET k\r\nMULTI\r\nSET k 2\r\n*2\r\n$3\r\nGET\r\n$100\r\nhalf")
    connection.connection_lost(None)
    desk.store.query = None  # a read that is executed now fails
    desk.backend.turn()
    desk.backend.calls.clear()
    del transport
    alone = object()
    assert sys.getrefcount(connection) == sys.getrefcount(alone), "not even a cycle keeps it"


def test_a_client_above_its_memory_limit_gets_an_error_and_is_closed(make_desk):
    desk = make_desk(RespConfig(output_pause_bytes=1000, client_bytes_max=50_000))
    connection, transport = desk.connect()
    connection.data_received(b"*100\r\n" + request(b"x" * 30_000)[4:])
    connection.data_received(request(b"x" * 30_000)[4:])
    assert not transport.is_ended
    connection.data_received(b"x")
    assert transport.take().startswith(b"-OVERLOADED this client uses more than 50000 bytes")
    assert transport.is_ended
    assert desk.server.numbers()["clients_closed_client_memory_total"] == 1


def test_above_the_total_memory_limit_the_largest_client_is_closed_first(make_desk):
    desk = make_desk(RespConfig(output_pause_bytes=1000, client_bytes_max=90_000, all_clients_bytes_max=100_000))
    small, large, last = (desk.connect() for _ in range(3))
    for (connection, _), size_bytes in ((small, 20_000), (large, 60_000), (last, 30_000)):
        connection.data_received(b"*3\r\n" + request(b"x" * size_bytes)[4:])
        connection.data_received(b"$")
    assert large[1].take().startswith(b"-OVERLOADED clients use too much")
    assert (small[1].is_ended, large[1].is_ended, last[1].is_ended) == (False, True, False)
    assert desk.server.memory.used_bytes < 60_000
    assert b"evicted_clients:1" in desk.ask(desk.connect(), "INFO stats")


def test_a_client_that_is_still_sending_can_read_the_final_error(desk):
    """Closing with unread input would reset the connection, and the error would be lost."""
    connection, transport = desk.connect()
    closed = []
    transport.write_eof = lambda: closed.append("half")
    connection.data_received(b"*2\r\n$3\r\nSET\r\n$99999999\r\n")
    assert transport.take() == b"-ERR Protocol error: invalid bulk length\r\n"
    connection.data_received(b"x" * 100_000)
    assert (closed, transport.is_ended, transport.is_paused) == (["half"], False, False)
    assert connection.eof_received() is False, "the transport closes when the client does"
    desk.clock.advance(seconds(5))
    assert transport.is_ended


def test_a_client_that_half_closed_gets_all_replies_however_slowly_it_reads(desk, reluctant):
    connection, transport = reluctant
    connection.data_received(b"GET big\r\n" * 3 + b"CLIENT GETNAME\r\nSET last 1\r\n")
    connection.eof_received()
    received = b""
    while not transport.is_ended:
        desk.backend.settle()
        received += transport.take()
        connection.resume_writing()
    assert received + transport.take() == BIG_REPLY * 3 + b"$-1\r\n+OK\r\n"


@pytest.mark.parametrize("line", [b"PING\r\n", b"*1\r\n$4\r\nPING\r\n"])
def test_a_long_pipeline_of_cheap_requests_yields_to_others(desk, line):
    connection, transport = desk.connect()

    def now(clock=desk.clock):
        clock.time_ns += milliseconds(0.1)
        return clock.time_ns

    desk.clock.now = now
    connection.data_received(b"\r\n" * 100)
    assert transport.is_paused, "not even empty lines are read without end"
    desk.clock.advance(seconds(1))
    assert not transport.is_paused
    connection.data_received(line * 100)
    assert 0 < transport.take().count(b"+PONG") < 100
    desk.clock.advance(seconds(1))
    assert transport.take().count(b"+PONG") > 0
    assert connection.backlog_count == 0


def test_a_subscriber_with_replies_off_gets_messages(desk):
    """As in Redis 7.0: CLIENT REPLY OFF suppresses replies, but not pushed messages."""
    client = desk.connect()
    assert desk.ask(client, "CLIENT REPLY OFF", "SUBSCRIBE c") == b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"
    assert desk.ask(desk.connect(), "PUBLISH c hello") == b":1\r\n"
    desk.clock.advance(0)
    assert client[1].take() == b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$5\r\nhello\r\n"
    assert desk.ask(client, "PING") == b""


def test_deferred_reads_fail_if_a_later_read_fails(desk, reluctant):
    """Replies are sent in order, and a later error must not be mistaken for the reply to an earlier read."""
    connection, transport = reluctant
    connection.data_received(b"GET big\r\nGET a\r\nPING\r\nGET b\r\nGET c\r\n")
    desk.backend.turn(3)
    desk.backend.pending.clear()
    connection.complete(ReplyError("UNREACHABLE", "no majority"))
    connection.flush()
    assert transport.take() == BIG_REPLY
    connection.resume_writing()
    failed = b"-UNREACHABLE no majority\r\n"
    assert transport.take() == failed + b"+PONG\r\n" + failed + failed
    assert connection.pipeline.count == 0


def test_the_loss_of_a_blocked_client_is_noticed_even_if_requests_wait(desk):
    """The server notices it only while it reads from the connection. Otherwise an element would go to a lost client."""
    connection, transport = desk.connect()
    connection.data_received(b"BLPOP k 0\r\nPING\r\n")
    desk.backend.settle()
    assert not transport.is_paused
    connection.eof_received()
    assert transport.is_ended


def test_at_most_128_reads_of_a_connection_are_in_progress(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\n" + b"GET k\r\n" * 300)
    assert len(desk.backend.calls) == 128
    desk.backend.settle()
    assert transport.take() == b"+OK\r\n" + b"$1\r\n1\r\n" * 300
    connection.data_received(b"GET k\r\n" * 300)
    assert len(desk.backend.pending) == 128
