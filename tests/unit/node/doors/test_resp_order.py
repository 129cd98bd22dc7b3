"""Order of replies, backpressure and closing of connections, with a backend that replies on demand."""

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.node.doors.resp import RespConfig
from quorate.node.store import LocalBackend


def test_a_read_after_a_write_in_flight_goes_through_the_log(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\nGET k\r\n")
    assert [kind for kind, _ in desk.backend.calls] == ["write", "write"]
    desk.backend.turn()
    assert transport.take() == b"+OK\r\n$1\r\n1\r\n"


def test_a_write_after_a_read_in_flight_waits_and_so_do_later_requests(desk):
    connection, transport = desk.connect()
    connection.data_received(b"GET k\r\nSET k 1\r\nGET k\r\nPING\r\n")
    assert [kind for kind, _ in desk.backend.calls] == ["read"]
    assert transport.take() == b""
    desk.backend.turn()
    assert [kind for kind, _ in desk.backend.calls] == ["read", "write", "write"]
    desk.backend.turn()
    assert transport.take() == b"$-1\r\n+OK\r\n$1\r\n1\r\n+PONG\r\n"


def test_replies_without_the_backend_keep_their_order(desk):
    connection, transport = desk.connect()
    connection.data_received(b"ECHO a\r\nSET k 1\r\nECHO b\r\nECHO c\r\nSET k 2\r\nNOSUCH\r\nGET k\r\nECHO d\r\n")
    assert transport.take() == b"$1\r\na\r\n"
    desk.backend.turn(1)
    assert transport.take() == b"+OK\r\n$1\r\nb\r\n$1\r\nc\r\n"
    desk.backend.turn()
    assert transport.take() == (
        b"+OK\r\n-ERR unknown command 'NOSUCH', with args beginning with: \r\n$1\r\n2\r\n$1\r\nd\r\n"
    )


def test_all_replies_of_a_turn_are_sent_in_one_write(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\n" * 50)
    desk.backend.turn()
    assert transport.chunks == [b"+OK\r\n" * 50]


def test_a_turn_with_an_immediate_backend_is_one_write_too(local_desk):
    connection, transport = local_desk.connect()
    connection.data_received(b"SET k 1\r\nGET k\r\n" * 10)
    assert transport.chunks == [b"+OK\r\n$1\r\n1\r\n" * 10]


def test_a_long_pipeline_pauses_reading_until_half_is_answered(make_desk):
    desk = make_desk(RespConfig(pipeline_count_max=10))
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\n" * 25)
    assert len(desk.backend.calls) == 10
    assert transport.is_paused
    desk.backend.turn()
    assert len(desk.backend.calls) == 20
    assert transport.is_paused
    desk.backend.turn()
    assert not transport.is_paused
    desk.backend.turn()
    assert transport.take() == b"+OK\r\n" * 25


def test_the_server_stops_reading_from_a_client_that_does_not_read(desk):
    connection, transport = desk.connect()
    connection.pause_writing()
    assert transport.is_paused
    connection.data_received(b"PING\r\n")
    assert transport.take() == b""
    connection.resume_writing()
    assert not transport.is_paused
    assert transport.take() == b"+PONG\r\n"


def test_a_client_that_does_not_read_for_too_long_is_disconnected(desk):
    connection, transport = desk.connect()
    desk.server._housekeeping_timer = desk.clock.call_after(0, desk.server._run_housekeeping)
    connection.pause_writing()
    desk.clock.advance(seconds(59))
    assert not transport.is_ended
    desk.clock.advance(seconds(3))
    assert transport.is_ended
    assert desk.server.overrun_count == 1


def test_a_client_with_too_much_unread_output_is_disconnected(make_desk):
    desk = make_desk(RespConfig(output_pause_bytes=100, client_bytes_max=100_000), LocalBackend)
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\n")
    transport.untaken_bytes = 100_001
    connection.pause_writing()
    connection.output.push(b"x")
    connection.flush()
    assert transport.is_ended


def test_short_requests_with_long_replies_stop_if_the_client_does_not_read(local_desk):
    """COMMAND returns kilobytes: after the first one, the full transport stops the rest of the chunk."""
    connection, transport = local_desk.connect()

    def write(data):
        transport.chunks.append(bytes(data))
        if not connection.is_congested:
            connection.pause_writing()

    transport.write = write
    connection.data_received(b"COMMAND\r\n" * 1000)
    assert len(transport.chunks) == 1
    assert transport.is_paused


def test_replies_after_the_end_of_a_connection_are_dropped(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\nGET k\r\n")
    connection.connection_lost(None)
    desk.backend.turn()
    assert transport.take() == b""
    assert desk.server.connections == {}


def test_a_protocol_error_follows_earlier_replies_and_closes_the_connection(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\n*1\r\n:1\r\nSET k 2\r\n")
    assert not transport.is_ended
    desk.backend.turn()
    assert transport.take() == b"+OK\r\n-ERR Protocol error: expected '$', got ':'\r\n"
    assert transport.is_ended
    assert desk.ask(desk.connect(), "GET k") == b"$1\r\n1\r\n", "the door serves others"


@pytest.mark.parametrize("line", ["SUBSCRIBE c", "PSUBSCRIBE c*", "QUORATE.WATCH k"])
def test_a_client_with_a_protocol_error_gets_no_more_messages(desk, flushed, line):
    """Regression: writing to its half-closed socket failed, and clients after it received nothing."""
    faulty, listener = desk.connect(), desk.connect()
    for client in (faulty, listener):
        desk.ask(client, "HELLO 3", line)
    faulty[0].data_received(b"*x\r\n")
    assert faulty[1].take() == b"-ERR Protocol error: invalid multibulk length\r\n"
    desk.ask(desk.connect(), "PUBLISH c hello", "SET k hello")
    flushed()
    assert faulty[1].take() == b""
    assert listener[1].take()
    assert desk.server.connections[faulty[0].id] is faulty[0], "the client can still read the error"


def test_a_client_with_a_protocol_error_no_longer_waits(desk):
    """Regression: elements were taken for it and lost."""
    faulty, other = desk.connect(), desk.connect()
    desk.ask(faulty, "BLPOP q 0")
    faulty[0].data_received(b"*x\r\n")
    assert faulty[1].take().startswith(b"-ERR Protocol error")
    desk.ask(other, "RPUSH q 1")
    desk.clock.advance(milliseconds(20))
    desk.backend.settle()
    assert desk.ask(other, "LLEN q") == b":1\r\n"


def test_a_connection_that_fails_while_it_is_flushed_does_not_stop_others(desk, flushed):
    """The event loop still gets the exception."""
    faulty, listener = desk.connect(), desk.connect()
    for client in (faulty, listener):
        desk.ask(client, "SUBSCRIBE c")
    faulty[1].has_written_eof = True
    desk.ask(desk.connect(), "PUBLISH c hello")
    with pytest.raises(RuntimeError, match="write_eof"):
        flushed()
    assert listener[1].take().endswith(b"hello\r\n")
    assert faulty[1].is_ended


def test_a_half_closed_connection_gets_its_replies_first(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\nGET k\r\n")
    assert connection.eof_received() is True
    assert not transport.is_ended
    desk.backend.turn()
    assert transport.take() == b"+OK\r\n$1\r\n1\r\n"
    assert transport.is_ended


def test_quit_closes_the_connection_and_later_requests_do_not_run(desk):
    connection, transport = desk.connect()
    connection.data_received(b"SET k 1\r\nQUIT\r\nSET k 2\r\n")
    desk.backend.settle()
    assert transport.take() == b"+OK\r\n+OK\r\n"
    assert transport.is_ended
    assert desk.ask(desk.connect(), "GET k") == b"$1\r\n1\r\n"


def test_a_connection_above_the_limit_gets_an_error_and_is_closed(make_desk):
    desk = make_desk(RespConfig(connection_count_max=2))
    desk.connect()
    first, _ = desk.connect()
    refused, transport = desk.connect()
    assert transport.take() == b"-ERR max number of clients reached\r\n"
    assert transport.is_ended
    refused.connection_lost(None)
    assert len(desk.server.connections) == 2
    first.connection_lost(None)
    assert desk.ask(desk.connect(), "PING") == b"+PONG\r\n"


def test_requests_from_web_pages_are_disconnected(desk):
    connection, transport = desk.connect()
    connection.data_received(b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET k 1\r\n")
    assert transport.is_ended
    assert transport.take() == b""
    assert desk.backend.calls == []


def test_an_idle_client_is_disconnected_after_the_configured_timeout(desk):
    desk.server._housekeeping_timer = desk.clock.call_after(0, desk.server._run_housekeeping)
    idle, subscriber = desk.connect(), desk.connect()
    assert desk.ask(subscriber, "SUBSCRIBE c").startswith(b"*3")
    assert desk.ask(desk.connect_admin(), "CONFIG SET timeout 10") == b"+OK\r\n"
    desk.clock.advance(seconds(12))
    assert idle[1].is_ended
    assert not subscriber[1].is_ended, "subscribers may be idle"
