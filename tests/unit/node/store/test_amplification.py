"""Short requests that store, return or search many bytes, and malformed values."""

import asyncio
from math import inf, nan

import pytest
from msgspec.msgpack import encode

from quorate.kernel import LogIndex, RequestKey
from quorate.node.store import Command, CommandError, Glob, Limits, ScanOptions, access, range_calls, transaction
from quorate.protocols.transactions import Rows

BIG, SLOW = "a" * 20_000, "*" + "[ab]" * 30 + "b*"
FILL = (f"SET big {BIG}", f"SADD s {BIG}", f"ZADD z 1 {BIG}", f"HSET h {BIG} {BIG}", f"XADD x * f {BIG}")
REFUSED = (
    "SORT n BY nosort LIMIT 0 1 GET * STORE u", "COPY big u", "COPY s u", "COPY z u", "COPY h u", "COPY x u",
    "SUNIONSTORE u s", "ZUNIONSTORE u 1 z", "ZRANGESTORE u z 0 -1", "SETRANGE u 20000 x", "SETBIT u 160000 1",
    "BITFIELD u SET u8 160000 1", "BITOP NOT u big", "GETRANGE big 1 -1", "QUORATE.SCAN b c 1",
    "SORT n BY * ALPHA", f"SORT n BY *{BIG}", f"KEYS {SLOW}",
    f"SCAN 0 COUNT 99 MATCH {SLOW}", f"SSCAN s 0 MATCH {SLOW}", f"HSCAN h 0 MATCH {SLOW}", f"ZSCAN z 0 MATCH {SLOW}",
)  # fmt: skip


def codes(replies) -> list[str]:
    return [getattr(reply, "code", "") for reply in replies]


@pytest.mark.parametrize("line", REFUSED, ids=lambda line: line[:20])
def test_bytes_count_from_format_2(drive, line: str) -> None:
    driven = drive(Limits(created_bytes_max=19_000, command_element_count_max=8_000))
    for one in (*FILL, "RPUSH n" + " big" * 500, *(f"SET {number:0400} v" for number in range(20))):
        driven.do(one)
    revision = driven.store.revision
    assert driven.do(line).code == "TOOLARGE"
    assert driven.store.revision == revision
    driven.store.format = 1
    assert codes([driven.do(line)]) == [""]


@pytest.mark.parametrize(
    ("add", "refused", "remove"),
    [
        (
            "RPUSH {} {}",
            "LINSERT k AFTER aaa c;LSET k 0 aaaa;LMOVE other k LEFT LEFT",
            "LPOP k;LTRIM k 1 1;LREM k 1 aaa",
        ),
        ("SADD {} {}", "SMOVE other k c", "SREM k aaa;SPOP k;SMOVE k other aaa"),
        ("ZADD {} 1 {}", "ZINCRBY k 1 c", "ZREM k aaa;ZPOPMIN k;ZREMRANGEBYRANK k 0 0"),
        ("HSET {} {} ~", "HSET k aaa v;HINCRBY k c 1", "HDEL k aaa"),
    ],
)
def test_a_collection_has_a_limit_in_bytes_also_after_a_restart(drive, add: str, refused: str, remove: str) -> None:
    for removal in remove.split(";"):
        driven = drive(Limits(collection_bytes_max=6))
        assert not any(codes(driven.do(add.format(*pair)) for pair in (("k", "aaa"), ("k", "bbb"), ("other", "c"))))
        for _ in range(2):
            assert {driven.do(line).code for line in (add.format("k", "c"), *refused.split(";"))} == {"TOOLARGE"}
            asyncio.run(driven.store.checkpoint())
            driven.restart()
        for line in (add.format("k", "c"), removal, "RENAME k moved", "MOVE moved 1"):
            driven.do(line)
        assert driven.store.spaces[1].find(b"moved").size_bytes == 3, "no cheap command causes another count"
        assert codes(driven.do(add.format("moved", name), db=1) for name in ("ccc", "d")) == ["", "TOOLARGE"]
        driven.store.format = 1
        assert driven.do(add.format("moved", "d"), db=1) in (1, 3)


def test_copies_add_up_in_a_transaction_a_script_and_an_entry(drive) -> None:
    driven = drive(Limits(created_bytes_max=50_000, entry_element_count_max=400))
    driven.do(FILL[0])
    copies = [driven.command("COPY big u REPLACE")] * 4
    assert codes(driven.send(transaction(0, [], copies[:2]))) == ["", ""]
    assert str(driven.send(transaction(0, [], copies))).startswith("TOOLARGE transaction undone, because command 3 ")
    script = b"for i = 1, 3 do redis.call('COPY', 'big', i) end"
    assert driven.send(Command(0, [b"EVAL", script, b"0"])).code == "TOOLARGE"
    assert codes(driven.store.apply(LogIndex(9), 0, copies)) == ["", "", "", "OVERLOADED"]


