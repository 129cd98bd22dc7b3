"""The state machine: time, versions, sessions, limits, and the change hook."""

import asyncio
import dataclasses

import pytest

from quorate.kernel import LogIndex, RequestKey, marks
from quorate.node.store import (
    COMMANDS,
    DEFECT,
    NEEDS_LOG,
    NIL_ARRAY,
    OK,
    Change,
    Command,
    KeyValueStore,
    Limits,
    LocalBackend,
    MemoryBase,
    ReplyError,
    find,
    keys_of,
    named_keys,
    transaction,
    transaction_parts,
)
from quorate.node.store.state.sessions import Sessions


def test_a_refused_command_changes_nothing(driven) -> None:
    """Revision and data stay the same."""
    driven.do("SET k v")
    for line in ("NOSUCH k", "SET k", "INCR k", "LPUSH k x", "SET k v NX XX", "HSET h f", "~"):
        assert isinstance(driven.do(line), ReplyError), line
    assert driven.store.revision == 1
    assert driven.do("QUORATE.GET k") == [b"v", 1]


def test_missing_arguments_and_unknown_databases_are_refused(driven) -> None:
    """Also in a query."""
    assert isinstance(driven.send(Command(0, [])), ReplyError)
    assert isinstance(driven.store.query(Command(0, []), 0), ReplyError)
    assert driven.do("GET k", db=16) == ReplyError("ERR", "DB index is out of range")
    assert driven.do("GET k", db=-1) == ReplyError("ERR", "DB index is out of range")
    assert driven.ask("GET k", db=99) == ReplyError("ERR", "DB index is out of range")


def test_a_query_never_writes(driven) -> None:
    """A command that is not readonly is refused."""
    assert isinstance(driven.ask("SET k v"), ReplyError)
    assert isinstance(driven.ask("GET"), ReplyError)
    assert driven.ask("EXISTS k") == 0


def test_a_key_expires_by_log_time(driven) -> None:
    """It disappears with the first batch at or after its expiry time."""
    driven.do("SET k v PX 500")
    assert driven.store.next_expiry_ms() == driven.now_ms + 500
    driven.now_ms += 499
    assert driven.do("GET k") == b"v"
    driven.now_ms += 1
    assert driven.do("QUORATE.TICK") == 0
    assert driven.store.key_counts()[0] == 0
    assert driven.store.next_expiry_ms() is None


def test_log_time_never_decreases(driven) -> None:
    """A leader with a slow clock does not make expired keys visible again."""
    driven.do("SET k v PX 500")
    driven.now_ms += 500
    driven.do("QUORATE.TICK")
    driven.now_ms -= 400
    assert driven.do("GET k") is None
    assert driven.store.time_ms == 1_000_500


def test_a_read_of_a_key_expired_only_by_the_wall_clock_needs_the_log(driven) -> None:
    """The result of a read must not depend on the clock of the reader."""
    driven.do("SET k v PX 500")
    assert driven.ask("GET k", wall_ms=driven.now_ms + 499) == b"v"
    assert driven.ask("GET k", wall_ms=driven.now_ms + 500) is NEEDS_LOG
    assert driven.ask("KEYS *", wall_ms=driven.now_ms + 500) is NEEDS_LOG
    assert driven.ask("GET other", wall_ms=driven.now_ms + 500) is None
    driven.now_ms += 500
    driven.do("QUORATE.TICK")
    assert driven.ask("GET k") is None


def test_expired_keys_are_removed_in_order_and_up_to_a_limit_per_batch(drive) -> None:
    """The rest are already invisible."""
    driven = drive(Limits(expire_count_max=2))
    for name, span in (("c", 30), ("a", 10), ("b", 20)):
        driven.do(f"SET {name} v PX {span}")
    gone: list[bytes] = []
    driven.store.on_change = lambda change: gone.append(change.key)
    driven.now_ms += 100
    driven.do("QUORATE.TICK")
    assert gone == [b"a", b"b"]
    assert driven.ask("EXISTS c") == 0
    assert driven.ask("DBSIZE") == 1
    driven.do("QUORATE.TICK")
    assert gone == [b"a", b"b", b"c"]


def test_a_key_that_is_set_again_does_not_expire_at_its_old_time(driven) -> None:
    """SET and PERSIST remove the expiry, KEEPTTL and APPEND keep it."""
    driven.do("SET a v PX 10")
    driven.do("SET a w")
    driven.do("SET b v PX 10")
    driven.do("SET b w KEEPTTL")
    driven.do("APPEND b x")
    driven.do("SET c v PX 10")
    assert driven.do("PERSIST c") == 1
    driven.now_ms += 10
    assert driven.do("MGET a b c") == [b"w", None, b"v"]


