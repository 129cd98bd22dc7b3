"""What listeners learn of a flush that is too large to report each key."""

import pytest

from quorate.node.store.commands import flush


@pytest.fixture
def filled(desk, monkeypatch):
    monkeypatch.setattr(flush, "REPORTED_COUNT_MAX", 3)
    monkeypatch.setattr(flush, "LISTED_COUNT_MAX", 10)
    writer = desk.connect()
    desk.ask(writer, "MSET config:a 1 config:b 1 quorate:q 1 quota 1", *(f"SET cache:{one} 1" for one in range(20)))
    return writer


def listening(desk, *lines):
    client = desk.connect()
    desk.ask(client, "HELLO 3", *lines)
    return client


@pytest.mark.parametrize("lines", ["FLUSHDB", "MULTI;FLUSHDB;SET config:c 1;DEL config:c;EXEC"])
def test_a_watch_gets_its_few_keys_and_is_closed_if_they_are_many(desk, filled, lines):
    many, few, service, both = (
        listening(desk, f"QUORATE.WATCH {one}") for one in ("cache:", "config:", "quorate:", "q")
    )
    desk.ask(filled, *lines.split(";"))
    pushed = desk.ask(few, "PING").split(b"\r\n")
    assert [word for word in pushed if word in (b"config:a", b"config:b")] == [b"config:a", b"config:b"]
    assert pushed.count(b"delete") == 2 + ("DEL" in lines)
    assert desk.ask(service, "PING") == b"+PONG\r\n"
    pushed = desk.ask(both, "PING")
    assert (pushed.count(b"delete"), b"quota" in pushed) == (1, True)
    assert [client[1].is_closing() for client in (many, few, service, both)] == [True, False, False, False]


def test_a_tracking_client_gets_one_invalidation_of_everything(desk, filled):
    reader = listening(desk, "CLIENT TRACKING ON BCAST")
    desk.ask(filled, "FLUSHDB")
    assert desk.ask(reader, "PING") == b">2\r\n$10\r\ninvalidate\r\n_\r\n+PONG\r\n"


def test_a_blocked_reader_of_a_group_learns_that_its_stream_is_gone(desk, filled):
    desk.ask(filled, "XGROUP CREATE s g $ MKSTREAM")
    reader, worker = listening(desk, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"), listening(desk, "BRPOP jobs 0")
    desk.ask(filled, "FLUSHDB")
    desk.clock.advance(1_000_000)
    assert desk.ask(reader).startswith(b"-")
    assert (desk.ask(worker), desk.server.blocking.count) == (b"", 1)
