"""A sorted set that QUORATE.LOAD builds one tree after the other."""

import asyncio
from math import nan

import msgspec
import pytest

from quorate.base.datatypes.values import decode_entry, encode_entry, is_head
from quorate.lab.campaigns.paged_collections import TINY_PAGES
from quorate.node.store import OK, Command, Limits, ReplyError, page_audit, rdb, transaction

ELEMENTS = [(b"m%d" % number, number % 5 - 2.0) for number in range(30)]
MEMBERS, RANKS = sorted(ELEMENTS, key=rdb.member_key), sorted(ELEMENTS, key=rdb.rank_key)
STEPS = [(b"BEGIN", MEMBERS[:10]), (b"MEMBERS", MEMBERS[10:]), (b"RANKS", RANKS[:20]), (b"RANKS", RANKS[20:])]


@pytest.fixture
def driven(drive):
    return drive(Limits(pages=TINY_PAGES))


def command(mode, elements, kind=b"zset"):
    return Command(0, [b"QUORATE.LOAD", b"k", mode, kind, b"0", msgspec.msgpack.encode(elements)])


def take(driven, steps):
    assert [driven.send(command(*step)) for step in steps] == [1] * len(steps)


def require_finished(driven, key="k"):
    assert driven.do(f"ZRANGE {key} 0 -1") == [member for member, _ in RANKS]
    assert all(driven.do(f"ZSCORE {key} {member.decode()}") == score for member, score in ELEMENTS)
    assert page_audit.audit_pages(driven.store, is_deep=True) == []


def page_count(driven):
    while driven.store.pages.has_work:
        driven.do("QUORATE.TICK")
    return sum(entry is not None for name, entry in driven.store.pages.table.items() if name.startswith(b"p"))


@pytest.mark.parametrize("done_count", range(len(STEPS) + 1))
def test_it_goes_on_after_a_restart_at_any_step(driven, done_count):
    driven.do("SET k old")
    take(driven, STEPS[:done_count])
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert page_audit.audit_pages(driven.store, is_deep=True) == []
    take(driven, STEPS[done_count:])
    page_count(driven)
    require_finished(driven)
    assert [driven.do("TYPE k").text, driven.do("ZADD k 9 m0 9 new"), driven.do("ZRANK k new")] == ["zset", 1, 30]


@pytest.mark.parametrize(
    ("done_count", "step", "words"),
    [
        (0, (b"BEGIN", []), "wrong number"),
        (0, (b"BEGIN", [MEMBERS[0], (MEMBERS[0][0], 9.0)]), "twice"),
        (1, (b"BEGIN", MEMBERS[::-1]), "not in order"),
        (1, (b"BEGIN", [b"m"], b"set"), "syntax"),
        (1, (b"MEMBERS", MEMBERS[9:]), "twice"),
        (1, (b"MEMBERS", MEMBERS[:5]), "not in order"),
        (1, (b"MEMBERS", [(MEMBERS[10][0], nan)]), "not a number"),
        (1, (b"RANKS", RANKS[:10]), "do not match"),
        (1, (b"APPEND", ELEMENTS), "wrong kind"),
        (1, (b"APPEND", [(b"f", b"v")], b"hash"), "unfinished"),
        (3, (b"RANKS", RANKS[19:29]), "twice"),
        (3, (b"RANKS", [*RANKS[20:], (b"other", 9.0)]), "do not match"),
        (3, (b"RANKS", [*RANKS[20:-1], (b"other", RANKS[-1][1])]), "do not match"),
        (3, (b"RANKS", [*RANKS[20:-1], (RANKS[-1][0], 9.0)]), "do not match"),
        (4, (b"RANKS", [(b"other", 9.0)]), "wrong kind"),
    ],
)
def test_a_refused_step_changes_nothing(driven, done_count, step, words):
    take(driven, STEPS[:done_count])
    before = driven.do("DUMP k"), page_count(driven)
    assert words in driven.send(command(*step)).text
    assert (driven.do("DUMP k"), page_count(driven)) == before
    take(driven, STEPS[done_count:])
    require_finished(driven)


def test_a_later_step_does_not_create_the_key(driven):
    assert [driven.send(command(*step)) for step in STEPS[1:]] == [0, 0, 0]
    assert driven.do("EXISTS k") == 0


@pytest.mark.parametrize("done_count", range(len(STEPS)))
def test_a_transaction_that_is_undone_takes_its_steps_back(driven, done_count):
    take(driven, STEPS[:done_count])
    commands = [*(command(*step) for step in STEPS[done_count:]), driven.command("INCR k")]
    assert driven.send(transaction(0, [], commands, is_atomic=True)).code == "WRONGTYPE"
    take(driven, STEPS[done_count:])
    page_count(driven)
    require_finished(driven)


def test_until_the_end_it_is_a_hash_that_can_be_read_copied_and_deleted(driven):
    take(driven, STEPS[:3])
    assert [driven.do("TYPE k").text, driven.do("HLEN k"), len(driven.do("HGETALL k"))] == ["hash", 30, 30]
    for line in ("OBJECT ENCODING k", "MEMORY USAGE k", "HSCAN k 0", "HRANDFIELD k 3", "QUORATE.PIECES 0 k"):
        assert not isinstance(driven.do(line), ReplyError), line
    for line in ("HSET k f v", "HDEL k m1", "HINCRBY k f 1", "HSETNX k f v", "HINCRBYFLOAT k f 1"):
        assert "unfinished copy" in driven.do(line).text, line
    for line in ("ZCARD k", "ZADD k 1 m", "ZUNION 1 k", "SORT k"):
        assert driven.do(line).code == "WRONGTYPE", line
    assert driven.do("COPY k copy") == 1
    take(driven, STEPS[3:])
    require_finished(driven)
    assert driven.do("RENAME copy k") == OK
    take(driven, STEPS[3:])
    require_finished(driven)
    take(driven, STEPS[:3])
    assert [driven.do("DEL k"), page_count(driven)] == [1, 0]


def test_its_stored_form_stays(driven):
    stored = bytes.fromhex(
        "1c000000000000000000000000000000039493c40770000000000000001393c40600000000000a1e"
        "cd021293c40600000000001214cceacf4e2b4ea71ba554ae"
    )
    take(driven, STEPS[:3])
    assert is_head(stored) and encode_entry(driven.store.spaces[0].table[b"k"]) == stored
    assert (len(value := decode_entry(stored).value), value.ranks.count) == (30, 20)