def test_versions_are_revisions_of_the_last_change(driven) -> None:
    """Of missing keys, -1 - the current revision. A change of one key does not affect the versions of others."""
    driven.do("SET a 1")
    driven.do("HSET h f v")
    driven.do("HSET h f w")
    assert driven.ask("QUORATE.VERSIONS a h none") == [1, 3, -4]
    driven.do("DEL a")
    assert driven.ask("QUORATE.VERSIONS a h") == [-5, 3]
    assert driven.ask("QUORATE.GET a") == [None, 0]
    assert driven.store.revision == 4


def test_a_setbit_that_changes_nothing_keeps_the_version(driven) -> None:
    """As in Redis: WATCH does not notice it. A longer string is a change."""
    driven.do("SETBIT k 1 1")
    assert driven.do("SETBIT k 1 1") == 1
    assert driven.do("SETBIT k 2 0") == 0
    assert driven.ask("QUORATE.VERSIONS k") == [1]
    assert driven.do("SETBIT k 8 0") == 0
    assert driven.ask("STRLEN k") == 2
    assert driven.do("SETBIT new 0 0") == 0
    assert driven.ask("EXISTS new") == 1


def test_scores_are_returned_as_in_redis(driven) -> None:
    """ZSCAN prints whole numbers with all digits. A negative zero is returned, but not stored."""
    driven.do("ZADD z 1e17 a -4e18 b 5e18 c 1.5 d inf e")
    assert driven.ask("ZSCAN z 0") == [
        b"0", [b"b", b"-4000000000000000000", b"d", b"1.5", b"a", b"100000000000000000", b"c", b"5e+18", b"e", b"inf"]
    ]  # fmt: skip
    assert [str(driven.do("ZINCRBY y -0 m")) for _ in range(2)] == ["-0.0", "0.0"]
    assert str(driven.ask("ZSCORE y m")) == "0.0"


@pytest.mark.parametrize(
    ("cursor", "is_valid"),
    [
        *[(text, True) for text in ("-1", "+0", "~", "-0", "18446744073709551615")],
        *[(text, False) for text in ("18446744073709551616", "-18446744073709551616", "-", "x", "+-1")],
    ],
)
def test_cursors_are_read_as_by_c(driven, cursor, is_valid) -> None:
    """Redis reads them with `strtoul`."""
    for line in (f"SCAN {cursor}", f"SSCAN k {cursor}"):
        assert driven.ask(line) == ([b"0", []] if is_valid else ReplyError("ERR", "invalid cursor"))


def test_put_compares_versions(driven) -> None:
    """Version 0 means that the key must not exist."""
    assert driven.do("QUORATE.PUT k a VERSION 0") == 1
    refused = driven.do("QUORATE.PUT k b VERSION 0")
    assert isinstance(refused, ReplyError) and refused.code == "CONFLICT"
    assert driven.do("QUORATE.PUT k b VERSION 1 TTL 5") == 2
    assert driven.do("PTTL k") == 5
    refused = driven.do("QUORATE.DELETE k VERSION 1")
    assert isinstance(refused, ReplyError) and refused.code == "CONFLICT"
    assert driven.do("QUORATE.DELETE k VERSION 2") == 1
    assert driven.do("QUORATE.DELETE k") == 0


def test_a_transaction_is_applied_only_if_no_watched_key_changed(driven) -> None:
    """A failed command does not stop the rest, as in Redis."""
    driven.do("SET a 1")
    commands = [driven.command("INCR a"), driven.command("LPUSH a x"), driven.command("SET b 2", db=1)]
    replies = driven.send(transaction(0, [(0, b"a", 1), (1, b"b", 0)], commands))
    assert isinstance(replies, list)
    assert replies[0] == 2 and isinstance(replies[1], ReplyError) and replies[2] == OK
    revision = driven.store.revision
    assert driven.send(transaction(0, [(0, b"a", 1)], commands)) is NIL_ARRAY
    assert driven.store.revision == revision