@pytest.mark.parametrize("line", ["SSCAN s 0", "QUORATE.SCAN ~ ~ 9", "MEMORY USAGE s"])
def test_reads_of_long_values_add_up_in_a_transaction(drive, line: str) -> None:
    driven = drive(Limits(command_element_count_max=100))
    for one in FILL[:2]:
        driven.do(one)
    assert codes(driven.send(transaction(0, [], [driven.command(line)] * 3))) == ["", "", ""]
    assert driven.send(transaction(0, [], [driven.command(line)] * 4)).code == "TOOLARGE"


def test_a_transaction_of_format_2_stops_after_several_refusals(drive) -> None:
    driven = drive(Limits(command_element_count_max=150))
    driven.store.format = 2
    driven.do(FILL[1])
    commands = [driven.command("SORT s ALPHA LIMIT 0 0"), driven.command("INCR n")] * 4
    assert codes(driven.send(transaction(0, [], commands))) == ["TOOLARGE", ""] * 3 + ["TOOLARGE"] * 2
    assert driven.do("GET n") == b"3"


def test_a_transaction_in_ranges_has_one_budget() -> None:
    calls = [range_calls.Call([[b"GETRANGE", b"a", b"0", b"0"]] * count, [], []) for count in (249, 248)]
    replies, _ = range_calls.run_calls(calls, Rows(1, [(b"a", 1, bytes(1_024_001))]), b"", seed=1, now_ms=1)
    assert (replies[0].code, codes(replies[1])) == ("TOOLARGE", [""] * 248)


@pytest.mark.parametrize(("store_format", "code"), [(1, ""), (2, "SESSION")])
def test_a_session_does_not_keep_repeated_hash_values(driven, store_format: int, code: str) -> None:
    driven.store.format = store_format
    driven.do(f"HSET h f {BIG}")
    driven.do("PING", key=RequestKey(1, 0))
    draw = Command(0, transaction(0, [], [driven.command("HRANDFIELD h -9 WITHVALUES")]).args, RequestKey(1, 1))
    assert codes([driven.send(draw), driven.send(draw)]) == ["", code]


def test_only_patterns_that_search_are_limited() -> None:
    patterns = (b"a", b"a*", b"a?c*", b"*:user.[0-9]", b"*word*", b"*aaab*", b"*?bcd")
    assert [Glob(pattern).weight for pattern in patterns] == [0, 0, 0, 4, 3, 5, 6]
    assert [Glob(pattern).matches_cheaply(BIG.encode()) for pattern in (b"a*", b"?a*", b"*a")] == [True, True, False]
    with pytest.raises(CommandError, match="simpler pattern"):
        ScanOptions([b"0", b"MATCH", SLOW.encode()], 0).select([bytes(1 << 20)], 1)


def test_acl_patterns_do_not_search_long_names() -> None:
    user = access.User("u", ["~*a", "&*a"])
    for name, is_allowed in ((b"a" * 1_024, True), (b"a" * 1_025, False)):
        assert user.may("R", name, None, "") is user.may_use_channel(name) is is_allowed


def test_deleted_keys_bring_the_checkpoint_forward_but_refuse_nothing(drive) -> None:
    driven = drive(Limits(command_element_count_max=50))
    for number in range(200):
        driven.do(f"SET {number} v")
        driven.do(f"DEL {number}")
    before = driven.store.applied_element_count
    assert driven.do("KEYS *") == []
    assert driven.store.applied_element_count > before + 200


def test_ranges_accept_only_collections_that_commands_can_create() -> None:
    def is_valid(tags: bytes, parts: list) -> bool:
        return range_calls.is_valid(tags + bytes(16) + encode(parts))

    assert is_valid(b"\1\x14", [1.0, b"a", inf, b"b"])
    for parts in ([nan, b"a"], [1.0, b"a", 2.0, b"a"], [b"a", 1.0], [1.0], []):
        assert not is_valid(b"\1\x14", parts), parts
    assert not any(is_valid(tags, [b"a"]) for tags in (b"\7\x12", b"\1\x10", b"\1\x15", b"\1\x1f"))
    assert not is_valid(b"\1\x12", [b""] * 250_001)
