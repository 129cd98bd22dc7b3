"""The messages that keep redis-py waiting behind a long command."""

import socket
import threading
from itertools import pairwise
from types import SimpleNamespace

import pytest
import redis

from quorate.kernel import seconds
from quorate.node.doors.resp.maintenance import TimeoutExtensions


class WaitingConnection:
    def __init__(self):
        self.sent = []
        self.session = SimpleNamespace(wants_maintenance=True, is_subscriber=False)
        self.output = SimpleNamespace(append=self.sent.append, push=self.sent.append, protocol=3)
        self.pipeline = SimpleNamespace(count=1)
        self.last_received_ns = 0

    def flush_soon(self):
        pass


def hold_up(extensions, connection, times_s):
    """Return the times at which the connection has got messages."""
    sent_at = []
    for now_s in times_s:
        count = len(connection.sent)
        extensions.extend([connection], seconds(now_s))
        if len(connection.sent) > count:
            sent_at.append(now_s)
    return sent_at


def test_messages_come_within_the_longer_timeout_for_over_an_hour():
    sent_at = hold_up(TimeoutExtensions(), WaitingConnection(), range(10_000))

    assert sent_at[:60] == list(range(60))
    assert max(later - earlier for earlier, later in pairwise(sent_at)) == 8
    assert 80 * 60 < sent_at[-1] < 82 * 60


def test_a_client_returns_to_its_own_timeout_after_its_reply_and_its_next_request_begins_again():
    extensions, connection = TimeoutExtensions(), WaitingConnection()
    hold_up(extensions, connection, range(100))
    extensions.extend([], seconds(100))  # between two long commands
    assert b"MIGRATED" not in connection.sent[-1]

    connection.pipeline.count = 0
    assert hold_up(extensions, connection, range(101, 105)) == [101]
    assert b"MIGRATING" not in connection.sent[-1]

    connection.pipeline.count, connection.last_received_ns = 1, seconds(105)
    assert hold_up(extensions, connection, range(105, 108)) == [105, 106, 107]


@pytest.mark.real
def test_redis_py_reads_its_reply_behind_all_messages_of_the_longest_wait():
    connection = WaitingConnection()
    hold_up(TimeoutExtensions(), connection, range(10_000))

    def serve(listener):
        with listener.accept()[0] as client, client.makefile("rb") as requests:
            while head := requests.readline():
                words = [requests.readline().strip() for _ in range(2 * int(head[1:]))][1::2]
                replies = {b"HELLO": b"%1\r\n+proto\r\n:3\r\n", b"GET": b"".join(connection.sent) + b"$2\r\nok\r\n"}
                client.sendall(replies.get(words[0], b"+OK\r\n"))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve, args=[listener], daemon=True)
        server.start()
        with redis.Redis("127.0.0.1", listener.getsockname()[1], protocol=3) as client:
            assert client.get("key") == b"ok"
        server.join(60)