@pytest.mark.parametrize(
    ("lines", "is_applied"),
    [
        (["SET other 1", "DEL other"], True),
        (["DEL old"], True),
        (["SET k 1"], False),
        (["SET k 1", "DEL k"], False),
        (["SET k 1 PX 5", "wait"], False),
        (["RPUSH k 1", "LPOP k"], False),
        (["SET k 1", "RENAME k other"], False),
        (["SET k 1", "FLUSHALL"], False),
    ],
)
@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_watch_notices_that_an_absent_key_was_created_and_removed(driven, lines, is_applied, has_restarted) -> None:
    """Regression: EXEC compared only whether the key exists. A replica that loads a checkpoint decides the same."""
    driven.do("SET old 1")
    (version,) = driven.ask("QUORATE.VERSIONS k")
    for line in lines:
        driven.now_ms += 10 * (line == "wait")
        driven.do("QUORATE.TICK" if line == "wait" else line)
    if has_restarted:
        asyncio.run(driven.store.checkpoint())
        driven.restart()
    reply = driven.send(transaction(0, [(0, b"k", version)], [driven.command("INCR n")]))
    assert reply == ([1] if is_applied else NIL_ARRAY)


def test_a_watch_ignores_the_late_removal_of_a_key_that_had_expired(drive) -> None:
    """The key was absent all the time."""
    driven = drive(Limits(expire_count_max=1))
    driven.do("SET other 1 PX 5")
    driven.do("SET k 1 PX 6")
    driven.now_ms += 10
    driven.do("QUORATE.TICK")
    (version,) = driven.ask("QUORATE.VERSIONS k")
    driven.do("QUORATE.TICK")
    assert driven.ask("DBSIZE") == 0
    assert driven.send(transaction(0, [(0, b"k", version)], [driven.command("INCR n")])) == [1]


def test_a_watch_on_a_key_that_has_expired_fails(driven) -> None:
    """Its version is then 0."""
    driven.do("SET a 1 PX 10")
    driven.now_ms += 10
    assert driven.send(transaction(0, [(0, b"a", 1)], [driven.command("GET a")])) is NIL_ARRAY


def test_nested_and_invalid_transactions_are_refused(driven) -> None:
    """Clients can send any bytes."""
    inner = transaction(0, [], [driven.command("SET a 1")])
    assert isinstance(driven.send(transaction(0, [], [inner])), ReplyError)
    assert isinstance(driven.do("QUORATE.EXEC garbage"), ReplyError)
    assert isinstance(driven.send(transaction(0, [(77, b"a", 0)], [])), ReplyError)
    assert driven.send(transaction(0, [], [Command(0, [])])) == [
        ReplyError("ERR", "unknown command '', with args beginning with: ")
    ]


def test_a_transaction_of_a_client_does_not_reach_the_system_database(drive) -> None:
    """Regression: such a command removed a node, because that database contains the members."""
    driven = drive(Limits(database_count=3, system_database=2))
    refusal = ReplyError("ERR", "DB index is out of range")
    forged = driven.command("HSET members 3 -", db=2)
    assert driven.send(transaction(0, [], [driven.command("SET a 1"), forged])) == refusal
    assert driven.send(transaction(0, [(2, b"members", 0)], [])) == refusal
    assert driven.do("EXISTS a") == 0
    assert driven.do("EXISTS members", db=2) == 0
    assert driven.send(transaction(2, [], [forged])) == [1]


def test_a_retried_request_is_applied_once(driven) -> None:
    """It gets the same reply. Older requests and unknown sessions are refused."""
    assert driven.do("EXISTS n", key=RequestKey(7, 0)) == OK
    assert driven.do("INCR n", key=RequestKey(7, 1)) == 1
    with marks.expect("store: a repeated request was answered from its session"):
        assert driven.do("INCR n", key=RequestKey(7, 1)) == 1
    assert driven.do("INCR n", key=RequestKey(7, 3)) == 2
    for key in (RequestKey(7, 2), RequestKey(8, 2)):
        refused = driven.do("INCR n", key=key)
        assert isinstance(refused, ReplyError) and refused.code == "SESSION"
    assert driven.do("GET n") == b"2"


def test_the_least_recently_used_session_is_evicted_first(drive) -> None:
    """Its requests are then refused, because they may have been applied."""
    driven = drive(Limits(session_count_max=2))
    for client in (1, 2):
        driven.do("EXISTS n", key=RequestKey(client, 0))
        driven.do("INCR n", key=RequestKey(client, 1))
    driven.do("INCR n", key=RequestKey(1, 2))
    with marks.expect("store: the oldest session was forgotten"):
        driven.do("EXISTS n", key=RequestKey(3, 0))
    # Regression: the first request of a session was taken for a new one, and applied again.
    refused = driven.do("INCR n", key=RequestKey(2, 1))
    assert isinstance(refused, ReplyError) and refused.code == "SESSION"
    assert driven.do("INCR n", key=RequestKey(1, 2)) == 3


