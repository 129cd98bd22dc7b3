"""Registrations, and calls through the registry, while instances and nodes fail."""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import Any

import pytest

from quorate.client import LocalExecutor
from quorate.kernel.errors import DefiniteError, IndefiniteError, Unreachable, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Catalog, Client
from quorate.services.registry import catalog
from quorate.sim import World
from tests.sim.services.erasing import erase_services

pytestmark = pytest.mark.slow
OPTIONS: dict[str, Any] = {"check": None, "lease": 3, "drain": 1, "interval": 1, "sigterm": False}


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    with World(1) as world:
        yield Fleet(world, group_count=2)


async def serve(db: Client) -> None:
    async with db.serve("orders", port=db.executor.env.node, id="only", **OPTIONS):
        await asyncio.Event().wait()


def ports(db: Client) -> list[int]:
    return [one.port for one in db.service("orders").instances]


def test_an_outage_longer_than_the_lease_never_removes_an_instance(fleet: Fleet) -> None:
    (host,) = fleet.start(serve)

    @fleet.run
    async def _(db: Client) -> None:
        ports(db)
        await asyncio.sleep(5)
        before = await db.get_versioned("quorate:service:{orders}:only")
        for node in fleet.cluster.hosts:
            node.crash()
        with pytest.raises(Unreachable):
            await db.service("other").load()
        await asyncio.sleep(30)
        assert ports(db) == [host.node]
        async with db.serve("orders", port=99, **OPTIONS) as late:
            assert not late.is_registered
            fleet.cluster.hosts[0].restart()
            await asyncio.sleep(1)
            node = fleet.cluster.servers[1].node
            alone = Catalog(LocalExecutor(node, node.env))
            fleet.cluster.hosts[0].incarnation.enter(asyncio.create_task, alone.run_on_node())
            await asyncio.sleep(3)
            assert not alone.loaded.is_set(), "its own state may be old"
            fleet.cluster.hosts[1].restart()
            await asyncio.sleep(10)
            assert ports(db) == [one.port for one in alone.usable("orders")] == [99, host.node]
        assert await db.get_versioned("quorate:service:{orders}:only") == before


@pytest.mark.parametrize("fault", ["pause", "partition"])
def test_a_second_process_with_the_same_id_waits_and_then_takes_over(fleet: Fleet, fault: str) -> None:
    (first,) = fleet.start(serve)

    @fleet.run
    async def _(db: Client) -> None:
        ports(db)
        await asyncio.sleep(4)
        (second,) = fleet.start(serve)
        async with db.serve("orders", port=99, id="only", **OPTIONS) as third:
            assert not third.is_registered
        assert ports(db) == [first.node]
        await fleet.strike(fault, first)
        await asyncio.sleep(2)
        assert ports(db) == [second.node]
        second.crash()
        await asyncio.sleep(6)
        await erase_services(db, fleet.cluster.address_of(1))
        await asyncio.sleep(1.5)
        assert ports(db) == [first.node]
        first.crash()
        await asyncio.sleep(4)
        assert ports(db) == []


def test_health_follows_the_checks(fleet: Fleet) -> None:
    state = {"shallow": False, "deep": True}

    async def shallow() -> bool:
        return state["shallow"]

    async def deep() -> None:
        await asyncio.sleep(0 if state["deep"] else 99)

    @fleet.run
    async def _(db: Client) -> None:
        await db.put("quorate:service:{orders}:z", '{"host": "::1", "port": 2}')
        ports(db)
        async with db.serve("orders", port=1, **OPTIONS | {"check": shallow, "deep_check": deep, "lease": 600}):
            for change, seconds, expected in [
                ({}, 0.2, [2]),
                ({"shallow": True}, 1, [1, 2]),
                ({"shallow": False}, 1.9, [1, 2]),
                ({}, 1.3, [2]),
                ({"shallow": True}, 1.2, [1, 2]),
                ({"deep": False}, 10, [2]),
            ]:
                state.update(change)
                await asyncio.sleep(seconds)
                assert ports(db) == expected, change
            await db.execute("SET", "quorate:service:{orders}:z", "garbage")
            await asyncio.sleep(0.2)
            assert ports(db) == [1], "a degraded instance is better than no instance"
        assert ports(db) == []


def test_invalid_options_are_refused(fleet: Fleet) -> None:
    cases = {
        "name": ["", "Orders", "a.b", "-a", "a" * 64, "a\n"],
        "host": ["localhost", "0.0.0.0", "fe80::1%eth0"],
        "port": [0, 65_536, "80"],
        "lease": [0, -1, "2d"],
        "meta": [{"a": 1}, {"a-b": ""}, {"a": "x" * 950}],
        "check": ["health", "/a b", True],
        "weight": [0],
        "wieght": [1],
    }

    @fleet.run
    async def _(db: Client) -> None:
        for option, values in cases.items():
            for value in values:
                with pytest.raises(UsageError, match=option):
                    db.serve(**{"name": "orders", "port": 80, option: value})


