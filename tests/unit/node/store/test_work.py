"""Cost limits of one command, one log entry and one event loop iteration."""

from quorate.kernel import LogIndex, RequestKey
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, ReplyError, transaction
from quorate.node.store.state.machine import SLICE_ELEMENT_COUNT

MEMBERS = " ".join(str(number) for number in range(60))
PAIRS = " ".join(f"{number} {number}" for number in range(60))
FILL = (f"SADD s {MEMBERS}", f"SADD t {MEMBERS}", f"RPUSH l {MEMBERS}", f"ZADD z {PAIRS}", f"HSET h {PAIRS}")
EXPENSIVE = (
    "SMEMBERS s", "SUNION s t", "SINTER s t", "SDIFF s t", "SINTERCARD 2 s t", "SUNIONSTORE u s t", "SINTERSTORE u s t",
    "SDIFFSTORE u s t", "SPOP s 60", "SRANDMEMBER s 60", "SRANDMEMBER s -1000000000", "SORT s", "SORT_RO l",
    "SORT z DESC STORE u", "LRANGE l 0 -1", "LPOP l 60", "RPOP l 60", "LMPOP 1 l LEFT COUNT 60", "HKEYS h", "HVALS h",
    "HGETALL h", "HRANDFIELD h -60", "ZRANGE z 0 -1", "ZRANGEBYSCORE z -inf +inf", "ZRANGESTORE u z 0 -1", "ZUNION 2 z s",
    "ZINTER 2 z s", "ZDIFF 2 z s", "ZUNIONSTORE u 2 z s", "ZINTERSTORE u 2 z s", "ZDIFFSTORE u 2 z s", "ZINTERCARD 2 z s",
    "ZREMRANGEBYRANK z 0 -1", "ZREMRANGEBYSCORE z -inf +inf", "ZPOPMIN z 60", "ZPOPMAX z 60", "ZMPOP 1 z MIN COUNT 60",
    "ZRANDMEMBER z 60", "COPY s u", "COPY z u",
)  # fmt: skip
# What the refusal advises, and what must work on a collection of any size.
CHEAP = (
    "SSCAN s 0", "HSCAN h 0", "ZSCAN z 0", "LRANGE l 0 9", "LTRIM l 0 9", "ZRANGE z 10 19", "ZREMRANGEBYRANK z 0 9",
    "SPOP s", "SRANDMEMBER s", "HRANDFIELD h", "RENAME s r", "DEL r", "SCAN 0", "FLUSHALL",
)  # fmt: skip


def test_a_command_above_the_cost_limit_is_refused(drive) -> None:
    """Regression: each of these commands blocked all nodes for seconds with a million elements."""
    driven = drive()
    for line in FILL:
        driven.do(line)
    driven.store.limits = Limits(command_element_count_max=50)
    revision = driven.store.revision
    for line in EXPENSIVE:
        refused = driven.do(line)
        assert isinstance(refused, ReplyError) and refused.code == "TOOLARGE", line
    assert driven.store.revision == revision
    for line in CHEAP:
        assert not isinstance(driven.do(line), ReplyError), line


def test_a_scan_of_too_many_keys_or_too_many_arguments_is_refused(drive) -> None:
    """The limit is checked during the scan, or based on the number of arguments."""
    driven = drive(Limits(command_element_count_max=3_000))
    for start in range(0, 2_000, 200):
        driven.do("MSET " + " ".join(f"k{number} v" for number in range(start, start + 200)))
    many = " ".join(f"k{number}" for number in range(2_000))
    for line in ("KEYS *", "QUORATE.SCAN ~ ~ 5000", f"DEL {many}", f"SADD s {many}", f"KEYS {'?' * 5_000}"):
        refused = driven.do(line)
        assert isinstance(refused, ReplyError) and refused.code == "TOOLARGE", line[:20]
    assert driven.do("DBSIZE") == 2_000