def test_a_number_as_reply_renews_its_session_and_frees_a_long_reply() -> None:
    sessions = Sessions(count_max=3, long_bytes_max=10_000)
    for client in range(3):
        sessions.open(client)
    sessions.apply_once(RequestKey(2, 1), lambda: b"x" * 4_000, 3)
    sessions.apply_once(RequestKey(1, 1), lambda: b"y" * 4_000, 3)
    sessions.apply_once(RequestKey(0, 1), lambda: 5, 3)
    sessions.apply_once(RequestKey(1, 2), lambda: 6, 3)
    assert [client for client, _, _ in sessions.dump()] == [2, 0, 1]
    sessions.apply_once(RequestKey(0, 2), lambda: b"z" * 4_000, 3)
    assert sessions.dump() == [(2, 1, b"x" * 4_000), (1, 2, 6), (0, 2, b"z" * 4_000)]


def test_sessions_forget_long_replies_first(driven) -> None:
    """Regression: 800 clients that read a value of 1.4 MB once kept 1 GB in every node."""
    sessions = Sessions(count_max=10, long_bytes_max=10_000)
    for client in range(5):
        sessions.open(client)
        sessions.apply_once(RequestKey(client, 1), lambda: b"x" * 4_000, 2)
    assert [reply for _, _, reply in sessions.dump()[-2:]] == [b"x" * 4_000] * 2
    lost = sessions.apply_once(RequestKey(0, 1), lambda: b"again", 2)
    assert isinstance(lost, ReplyError) and lost.code == "SESSION" and "was applied" in lost.text

    driven.do("SET k v")
    driven.do("EXISTS k", key=RequestKey(7, 0))
    driven.do("GET k", key=RequestKey(7, 1))
    assert driven.store.sessions.dump() == [(7, 0, None)], "replies to reads are not stored"


def test_a_defect_in_a_command_has_the_same_outcome_on_every_node(driven, monkeypatch) -> None:
    """Regression: an unexpected exception was raised again at every restart, so three short commands ended a cluster."""

    def fails(_space, _args):
        raise ValueError("a defect")

    monkeypatch.setitem(COMMANDS, b"GETDEL", dataclasses.replace(COMMANDS[b"GETDEL"], handler=fails))
    body = transaction(0, [], [driven.command("SET a 1"), driven.command("GETDEL a"), driven.command("INCR a")])
    with marks.expect(DEFECT):
        assert driven.send(body) == [OK, ReplyError("ERR", "internal error in 'getdel': ValueError"), 2]


def test_the_largest_floats_can_be_read_again(driven) -> None:
    """Regression: the first of these commands ended a cluster, and the second could not read its own result."""
    digits = driven.do("INCRBYFLOAT k 1e4932")
    assert len(digits) == 4_933
    assert driven.do("INCRBYFLOAT k 1") == digits
    assert driven.do("INCRBYFLOAT k 1e4932").text == "increment would produce NaN or Infinity"


def test_commands_above_a_size_limit_are_refused(drive) -> None:
    """Limits on keys, values, elements, and the number of elements."""
    driven = drive(Limits(key_bytes_max=3, value_bytes_max=5, element_count_max=2))
    lines = (
        "SET long v", "SET k 123456", "APPEND k 123456", "SETRANGE k 5 x", "MSET a 1 long 2", "RPUSH l a b c",
        "SADD s a b c", "HSET h a 1 b 2 c 3", "ZADD z 1 a 2 b 3 c", "HSET h f 123456", "RENAME k long", "SETBIT k 48 1",
        "LSET l 0 123456", "ZUNIONSTORE long 1 l2", "COPY k long",
    )  # fmt: skip
    driven.do("SET k v")
    driven.do("RPUSH l a")
    driven.do("SADD l2 m")
    for line in lines:
        refused = driven.do(line)
        assert isinstance(refused, ReplyError) and refused.code == "TOOLARGE", line
    assert driven.store.revision == 3
    assert driven.do("KEYS *") == [b"k", b"l", b"l2"]


