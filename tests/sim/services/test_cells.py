"""Cells: moves that are interrupted at every write, and the blast radius of a lost cell."""

import asyncio
import contextlib
import itertools
from typing import Any

import pytest

from quorate.check import Operation, check
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict
from quorate.races.cluster import SimCluster
from quorate.services import Cells, Client, CustomerTransaction
from quorate.sim import Host, World, make_env

pytestmark = pytest.mark.slow
WRITES_PER_MOVE = 9


class Site:
    """A directory and cells, each a cluster of one node."""

    def __init__(self, world: World, cells: str) -> None:
        self.clusters = {name: SimCluster(world, node_count=1, name=name) for name in ("directory", *cells)}
        for cluster in self.clusters.values():
            cluster.start()

    def router(self, host: Host) -> tuple[Cells, dict[str, Client]]:
        """Return a router for a host, and its clients."""
        env = make_env(host)
        clients = {name: cluster.connect(env) for name, cluster in self.clusters.items()}
        return clients["directory"].cells(dict(list(clients.items())[1:])), clients


async def add(tx: CustomerTransaction) -> int:
    count = int(await tx.get("count") or 0) + 1
    tx.put("count", count)
    return count


def stall(clients: dict[str, Client], step: int, gate: asyncio.Event) -> None:
    """Delay one write until the gate opens, and all later ones. They arrive even if they are cancelled."""
    steps, is_stalled = itertools.count(), False
    for db in clients.values():

        async def write(args: list[bytes], original: Any = db.executor.write) -> Any:
            nonlocal is_stalled
            is_stalled = is_stalled or next(steps) == step
            while is_stalled and not gate.is_set():
                with contextlib.suppress(asyncio.CancelledError):
                    await gate.wait()
            return await original(args)

        db.executor.write = write


@pytest.mark.parametrize("step", range(1, WRITES_PER_MOVE))
def test_a_customer_stays_linearizable_when_a_mover_stops_and_returns_later(step: int) -> None:
    """Another router finishes the move and moves the customer on. Then the first mover continues."""
    history, places = [], itertools.count()

    async def use(cells: Cells, process: int) -> None:
        async def swap(tx: CustomerTransaction) -> tuple[int, int]:
            await asyncio.sleep(0.3 * process)
            assert await tx.get("name") == b"Ann"
            count = await add(tx)
            return count - 1, count

        for _ in range(3):
            call = next(places)
            value = await cells.run("ann", swap)
            history.append(Operation(process=process, f="cas", value=value, call=call, done=next(places)))

    async def create(tx: CustomerTransaction) -> None:
        tx.put("name", "Ann")

    async def main() -> None:
        (cells, clients), (mover, stalled), gate = site.router(world.lab), site.router(world.lab), asyncio.Event()
        await cells.run("ann", create)
        history.append(Operation(process=0, f="write", value=0, call=next(places), done=next(places)))
        home = await cells.locate("ann")
        away, third = sorted({"a", "b", "c"} - {home})
        stall(stalled, step, gate)
        late = asyncio.gather(mover.move("ann", to=away), return_exceptions=True)
        await asyncio.gather(use(cells, 0), use(cells, 1))
        if await cells.locate("ann") == home:
            with pytest.raises(Conflict):
                await cells.move("ann", to=third)
        await asyncio.sleep(7)
        assert await cells.locate("ann") == away
        await asyncio.gather(cells.move("ann", to=home), use(cells, 0), use(cells, 1))
        gate.set()
        await late
        await asyncio.gather(use(mover, 0), use(cells, 1))
        assert [item.key async for item in clients[away].scan("quorate:cells:")] == [b"quorate:cells:{ann}"]
        assert await mover.locate("ann") == await site.router(world.lab)[0].locate("ann") == home

    with World(step) as world:
        site = Site(world, "abc")
        world.run(main(), timeout=seconds(60))
    assert check(sorted(history, key=lambda operation: operation.call), "cas-register").verdict == "valid"


def test_the_loss_of_a_cell_and_the_directory_affects_only_the_customers_of_that_cell() -> None:
    async def main() -> None:
        (first, _), (cells, _) = site.router(world.lab), site.router(world.lab)
        homes = {customer: await first.locate(customer) for customer in map(str, range(100))}
        await asyncio.sleep(1)
        for name in ("a", "directory"):
            site.clusters[name].hosts[0].crash()
        calls = [asyncio.wait_for(cells.run(customer, add), 1) for customer in homes]
        served = [result == 1 for result in await asyncio.gather(*calls, return_exceptions=True)]
        assert served == [home != "a" for home in homes.values()]
        assert served.count(False) == 24

    with World(1) as world:
        site = Site(world, "abcd")
        world.run(main(), timeout=seconds(60))
