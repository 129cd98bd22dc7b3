"""Event streams on a simulated cluster."""

import asyncio
import contextlib
import functools
import random
from collections import Counter

import pytest

from quorate.check import History, Operation
from quorate.check.workloads import check_kafka
from quorate.kernel.errors import Conflict, OperationError, TimedOut, TooLarge, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Client, Drop, Event
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


def simulated(test):
    @functools.wraps(test)
    def run() -> None:
        with World(1) as world:
            Fleet(world).run(test, timeout_s=120)

    del run.__wrapped__
    return run


async def payloads(stream, **options) -> list:
    return [event.payload async for event in stream.read(**options)]


@pytest.mark.parametrize("seed", search((1, 0, *range(2, 20)), quick_count=1))
def test_the_effects_of_each_event_are_applied_once_and_in_order_under_faults(seed: int) -> None:
    """What the handlers have committed is judged as the polls of one Kafka consumer."""

    async def consume(db: Client) -> None:
        @db.stream("s", partitions=3).consumer("g", lease=2)
        async def handle(event: Event[int]) -> None:
            await asyncio.sleep(0.3)
            event.tx.execute("RPUSH", f"{{s}}{event.key}", f"{event.position} {event.payload}")

    async def main(db: Client) -> None:
        stream, sends = db.stream("s", partitions=3), []
        faults = asyncio.create_task(fleet.disturb(random.Random(seed), 6, length_s=4))
        while not faults.done():
            number, key = len(sends), "abcdefg"[len(sends) % 7]
            with contextlib.suppress(OperationError):
                position = await stream.append(number, key=key, id=str(number))
                sends.append(Operation(process=number + 1, done=1, f="send", key=key, value=number, result=position))
            await asyncio.sleep(0.2)
        while (await stream.counts("g")).waiting:
            await asyncio.sleep(1)
        lists = {key: await db.execute("LRANGE", f"{{s}}{key}", 0, -1) for key in "abcdefg"}
        polled = {key: [list(map(int, row.split())) for row in rows] for key, rows in lists.items()}
        finding = check_kafka(
            History.from_operations([*sends, Operation(process=0, call=2, done=3, f="poll", result=polled)])
        )
        assert finding.verdict == "valid", finding
        assert sum(map(len, lists.values())) == len(sends) > 30
        assert await stream.counts("g") == (len(sends), 0, 0)

    with World(seed) as world:
        fleet = Fleet(world, group_count=1 + seed % 2)
        fleet.start(consume, 3)
        fleet.run(main, timeout_s=200)


@simulated
async def test_a_commit_that_arrives_late_is_refused(db: Client) -> None:
    """Its consumer has given up on it, and has handled the event again."""
    stream, write, delayed = db.stream("s", partitions=1), db.executor.write, []

    async def delay_once(args: list[bytes]) -> object:
        if b"effect" in args[-1] and not delayed:
            delayed.append(args)
            raise TimedOut("no reply")
        return await write(args)

    @stream.consumer("g")
    async def handle(event: Event[int]) -> None:
        event.tx.execute("INCR", "effect")

    db.executor.write = delay_once
    await stream.append(1)
    await asyncio.sleep(3)
    with contextlib.suppress(OperationError):
        await write(delayed[0])
    assert await db.get("effect") == b"1"


@simulated
async def test_partitions_are_spread_and_handed_over_without_repeating_an_event(db: Client) -> None:
    stream, started, owners = db.stream("s", partitions=4), Counter(), {}

    def start(name: str):
        @stream.consumer("g")
        async def handle(event: Event[int]) -> None:
            started[event.partition, event.position] += 1
            owners[event.partition] = name
            await asyncio.sleep(0.3)

        return handle

    for key in "abde":
        await stream.append_many(range(20), key=key)
    first = start("first")
    await asyncio.sleep(1)
    start("second")
    await asyncio.sleep(2)
    assert Counter(owners.values()) == {"first": 2, "second": 2}
    assert (await stream.counts("g")).handled >= len(started) - 4 * 4, "positions are saved every second"
    await first.stop()
    await asyncio.sleep(5)
    assert set(owners.values()) == {"second"}
    assert list(started.values()) == [1] * 80
    assert await stream.counts("g") == (80, 0, 0)