def test_the_cost_of_a_transaction_is_the_sum_of_its_commands(drive) -> None:
    driven = drive(Limits(command_element_count_max=200))
    driven.do(f"SADD s {MEMBERS}")
    replies = driven.store.apply(
        LogIndex(100), 0, [transaction(0, [], [driven.command("SMEMBERS s"), driven.command("SUNION s")])]
    )
    assert [isinstance(reply, ReplyError) for reply in replies[0]] == [False, False]
    three = [driven.command("SUNION s")] * 2
    (replies,) = driven.store.apply(LogIndex(101), 0, [transaction(0, [], three)])
    assert str(replies).startswith("TOOLARGE transaction undone, because command 2 ")


def test_many_expensive_commands_do_not_delay_others(drive) -> None:
    """Above the limit of a log entry, expensive commands are refused without effect; cheap ones are not."""
    driven = drive(Limits(entry_element_count_max=10_000))
    store: KeyValueStore = driven.store
    store.apply(LogIndex(100), 0, [Command(0, [b"SADD", b"s", *(b"%d" % number for number in range(3_000))])])
    union, count = driven.command("SUNION s"), driven.command("INCR n")
    both = transaction(0, [], [count, union])
    replies = store.apply(LogIndex(101), 0, [union, both, count, union, both, count])
    codes = [reply.code if isinstance(reply, ReplyError) else "" for reply in replies]
    assert codes == ["", "", "", "OVERLOADED", "OVERLOADED", ""]
    assert driven.do("GET n") == b"3"


def test_the_split_of_an_entry_does_not_change_its_result() -> None:
    """Replicas may split an entry at different commands, and must still select the same random members."""
    draws = [Command(0, [b"SPOP", b"s", b"%d" % (SLICE_ELEMENT_COUNT // 30)])] * 8
    outcomes = []
    for is_cut in (False, True):
        store = KeyValueStore(MemoryBase())
        store.apply(LogIndex(1), 0, [Command(0, [b"SADD", b"s", *(b"%d" % number for number in range(9_000))])])
        replies = store.apply(LogIndex(2), 0, draws[: 1 if is_cut else None])
        assert len(replies) < len(draws)
        while len(replies) < len(draws):
            replies += store.proceed(draws[len(replies) :])
        outcomes.append(replies)
    assert outcomes[0] == outcomes[1]


def test_a_command_refused_as_overloaded_can_be_retried_with_the_same_sequence(drive) -> None:
    """Otherwise, its session would return the error forever."""
    driven = drive(Limits(entry_element_count_max=10_000))
    store: KeyValueStore = driven.store
    store.apply(LogIndex(100), 0, [Command(0, [b"SADD", b"s", *(b"%d" % number for number in range(3_000))])])
    driven.store.sessions.open(1)
    union = driven.command("SUNIONSTORE u s", key=RequestKey(1, 1))
    *_, refused = store.apply(LogIndex(101), 0, [driven.command("SUNION s"), driven.command("SUNION s"), union])
    assert isinstance(refused, ReplyError) and refused.code == "OVERLOADED"
    assert driven.send(union) == 3_000


def test_patterns_count_what_they_cost(drive) -> None:
    """Sixty patterns in one transaction held all nodes up for half a minute, again at every restart."""
    driven = drive()
    driven.do("SADD s x")
    pattern = "?[^x]" * 100
    scans = [driven.command(f"SSCAN s 0 MATCH {pattern}") for _ in range(20)]
    assert driven.send(transaction(0, [], scans)).code == "TOOLARGE"
    assert driven.do(f"SSCAN s 0 MATCH {pattern * 2}").code == "TOOLARGE"


def test_a_reply_has_a_limit(drive) -> None:
    """MGET of one large key sixty thousand times would have been a reply of 90 GB."""
    driven = drive()
    driven.send(Command(0, [b"SET", b"k", b"x" * 1_500_000]))
    assert len(driven.do("MGET" + 100 * " k")) == 100
    assert driven.do("MGET" + 1_000 * " k").code == "TOOLARGE"