def test_clients_cannot_reach_the_system_database(drive) -> None:
    """FLUSHALL does not affect it; for COPY and MOVE, it does not exist."""
    driven = drive(Limits(database_count=3, system_database=2))
    driven.do("SET members v", db=2)
    driven.do("SET k v", db=1)
    for line in ("COPY k other DB 2", "MOVE k 2"):
        assert driven.do(line, db=1) == ReplyError("ERR", "DB index is out of range")
    driven.do("FLUSHALL")
    assert driven.store.key_counts() == [0, 0, 1]


def test_the_keys_of_a_transaction_are_the_watched_and_accessed_ones(driven) -> None:
    """Empty if the transaction cannot be decoded."""
    command = transaction(0, [(0, b"w", 1)], [driven.command("MSET a 1 b 2"), driven.command("NOSUCH x")])
    assert named_keys(command) == [b"w", b"a", b"b"]
    assert named_keys(Command(0, [b"QUORATE.EXEC", b"garbage"])) == transaction_parts(Command(0, [])) == []


def test_the_change_hook_is_called_for_every_change(driven) -> None:
    """With the revision after the command."""
    heard: list[Change] = []
    driven.store.on_change = heard.append
    driven.do("SET a 1")
    driven.do("GET a")
    driven.do("RENAME a b", db=0)
    driven.do("LPUSH l x")
    driven.do("LPOP l")
    seen = [(change.revision, change.key, change.kind) for change in heard]
    assert seen == [
        (1, b"a", "put"),
        (2, b"a", "delete"),
        (2, b"b", "put"),
        (3, b"l", "put"),
        (4, b"l", "delete"),
    ]


def test_the_change_hook_is_called_for_a_flush(driven) -> None:
    """For every key, including those only on disk."""
    driven.do("SET a 1")
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    driven.do("SET b 1")
    heard: list[Change] = []
    driven.store.on_change = heard.append
    driven.do("FLUSHALL")
    assert [(change.revision, change.key, change.kind) for change in heard] == [
        (3, b"a", "delete"),
        (3, b"b", "delete"),
    ]


def test_random_members_are_the_same_on_every_replica(drive) -> None:
    """They depend only on the log."""
    one, two = drive(), drive()
    lines = ["SADD s a b c d e f g h", "SPOP s", "SPOP s 3", "SADD s x y z", "SPOP s", "RANDOMKEY", "SRANDMEMBER s 2"]
    assert [one.do(line) for line in lines] == [two.do(line) for line in lines]
    two.ask("SRANDMEMBER s")
    assert one.do("SPOP s") == two.do("SPOP s")


def test_random_members_differ_between_queries(driven) -> None:
    """Repeated queries without writes in between do not always return the same member."""
    driven.do("SADD s a b c d e f g h")
    assert len({driven.ask("SRANDMEMBER s") for _ in range(50)}) > 4


def test_random_keys_reach_every_key(driven) -> None:
    """With few and with many keys; numbered keys are selected about equally often."""
    for count in (5, 300):
        for number in range(count):
            driven.do(f"SET key:{number:03d} v")
        seen = {driven.ask("RANDOMKEY") for _ in range(count * 12)}
        assert len(seen) > count * 0.98


def test_commands_are_found_in_any_case_with_their_keys() -> None:
    """Including keys after a key count."""
    spec = find(b"zunionstore")
    assert spec is not None and spec is find(b"ZUNIONSTORE") is find(b"ZUnionStore")
    assert keys_of(spec, b"ZUNIONSTORE out 2 a b WEIGHTS 1 2".split()) == [b"out", b"a", b"b"]
    assert keys_of(spec, b"ZUNIONSTORE out 9 a b".split()) == [b"out"]
    mset = find(b"MSET")
    assert mset is not None and keys_of(mset, b"MSET a 1 b 2".split()) == [b"a", b"b"]
    assert find(b"nosuch") is None and mset.accepts(3) and not mset.accepts(2)


def test_the_local_backend_answers_immediately() -> None:
    """Reads that need the log are applied as writes."""

    class Taker:
        def __init__(self) -> None:
            self.replies: list[object] = []

        def complete(self, reply: object) -> None:
            self.replies.append(reply)

        def flush(self) -> None:
            self.replies.append("flush")

    now = [1000]
    backend = LocalBackend(KeyValueStore(MemoryBase()), lambda: now[0])
    taker = Taker()
    backend.write(Command(0, [b"SET", b"k", b"v", b"PX", b"5"]), taker)
    now[0] = 1005
    backend.read(Command(0, [b"GET", b"k"]), taker)
    assert taker.replies == [OK, "flush", None, "flush"]
    assert backend.info().applied_index == LogIndex(2)
    assert backend.publish(b"c", b"m") == 0
