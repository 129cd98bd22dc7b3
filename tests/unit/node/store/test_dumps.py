"""DUMP, RESTORE, the commands for pieces, and the two formats of HyperLogLogs."""

import asyncio
from math import nan

import msgspec
import pytest

from quorate.base.common.limits import PageLimits
from quorate.node.store import NEEDS_LOG, OK, RAISE_FORMAT, Command, Limits, rdb
from tests.fuzz.rdb_samples import REFUSED, STREAM, VALUES


def sealed(data, version=14):
    body = data + version.to_bytes(2, "little")
    return body + rdb.crc64(body).to_bytes(8, "little")


def restore(driven, payload, line="k 0"):
    key, ttl, *options = line.encode().split()
    return driven.send(Command(0, [b"RESTORE", key, ttl, payload, *options]))


def load(driven, mode, kind, elements):
    return driven.send(Command(0, [b"QUORATE.LOAD", b"k", mode, kind, b"0", msgspec.msgpack.encode(elements)]))


def elements(driven, position=0):
    ((kind, *_, found),) = msgspec.msgpack.decode(driven.ask(f"QUORATE.PIECES {position} k")[1])
    return rdb.decode_elements(kind, msgspec.msgpack.encode(found))


@pytest.mark.parametrize("whole_count_max", [0, 512])
def test_every_encoding_survives_restore_and_dump(drive, whole_count_max):
    driven = drive(Limits(pages=PageLimits(whole_count_max=whole_count_max)))
    for data, wanted in VALUES.values():
        assert restore(driven, sealed(data), "k 0 REPLACE") == OK
        assert restore(driven, driven.ask("DUMP k"), "k 0 REPLACE") == OK
        found = elements(driven)
        assert len(found) == len(wanted) and all(one in found for one in wanted)
        assert all(elements(driven, position) == found[position:] for position in range(len(found) + 1))


def test_restore_sets_the_expiry_and_replaces_only_if_asked(driven):
    payload = sealed(b"\0\1v")
    assert [restore(driven, payload, "k 500"), driven.do("PTTL k")] == [OK, 500]
    assert restore(driven, payload).code == "BUSYKEY"
    assert [restore(driven, payload, "k 1000700 ABSTTL REPLACE FREQ 3"), driven.do("PTTL k")] == [OK, 700]
    assert [restore(driven, payload, "k 7 ABSTTL REPLACE"), driven.do("EXISTS k")] == [OK, 0]


@pytest.mark.parametrize(
    ("payload", "words"),
    [
        (b"", "checksum"),
        (sealed(b"\0\1v").replace(b"v", b"w"), "checksum"),
        (sealed(b"\0\1v", 30), "version"),
        (sealed(b"\2\2\1a\1a"), "Bad data format"),
        (sealed(b"\1\0"), "Bad data format"),
        (sealed(b"\0\1v?"), "Bad data format"),
        (sealed(b"\1\x80\0\1\0\0" + bytes(1 << 16)), "too expensive"),
        *((sealed(data), word) for word, data in REFUSED.items()),
    ],
    ids=range(13),
)
def test_a_refused_payload_changes_nothing(driven, payload, words):
    driven.do("SET k old")
    assert words in restore(driven, payload, "k 0 REPLACE").text
    assert driven.do("GET k") == b"old"


@pytest.mark.parametrize("whole_count_max", [0, 512])
def test_a_piece_that_is_refused_halfway_changes_nothing(drive, whole_count_max):
    driven = drive(Limits(pages=PageLimits(whole_count_max=whole_count_max)))
    assert load(driven, b"APPEND", b"stream", STREAM) == 0
    assert [load(driven, b"NEW", b"stream", STREAM[:1]) for _ in range(2)] == [1, 0]
    assert "do not grow" in load(driven, b"APPEND", b"stream", [*STREAM[1:], STREAM[0]]).text
    assert load(driven, b"APPEND", b"list", [b"x"]).code == "WRONGTYPE"
    assert load(driven, b"APPEND", b"stream", STREAM[1:]) == 1
    assert elements(driven) == STREAM


@pytest.mark.parametrize("whole_count_max", [0, 512])
@pytest.mark.parametrize(("last", "words"), [((b"a", 3.0), "twice"), ((b"b", 3.0), "twice"), ((b"c", nan), "number")])
def test_a_refused_piece_of_a_sorted_set_changes_nothing(drive, whole_count_max, last, words):
    driven = drive(Limits(pages=PageLimits(whole_count_max=whole_count_max)))
    first = [(b"z", 0.0), (b"a", 1.0)]
    assert load(driven, b"NEW", b"zset", first) == 1
    assert words in load(driven, b"APPEND", b"zset", [(b"b", 2.0), last]).text
    assert [elements(driven), driven.do("ZSCORE k b")] == [first, None]
    assert load(driven, b"APPEND", b"zset", [(b"b", 2.0)]) == 1
    assert elements(driven) == [*first, (b"b", 2.0)]


