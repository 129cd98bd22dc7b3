"""What a replica parses has the same result at every depth of its stack."""

import json

import msgspec
import pytest

from quorate.base.common.reply import CommandError
from quorate.node.store import Command, ReplyError, find
from quorate.node.store.access import Guard, User
from quorate.protocols.transactions import STRING, encode_ordered, term_of

QUEUE = b"quorate:queues:{q}"
COUNTS = dict.fromkeys(["delayed", "blocked", "ready", "suspect", "running", "failed"], 0)
SET = [0, [b"SET", b"k", b"v"], None]
encode = msgspec.msgpack.encode


def nested(depth):
    return msgspec.Raw(b"\x91" * depth + b"\x90")


def below(frame_count, function):
    return below(frame_count - 1, function) if frame_count else function()


# Commands whose last one parses a struct with one field too many.
CALLS = {
    "put": lambda more: [[b"QUORATE.QPUT", QUEUE, encode([10, [[b"1"]], more])]],
    "job": lambda more: [[b"QUORATE.QPUT", QUEUE, encode([10, [[b"1", 0, b"", b"", 0, b"", more]]])]],
    "stored queue": lambda more: [
        [b"SET", QUEUE, encode([COUNTS, 0, 0, 0, 0, 0, [0, 0, 0, 0, 0, more]])],
        [b"QUORATE.QCOUNTS", QUEUE],
    ],
    "stored worker": lambda more: [
        [b"SET", QUEUE, encode([COUNTS, 0, 0, 0, 0, 0, [], {b"w": [1, 0, 0, 0, 0, False, more]}])],
        [b"QUORATE.QCOUNTS", QUEUE],
    ],
    "transaction": lambda more: [[b"QUORATE.EXEC", encode([[], [SET], [], False, more])]],
    "watch": lambda more: [[b"QUORATE.EXEC", encode([[[0, b"k", 0, more]], [SET]])]],
    "command": lambda more: [[b"QUORATE.EXEC", encode([[], [[*SET, more]]])]],
    "request key": lambda more: [[b"QUORATE.EXEC", encode([[], [[*SET[:2], [1, 1, more]]]])]],
    "permissions": lambda more: [[b"EVAL.AS", encode([b"EVAL", b"return 1", ["+@all"], [], more]), b"0"]],
}


def last_reply(driven, calls):
    return [driven.send(Command(0, args)) for args in calls][-1]


@pytest.mark.parametrize("name", CALLS)
def test_an_unknown_field_is_refused_at_every_depth(drive, name):
    replies = {
        below(frame_count, lambda depth=depth: last_reply(drive(), CALLS[name](nested(depth))))
        for depth in (0, 400, 900, 100_000)
        for frame_count in (0, 700)
    }
    (reply,) = replies
    assert isinstance(reply, ReplyError)
    assert "internal" not in reply.text


@pytest.mark.parametrize("name", CALLS)
def test_a_log_of_format_2_replays_with_its_unknown_fields(driven, name):
    driven.store.set_initial_format(2)
    assert not isinstance(last_reply(driven, CALLS[name](nested(400))), ReplyError)


def test_permissions_are_checked_for_every_transaction_that_a_store_may_run():
    guard = Guard(User("ann", ("+@all", "~ann:*")), ())
    for depth, reason in ((1, "NOPERM"), (3_000_000, "ERR")):
        (args,) = CALLS["transaction"](nested(depth))
        with pytest.raises(CommandError) as refused:
            guard.check(0, args, find(args[0]))
        assert refused.value.reply.code == reason


@pytest.mark.parametrize("depth", [1, 62, 63, 64, 65, 900, 20_000])
def test_a_deep_document_has_the_same_terms_at_every_depth(depth):
    deep = '[{"a]":' * depth + '"\\"]]"' + "}]" * depth
    stored = STRING + f'{{"before": "[[", "deep": {deep}, "in": {{"more": {deep}, "n": 7}}}}'.encode()
    for field, value in (("before", "[["), ("deep", None), ("in.n", 7)):
        for frame_count in (0, 700):
            assert below(frame_count, lambda field=field: term_of(stored, field)) == encode_ordered([value])
    assert term_of(stored[: len(stored) // 3], "before") == encode_ordered([None]), "a damaged document"


def test_a_wide_document_keeps_its_terms():
    stored = STRING + json.dumps({"rows": [{"a": [1]}] * 500, "n": 7}).encode()
    assert term_of(stored, "n") == encode_ordered([7])
