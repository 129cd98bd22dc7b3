"""A refusal for capacity or cost undoes its whole transaction or script."""

import msgspec
import pytest

from quorate.kernel import RequestKey
from quorate.node.store import OK, Command, Limits, ReplyError, range_calls, transaction
from quorate.protocols.transactions import STRING, Rows

LIMITS = Limits(
    element_count_max=40,
    value_bytes_max=200,
    key_bytes_max=60,
    collection_bytes_max=500,
    command_element_count_max=5_000,
    created_bytes_max=100,
    stream_bytes_max=100,
)
REFUSED = {
    "full list": "RPUSH full job",
    "move to a full list": "LMOVE source full LEFT LEFT",
    "bytes of a collection": f"SADD members {'a' * 190} {'b' * 190} {'c' * 190}",
    "long element": f"HSET hash field {'v' * 201}",
    "long key": f"INCR {'k' * 61}",
    "padding": "SETRANGE text 150 x",
    "full stream": f"XADD stream * field {'v' * 150}",
    "expensive read": "SRANDMEMBER members -10000",
}


@pytest.fixture
def filled(drive):
    driven = drive(LIMITS)
    for line in ("RPUSH full" + " other" * 40, "RPUSH source job", "SADD members a", "HSET reserved 17 job"):
        assert isinstance(driven.do(line), int)
    return driven


def multi(driven, *commands):
    return transaction(0, [], [driven.command(one) if isinstance(one, str) else one for one in commands])


@pytest.mark.parametrize("name", REFUSED)
def test_a_refused_command_undoes_its_multi(filled, name):
    changes = []
    filled.store.on_change = changes.append
    reply = filled.send(multi(filled, "HDEL reserved 17", REFUSED[name], "SET after 1"))
    assert reply.code == "TOOLARGE"
    assert f"command 2 ({REFUSED[name].split()[0]})" in reply.text
    assert (filled.ask("HGET reserved 17"), filled.ask("EXISTS after"), changes) == (b"job", 0, [])


@pytest.mark.parametrize("name", REFUSED)
@pytest.mark.parametrize("call", ["redis.pcall(unpack(ARGV))", "pcall(redis.call, unpack(ARGV))"])
def test_a_script_cannot_ignore_a_refusal(filled, name, call):
    script = f"redis.call('HDEL', 'reserved', 17) {call} return 1".encode()
    assert filled.send(Command(0, [b"EVAL", script, b"0", *filled.command(REFUSED[name]).args])).code == "TOOLARGE"
    assert filled.ask("HGET reserved 17") == b"job"


def test_a_full_queue_and_a_stopped_script_undo_their_multi(filled):
    put = Command(0, [b"QUORATE.QPUT", b"quorate:queues:{q}", msgspec.msgpack.encode([1, [[b"1"], [b"2"]]])])
    endless = Command(0, [b"EVAL", b"while true do end", b"0"])
    for command, code in ((put, "QUEUEFULL"), (endless, "TOOLARGE")):
        assert filled.send(multi(filled, "HDEL reserved 17", command)).code == code
        assert filled.ask("HGET reserved 17") == b"job"


def test_other_errors_leave_the_rest_of_a_multi_as_in_redis(filled):
    removed, failed, done = filled.send(multi(filled, "HDEL reserved 17", "INCR full", "SET after 1"))
    assert (removed, failed.code, done, filled.ask("EXISTS reserved")) == (1, "WRONGTYPE", OK, 0)


def test_a_retry_of_an_undone_multi_gets_the_same_refusal(filled):
    command = multi(filled, "HDEL reserved 17", "RPUSH full job")
    command.key = RequestKey(7, 1)
    refusal = filled.send(command)
    filled.do("LPOP full")
    assert (filled.send(command), filled.ask("HGET reserved 17")) == (refusal, b"job")


def test_a_log_of_format_2_replays_as_it_did(filled):
    filled.store.format = 2
    removed, refused = filled.send(multi(filled, "HDEL reserved 17", "RPUSH full job"))
    assert (removed, refused.code, filled.ask("EXISTS reserved")) == (1, "TOOLARGE", 0)
    script = b"redis.call('DEL', 'source') return redis.pcall('RPUSH', 'full', 'job').err:sub(1, 8)"
    assert (filled.send(Command(0, [b"EVAL", script, b"0"])), filled.ask("EXISTS source")) == (b"TOOLARGE", 0)


def test_a_refused_command_undoes_its_multi_in_ranges():
    commands = [[b"DEL", b"reserved"], [b"SETRANGE", b"text", b"30000000", b"x"]]
    calls = [
        range_calls.Call(commands, [b"reserved", b"text"], []),
        range_calls.Call([[b"GET", b"reserved"]], [b"reserved"], None),
    ]
    rows = Rows(5, [(b"reserved", 1, STRING + b"job"), (b"text", 0, None)])
    (refusal, kept), writes = range_calls.run_calls(calls, rows, b"", seed=1, now_ms=1)
    assert isinstance(refusal, ReplyError)
    assert (refusal.code, kept, writes) == ("TOOLARGE", b"job", {})