@pytest.mark.parametrize("mode", [b"NEW", b"REPLACE"])
def test_strings_in_one_command_are_written_as_they_are_one_by_one(drive, mode):
    together, singly = drive(Limits()), drive(Limits())
    for driven in (together, singly):
        for line in ("SET stored old", "RPUSH list old", "SET expired old PX 5", "SET kept old"):
            driven.do(line)
        asyncio.run(driven.store.checkpoint())
        driven.restart()
        driven.do("SET changed old PX 900")
        driven.now_ms += 10
    dates = [(key, 0) for key in (b"stored", b"list", b"expired", b"changed", b"twice", b"twice", b"")]
    dates += [(b"short", together.now_ms + 1), (b"past", together.now_ms), (b"kept", 1)]
    rows = [(key, b"%d" % date_ms, b"%d" % at) for at, (key, date_ms) in enumerate(dates)]
    written = together.send(Command(0, [b"QUORATE.LOADSTRINGS", mode, *(part for row in rows for part in row)]))
    calls = [[b"QUORATE.LOAD", key, mode, b"string", date, msgspec.msgpack.encode([one])] for key, date, one in rows]
    assert list(written) == [singly.send(Command(0, args)) for args in calls]
    assert list(written) == ([0, 0, 1, 0, 1, 0, 1, 1, 0, 0] if mode == b"NEW" else [1] * 8 + [0, 0])
    for driven in (together, singly):
        asyncio.run(driven.store.checkpoint())
        driven.restart()
    for args in ([b"DBSIZE"], *([name, key] for key, _ in dates for name in (b"MGET", b"TYPE", b"PEXPIRETIME"))):
        assert together.send(Command(0, args)) == singly.send(Command(0, args))


@pytest.mark.parametrize(
    ("last", "words"),
    [("k" * 21 + " 0 v", "key is longer"), ("k 0 " + "v" * 21, "larger"), ("k -1 v", "expire time"), ("k 0", "syntax")],
)
def test_one_refused_string_keeps_the_others_from_being_written(drive, last, words):
    driven = drive(Limits(key_bytes_max=20, value_bytes_max=20))
    assert words in driven.send(Command(0, f"QUORATE.LOADSTRINGS NEW first 0 v {last}".encode().split())).text
    assert driven.do("DBSIZE") == 0


def test_reading_all_keys_in_pieces_leaves_the_cache_alone_and_sees_expiries(driven):
    for line in ("SET k v", "SET hot v", "SET short v PX 10", "SET gone v"):
        driven.do(line)
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert [driven.ask("GET hot"), driven.do("DEL gone")] == [b"v", 1]
    found = msgspec.msgpack.decode(driven.ask("QUORATE.PIECES 0 k hot short gone never")[1])
    assert [one and (one[2], one[4]) for one in found] == [(0, [b"v"]), (0, [b"v"]), (1_000_010, [b"v"]), None, None]
    assert set(driven.store.spaces[0].table) == {b"hot", b"gone"}
    assert driven.ask("QUORATE.PIECES 0 short", wall_ms=1_000_010) is NEEDS_LOG
    driven.now_ms += 10
    assert msgspec.msgpack.decode(driven.do("QUORATE.PIECES 0 short")[1]) == [None]


def test_an_expensive_command_is_told_a_remedy_that_fits(drive):
    driven = drive(Limits(command_element_count_max=500))
    for _ in range(100):
        driven.do("XADD x * f v")
    assert "quorate export" in driven.do("DUMP x").text
    assert "with COUNT" in driven.do("XRANGE x - +").text
    assert "fewer arguments" in driven.do("SADD s " + " ".join(map(str, range(2_000)))).text


def test_an_upgraded_store_keeps_one_kind_of_hyperloglog(drive):
    driven = drive(Limits(database_count=2, system_database=1))
    driven.store.set_initial_format(2)
    driven.do("PFADD before a b")
    assert "needs cluster format 3" in driven.do("DUMP before").text
    driven.send(Command(1, [RAISE_FORMAT, b"3"]))
    driven.do("PFADD after b c")
    assert [driven.do("PFADD before a"), driven.do("PFCOUNT before after")] == [0, 3]
    restore(driven, sealed(VALUES["counter"][0]))
    assert [driven.do("PFMERGE copy k"), driven.do("PFCOUNT copy k")] == [OK, 1]
    assert "cannot be combined" in driven.do("PFCOUNT k before").text