@simulated
async def test_a_failed_event_is_repeated_before_the_next_one_and_leaves_no_writes(db: Client) -> None:
    stream, seen = db.stream("s", partitions=1), []

    async def fail() -> None:
        raise ValueError("try again")

    @stream.consumer("g")
    async def handle(event: Event[str]) -> None:
        seen.append(f"{event.payload} {event.attempt}")
        event.tx.execute("APPEND", "effects", event.payload + " ")
        match seen[-1]:
            case "fail 1":
                async with asyncio.TaskGroup() as tasks:  # leaves its task marked as cancelled before Python 3.13
                    tasks.create_task(fail())
            case "fail 2":
                raise asyncio.CancelledError
            case "drop 1":
                raise Drop("useless")
            case "commit 1":
                await event.tx.commit()
            case "conflict 1" if await event.tx.get("other") is None:
                await db.put("other", 1)

    await stream.append_many(["fail", "commit", "conflict", "drop", {"not": "text"}, "blocked"])
    await asyncio.sleep(6)
    assert seen == ["fail 1", "fail 2", "fail 3", "commit 1", "conflict 1", "conflict 1", "drop 1"]
    assert await db.get("effects") == b"fail commit conflict "
    assert await stream.counts("g") == (4, 2, 0)


@simulated
async def test_events_are_kept_for_their_retention_and_a_group_learns_what_it_lost(db: Client) -> None:
    stream, seen = db.stream("s", keep=4, keep_ids=1, partitions=1), []

    async def handle(event: Event[int]) -> None:
        seen.append(event.payload)

    await stream.append(0, id="first")
    consumer = stream.consumer("old")(handle)
    await asyncio.sleep(1)
    await consumer.stop()
    for number in range(1, 7):
        await stream.append(number)
        await asyncio.sleep(0.95)
    assert await payloads(stream) == [3, 4, 5, 6]
    assert [await stream.counts(group) for group in ("old", "new")] == [(1, 4, 2), (0, 4, 0)]
    for group in ("old", "new"):
        stream.consumer(group)(handle)
    await asyncio.sleep(5)
    assert sorted(seen) == [0, 3, 3, 4, 4, 5, 5, 6, 6]
    assert [await stream.counts(group) for group in ("old", "new")] == [(5, 0, 2), (4, 0, 0)]
    assert await db.execute("KEYS", "*:log:*") == []
    assert await stream.append(7, id="first") == 8


@simulated
async def test_replay_crosses_segments_and_pages(db: Client) -> None:
    for keep in (None, "1h"):
        stream = db.stream(str(keep), keep=keep, partitions=1)
        for key in ("a", "a:", "a"):
            await stream.append_many(["x" * 900] * 300, key=key)
        assert len(await db.execute("KEYS", stream.prefix + "log:*")) == 3
        for after in (0, 299, 300, 600, 900):
            assert [event.position async for event in stream.read(after=after)] == list(range(after + 1, 901))
        assert [event.position async for event in stream.read(key="a", after=299)] == [300, *range(601, 901)]


@simulated
async def test_an_append_happens_once_and_only_if_its_conditions_hold(db: Client) -> None:
    stream = db.stream("s", keep=None, partitions=1)
    assert [await stream.append_many([1, 2], key="a", id="x", expected=0) for _ in range(2)] == [2, 2]
    assert await stream.append(3, key="b", expected=0) == 3
    for expected in (0, 1, 3):
        with pytest.raises(Conflict, match="at position 2"):
            await stream.append("refused", key="a", id="y", expected=expected)
    assert await stream.append(4, key="a", id="y", expected=2) == 4
    stream.append_in(db.transaction(), "never committed")
    async with db.transaction() as tx:
        db.stream("s", partitions=9).append_in(tx, 5, key="a")
    assert (await payloads(stream), await payloads(stream, key="a")) == ([1, 2, 3, 4, 5], [1, 2, 4, 5])


@simulated
async def test_invalid_input_is_explained(db: Client) -> None:
    stream = db.stream("s")
    await stream.declare()
    for call, text in [
        (lambda: db.stream("a}b"), "must not contain"),
        (lambda: db.stream("s", partitions=0), "from 1 to 256"),
        (lambda: db.stream("s", keep=0), "keep must be"),
        (lambda: db.stream("s", partitions=2).append(1), "has partitions=8"),
        (lambda: db.stream("s", keep=None).append(1), "a limited keep"),
        (lambda: stream.append(1, key="a", expected=0), "keep=None"),
        (lambda: stream.append(1, key=""), "key must be"),
        (lambda: stream.append_many([]), "number of payloads"),
        (lambda: stream.append_many(["x" * 600_000] * 2), "together"),
        (lambda: payloads(stream, after=1), "needs a key or a partition"),
        (lambda: stream.consumer("g", lease=0), "lease must be"),
        (lambda: stream.consumer("g")(print), "async def"),
    ]:
        with pytest.raises((UsageError, TooLarge), match=text):
            await call()
    assert await payloads(stream) == []