def test_instances_above_the_limit_appear_when_there_is_room(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog, "INSTANCE_COUNT_MAX", 20)
    monkeypatch.setattr(catalog, "_RELOAD_S", 1)

    @fleet.run
    async def _(db: Client) -> None:
        for port in range(10, 31):
            await db.put(f"quorate:service:{{orders}}:{port}", f'{{"host": "::1", "port": {port}}}')
        assert len(await db.service("orders").load()) == 20
        await db.delete("quorate:service:{orders}:10")
        await asyncio.sleep(2)
        assert ports(db) == list(range(11, 31))


class Ledger:
    def __init__(self) -> None:
        self.entries: list[int] = []

    async def add(self, entry: int, seconds: float = 0.2) -> int:
        self.entries.append(entry)
        await asyncio.sleep(seconds)
        return entry


@pytest.mark.parametrize("is_idempotent", [False, True])
def test_a_call_runs_twice_only_if_it_is_idempotent(fleet: Fleet, is_idempotent: bool) -> None:
    ledger, doubtful = Ledger(), []

    async def expose(db: Client) -> None:
        ip = next(host.ip for host in fleet.hosts if host.node == db.executor.env.node)
        async with db.expose("ledger", ledger, host=ip, port=80, **OPTIONS):
            await asyncio.Event().wait()

    async def add(client: Ledger, entry: int) -> None:
        await asyncio.sleep(entry / 10)
        try:
            assert await client.add(entry) == entry
        except IndefiniteError:
            doubtful.append(entry)

    @fleet.run
    async def _(db: Client) -> None:
        fleet.start(expose, 3)
        await asyncio.sleep(5)
        client = db.service("ledger").client(Ledger, timeout=1, idempotent=["add"] * is_idempotent)
        await asyncio.gather(fleet.disturb(random.Random(1), 8), *(add(client, entry) for entry in range(350)))
        assert (len(ledger.entries) > len(set(ledger.entries))) == is_idempotent
        assert bool(doubtful) != is_idempotent


def test_draining_completes_calls_and_an_address_serves_only_its_own_service(fleet: Fleet) -> None:
    @fleet.run
    async def _(db: Client) -> None:
        ledger, ip = Ledger(), fleet.world.lab.host.ip
        await db.put("quorate:service:{old}:a", f'{{"host": "{ip}", "port": 80}}')
        async with db.expose("ledger", ledger, host=ip, port=80, **OPTIONS):
            with contextlib.suppress(DefiniteError):
                await db.service("old").client(Ledger).add(1)
            call = asyncio.create_task(db.service("ledger").client(Ledger).add(2, seconds=4))
            await asyncio.sleep(0.5)
        assert [await call] == ledger.entries


def test_a_restored_key_ends_with_its_instance_and_a_second_load_notices_that(fleet: Fleet) -> None:
    @fleet.run
    async def _(db: Client) -> None:
        key, copy = "quorate:service:{orders}:a", Catalog(db.executor)
        await copy.load()
        async with db.serve("orders", port=1, id="a", **OPTIONS):
            record = await db.get(key)
        await db.put(key, record)
        async with db.serve("orders", port=1, id="a", **OPTIONS):
            await copy.load()
        await copy.load()
        assert copy.services == {}


@pytest.mark.parametrize("second_port", [80, 81])
def test_a_restarted_instance_replaces_its_record_but_not_that_of_a_live_one(fleet: Fleet, second_port: int) -> None:
    class Idle:
        async def ping(self) -> None: ...

    next_ports, registered = [80, second_port, 82], []

    async def program(db: Client) -> None:
        options = OPTIONS | {"lease": 600, "host": host.ip if len(next_ports) > 1 else fleet.hosts[1].ip, "id": "only"}
        async with db.expose("orders", Idle(), port=next_ports.pop(0), **options) as registration:
            registered.append(registration.is_registered)
            await asyncio.Event().wait()

    (host,) = fleet.start(program)

    @fleet.run
    async def _(db: Client) -> None:
        ports(db)
        await asyncio.sleep(4)
        await fleet.strike("crash", host, length_s=1)
        await asyncio.sleep(1)
        fleet.start(program)
        await asyncio.sleep(2)
        assert (registered, ports(db)) == ([True, True, False], [second_port])
