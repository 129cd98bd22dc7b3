"""Actors on simulated hosts: one history for each actor, whatever happens to hosts and messages."""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

import msgspec
import pytest

import quorate.sync
from quorate.base.env import Address
from quorate.check import History, check
from quorate.kernel import seconds
from quorate.kernel.errors import (
    BadPayload,
    DefiniteError,
    IndefiniteError,
    Overloaded,
    TimedOut,
    Unreachable,
    UsageError,
)
from quorate.races.cluster import Fleet
from quorate.services import Actor, Client, RemoteError
from quorate.services.actors import host as hosting
from quorate.services.actors.caller import caller_of
from quorate.services.actors.records import Request
from quorate.sim import Host, World

pytestmark = pytest.mark.slow
KEY = "quorate:actor:{actor-tally}:state:"


def here() -> Host:
    return asyncio.get_running_loop().incarnation.host


class Tally(Actor):
    total: int = 0
    reminded: list[str] = []  # noqa: RUF012
    # Runs once, at the end of the next call.
    hooks: ClassVar[list[Callable[["Tally"], object]]] = []
    _call_count = 0

    async def add(self, amount: int, wait: float = 0) -> int:
        total = self.total + amount
        await asyncio.sleep(wait)
        self.total = total
        if self.hooks:
            self.hooks.pop()(self)
        return total

    def activation(self) -> tuple[str, int]:
        self._call_count += 1
        return str(self.db.executor.env.node), self._call_count

    async def forward(self, path: list[str]) -> int:
        return await self.db.actor(Tally, path[0]).forward(path[1:]) + 1 if path else 0

    async def plan(self, reminders: dict[str, float | None]) -> list[str]:
        for name, after in reminders.items():
            self.remind(name, after)
        return self.reminded

    async def on_reminder(self, name: str) -> None:
        self.reminded.append(name)
        await self.add(0)


async def serve(db: Client) -> None:
    async with db.host_actors(Tally, host=here().ip, lease=2, idle=5, sigterm=False):
        await asyncio.Event().wait()


def run(main: Callable[[Client, Fleet], Awaitable[None]], *, seed: int = 1, host_count: int = 2) -> None:
    async def started(db: Client) -> None:
        await asyncio.sleep(2)
        await main(db, fleet)

    Tally.hooks.clear()
    with World(seed) as world:
        fleet = Fleet(world, group_count=1 if seed % 2 else 2)
        fleet.start(serve, host_count)
        fleet.run(started, timeout_s=600)


@pytest.mark.parametrize("seed", [2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 40))])
def test_each_actor_is_linearizable_under_faults(seed: int) -> None:
    events: list[dict[str, Any]] = []
    rng = random.Random(seed)

    async def call(db: Client, faults: asyncio.Task[None]) -> None:
        while not faults.done():
            key, amount = rng.choice("abc"), rng.randrange(2)
            event = {"process": len(events), "type": "invoke", "f": "increment", "key": key, "value": amount}
            events.append(event)
            try:
                total = await db.actor(Tally, key, timeout=rng.choice([1, 30])).add(amount, rng.random() / 2)
                events.append(event | {"type": "ok", "value": total})
            except (DefiniteError, IndefiniteError) as error:
                events.append(event | {"type": "fail" if isinstance(error, DefiniteError) else "info"})

    async def main(db: Client, fleet: Fleet) -> None:
        began = asyncio.get_running_loop().time()
        while asyncio.get_running_loop().time() < began + 25:  # crashes take a third of the time of other faults
            faults = asyncio.create_task(fleet.disturb(rng, 8))
            await asyncio.gather(*(call(db, faults) for _ in range(4)))

    run(main, seed=seed, host_count=3)
    assert sum(event["type"] == "ok" for event in events) > 100
    finding = check(History.from_lines(msgspec.json.encode(event).decode() for event in events), "counter")
    assert finding.verdict == "valid", finding


