"""A client that caches what it reads is told when a value is no longer valid."""

import pytest

from quorate.node.doors.resp import RespConfig

INVALID = b">2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nkey\r\n"
ALL_INVALID = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


@pytest.mark.parametrize(
    ("options", "lines", "count"),
    [
        ("", "GET key", 1),
        ("", "GET other;DEL key", 0),
        ("", "MULTI;GET key;EXEC", 1),
        ("", "EVAL return 1 key", 1),
        ("", "GET key;CLIENT TRACKING OFF", 0),
        ("BCAST PREFIX ke PREFIX other", "PING", 2),
        ("BCAST PREFIX keys", "GET key", 0),
        ("OPTIN", "CLIENT CACHING YES;GET other;GET key", 0),
        ("OPTIN", "CLIENT CACHING YES;MULTI;GET other;GET key;EXEC", 1),
        ("OPTOUT", "CLIENT CACHING NO;GET key", 0),
        ("OPTOUT", "CLIENT CACHING NO;GET other;GET key", 1),
    ],
)
def test_two_writes_cause_invalidations_according_to_the_mode(desk, options, lines, count):
    reader = desk.connect()
    desk.ask(reader, "HELLO 3", f"CLIENT TRACKING ON {options}", *lines.split(";"))
    desk.ask(desk.connect(), "SET key 1", "SET key 2")
    assert desk.ask(reader, "PING") == INVALID * count + b"+PONG\r\n"
    reader[0].connection_lost(None)
    assert (desk.store.on_change, desk.server.tracking.keys, desk.server.tracking.prefixes) == (None, {}, {})


@pytest.mark.parametrize(("options", "count"), [("REDIRECT {}", 1), ("REDIRECT {} BCAST", 2), ("BCAST", 0)])
def test_a_resp2_subscriber_can_redirect_to_itself(desk, options, count):
    reader = desk.connect()
    desk.ask(reader, f"CLIENT TRACKING ON {options.format(reader[0].id)}", "GET key", "SUBSCRIBE __redis__:invalidate")
    desk.ask(desk.connect(), "SET key 1", "SET key 2")
    message = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$3\r\nkey\r\n"
    assert desk.ask(reader, "PING") == message * count + b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"


def test_an_invalidation_does_not_overtake_the_value_that_it_concerns(desk):
    """A node applies several commands before it sends their replies."""
    reader = desk.connect()
    desk.ask(reader, "HELLO 3", "CLIENT TRACKING ON")
    reader[0].data_received(b"GET key\r\n")
    desk.backend.pending.clear()
    desk.ask(desk.connect(), "SET key new")
    reader[0].complete(b"old")
    reader[0].flush()
    assert reader[1].take() == b"$3\r\nold\r\n" + INVALID


def test_everything_is_invalid_after_a_snapshot_without_a_leader_and_with_too_many_keys(make_desk):
    desk = make_desk(RespConfig(kept_name_bytes_max=1_000))
    reader = desk.connect()
    desk.ask(reader, "HELLO 3", "CLIENT TRACKING ON", "MGET a b")
    assert desk.ask(reader, "GET c") == ALL_INVALID + b"_\r\n"
    assert list(desk.server.tracking.keys) == [b"c"]
    info = desk.backend.info()
    info.leader, desk.backend.info = None, lambda: info
    for event in (*desk.backend.on_missed, desk.server._run_housekeeping):
        event()
    assert desk.ask(reader, "PING") == 2 * ALL_INVALID + b"+PONG\r\n"
