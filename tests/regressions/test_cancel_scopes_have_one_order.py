"""anyio keeps child scopes in a set of plain objects and cancels them in its order."""

import anyio
import pytest

from quorate.sim import World

pytestmark = pytest.mark.usefixtures("patched_once")


def cancelled(seed: int) -> tuple[list[int], int]:
    """Return in which order eight tasks end, and the hash of the run."""
    order: list[int] = []

    async def child(number: int) -> None:
        with anyio.CancelScope():
            try:
                await anyio.sleep(10)
            finally:
                order.append(number)

    async def program() -> None:
        with anyio.move_on_after(1):
            async with anyio.create_task_group() as group:
                for number in range(8):
                    group.start_soon(child, number)

    with World(seed, patch=True) as world:

        async def lab() -> None:
            await world.result(world.host("a").launch(program))

        world.run(lab())
        return order, world.trace_hash


def test_one_seed_cancels_in_one_order() -> None:
    """By address the order, and with it the trace, would change from run to run."""
    kept = [cancelled(0) for _ in range(4)]
    assert sorted(kept[0][0]) == list(range(8))
    assert kept == [kept[0]] * 4