def fail_commit(actor: Tally, *, delay_s: float) -> None:
    """Report a time-out for the next transaction, which is applied all the same."""
    executor, write = actor.db.executor, actor.db.executor.write

    async def later(args: list[bytes]) -> None:
        await asyncio.sleep(delay_s)
        with contextlib.suppress(DefiniteError):
            await write(args)

    async def failing(args: list[bytes]) -> Any:
        executor.write = write
        actor.db.spawn(later(args), "late write")
        raise TimedOut("no reply")

    executor.write = failing


FAULTS: dict[str, Callable[[Tally], object]] = {
    "crash before the commit": lambda _: here().crash(),
    "crash before the reply": lambda _: here().world.at(here().world.now + 1_000, here().crash),
    "pause": lambda _: here().incarnation.stall(seconds(6)),
    "lost reply of the cluster": lambda actor: fail_commit(actor, delay_s=0),
    "late commit": lambda actor: fail_commit(actor, delay_s=2),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_an_interrupted_call_or_reminder_is_applied_once(fault: str) -> None:
    async def main(db: Client, _: Fleet) -> None:
        tally = db.actor(Tally, "a")
        Tally.hooks.append(FAULTS[fault])
        assert [await tally.add(1), await tally.add(1)] == [1, 2]
        await asyncio.sleep(6)  # longer than `idle`, so the next call reads the store
        await tally.plan({"x": 1})
        Tally.hooks.append(FAULTS[fault])
        await asyncio.sleep(9)
        assert [await tally.add(0), await tally.plan({})] == [2, ["x"]]

    run(main, host_count=3)


def test_a_host_that_has_lost_its_shard_without_noticing_answers_no_read() -> None:
    async def main(db: Client, _: Fleet) -> None:
        await db.actor(Tally, "a").add(1)
        shard = f"quorate:actor:{{actor-tally}}:shard:{hosting.shard_of('a')}"
        [[holder, *_]] = await db.execute("QUORATE.HOLDERS", shard)
        await db.execute("QUORATE.RELEASE", shard, holder)
        await db.put(KEY + "a", '{"state": {"total": 7}}')
        assert await db.actor(Tally, "a").add(0) == 7

    run(main)


def test_a_repeated_request_gets_its_first_result_or_an_indefinite_error() -> None:
    async def main(db: Client, _: Fleet) -> None:
        async def repeat(amount: int) -> str:
            arguments = msgspec.Raw(b'{"amount": %d, "wait": 1}' % amount)
            request = Request("a", str(amount), "add", arguments, ["a"], since=0, is_in_doubt=True)
            return (await caller_of(db, Tally, None).call(request, 10)).body

        assert [await repeat(0), *await asyncio.gather(repeat(1), repeat(1)), await repeat(0)] == ["0", "1", "1", "0"]
        for _ in range(hosting.RECEIPT_COUNT - 1):
            await db.actor(Tally, "a").add(1)
        assert await repeat(1) == "1"
        with pytest.raises(IndefiniteError, match="remembers only"):
            await repeat(0)

    run(main)


def test_actors_spread_over_the_hosts_follow_them_and_leave_when_idle() -> None:
    async def main(db: Client, fleet: Fleet) -> None:
        async def where() -> list[tuple[str, int]]:
            return await asyncio.gather(*(db.actor(Tally, str(n), timeout=1).activation() for n in range(30)))

        before = await where()
        [new] = fleet.start(serve)
        await asyncio.sleep(0.1)
        after = await where()
        assert len({host for host, _ in after}) == 3
        assert all(now in [(old, 2), (str(new.node), 1)] for (old, _), now in zip(before, after, strict=True))
        new.stop()
        await asyncio.sleep(0.1)
        assert [host for host, _ in await where()] == [host for host, _ in before]
        await asyncio.sleep(6)
        assert await where() == before
        assert [item async for item in db.scan(KEY)] == []

    run(main)


def test_a_call_that_fails_leaves_no_trace() -> None:
    mistakes: dict[str, Callable[[Tally], object]] = {
        "ZeroDivisionError": lambda actor: actor.remind("x", 0) or 1 / 0,
        "totl would not be stored": lambda actor: setattr(actor, "totl", 1),
        "total cannot be read": lambda actor: setattr(actor, "total", "many"),
        "TooLarge": lambda actor: actor.reminded.append("x" * (1 << 20)),
    }

    async def main(db: Client, _: Fleet) -> None:
        tally = db.actor(Tally, "a", timeout=1)
        for message, mistake in mistakes.items():
            Tally.hooks.append(mistake)
            with pytest.raises(RemoteError, match=message):
                await tally.add(1)
        with pytest.raises(TimedOut):
            await tally.add(1, wait=100)
        assert [await tally.add(0), await tally.plan({})] == [0, []]
        assert await tally.forward(["b", "c"]) == 2
        with pytest.raises(RemoteError, match=r"CallCycle: Tally\('a'\) → Tally\('b'\) → Tally\('a'\)"):
            await tally.forward(["b", "a"])

    run(main)


def test_reminders_wake_idle_actors_and_can_be_replaced() -> None:
    async def main(db: Client, _: Fleet) -> None:
        tally = db.actor(Tally, "a")
        await tally.plan({"kept": 10, "moved": 1, "cancelled": 1, "far": 1_000})
        # Two of the jobs are already being delivered when they are replaced.
        await asyncio.gather(tally.add(1, wait=2), tally.plan({"moved": 12, "cancelled": None, "far": None}))
        await asyncio.sleep(15)
        assert await tally.plan({}) == ["kept", "moved"]
        assert (await db.queue("actor-tally").counts()).delayed == 0

    run(main)


def test_limits_and_other_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosting, "SHARD_ACTOR_COUNT_MAX", 2)

    async def main(db: Client, _: Fleet) -> None:
        tally = db.actor(Tally, "a")
        results = await asyncio.gather(*(tally.add(1, 0.01) for _ in range(101)), return_exceptions=True)
        assert sorted(one for one in results if not isinstance(one, Overloaded)) == list(range(1, 101))
        neighbours = [str(n) for n in range(1_000) if hosting.shard_of(str(n)) == 0][:3]
        assert [(await db.actor(Tally, name).activation())[1] for name in neighbours * 2] == [1] * 6
        await db.put(KEY + "new", '{"state": {"colour": "red"}}')
        await db.actor(Tally, "new").add(1)
        assert b'"red"' in await db.get(KEY + "new")
        await db.put(KEY + "odd", '{"state": {"total": "red"}}')
        with pytest.raises(BadPayload):
            await db.actor(Tally, "odd").add(1)
        with pytest.raises(Unreachable, match="host_actors"):
            await db.actor(type("Unhosted", (Tally,), {}), "a", timeout=1).add(1)
        for kind, name in [(Tally, ""), (dict, "a"), (type("Odd", (Tally,), {"__annotations__": {"x": int}}), "a")]:
            with pytest.raises(UsageError):
                db.actor(kind, name)

    run(main)


