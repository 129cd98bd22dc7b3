"""On a simulated host a Quorate node cannot be opened, which says what to do instead; that alternative works."""

import pytest

import quorate
from quorate.kernel import seconds
from quorate.sim import ProgramFailed, World


async def open_a_node() -> None:
    async with quorate.open("/disk/data"):
        pass


async def use_a_cluster(url: str) -> int:
    async with quorate.connect(url) as db:
        return await db.increment("orders")


def test_opening_a_node_on_a_host_is_refused() -> None:
    async def lab(world: World) -> None:
        await world.result(world.host("shop").launch(open_a_node))

    with World(1, patch=True) as world, pytest.raises(ProgramFailed, match=r"quorate\.open.*world\.quorate"):
        world.run(lab(world))


def test_a_service_reaches_a_simulated_cluster() -> None:
    async def lab(world: World) -> int:
        world.host("quorate-3")  # as `hosts=[…]` does
        cluster = await world.quorate(nodes=3).ready()
        cluster.hosts[0].crash()
        return await world.result(world.host("shop").launch(use_a_cluster, cluster.url))

    with World(1, patch=True) as world:
        assert world.run(lab(world), timeout=seconds(60)) == 1