class Plain(Actor):
    total: int = 0

    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


@pytest.mark.real
def test_synchronous_actors_keep_their_state_from_host_to_host() -> None:
    with quorate.sync.open(":memory:") as db:
        for expected in (2, 4):
            with db.host_actors(Plain, drain=0):
                assert db.actor(Plain, "a").add(2) == expected


class Size(msgspec.Struct):
    count: int


class Careless(Actor):
    counts: dict = {}  # noqa: RUF012

    async def count(self, key: int | str, result: Any = 0) -> int:
        self.counts[key] = Address("host", 1) if key == 1 else 1  # without an annotation, it would come back as a list
        if result == "cancel":
            raise asyncio.CancelledError
        return result

    async def size(self) -> int:
        return len(self.counts)


def test_a_call_fails_if_its_state_or_result_would_not_arrive() -> None:
    async def main(db: Client, _fleet: Fleet) -> None:
        async with db.host_actors(Careless, host=here().ip, sigterm=False):
            for args, reason in [((1,), "other types"), (("a", None), "BadPayload"), (("a", "cancel"), "Cancelled")]:
                with pytest.raises(RemoteError, match=reason):
                    await db.actor(Careless, "a").count(*args)
            assert await db.actor(Careless, "a").size() == 0

    run(main, host_count=0)
