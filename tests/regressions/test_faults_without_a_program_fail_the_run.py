"""Faults that reach no program prove nothing: the run fails and names the host, instead of passing."""

import asyncio

import pytest

from quorate.kernel.errors import UsageError
from quorate.sim import Mix, Recipe, Setup, World, run_trial

pytestmark = pytest.mark.usefixtures("patched_once")


async def program() -> None:
    await asyncio.sleep(20)


def test_a_misspelled_host_fails_the_run() -> None:
    async def test(world: World) -> None:
        world.host("shop").launch(program)
        await asyncio.sleep(12)

    error = run_trial(test, Setup(hosts=("shopp",), faults=Mix()), Recipe(seed=0)).error

    assert isinstance(error, UsageError)
    assert "no program ran on shopp" in str(error)
    assert "programs ran on: shop" in str(error)


def test_faults_that_find_no_host_fail_the_run() -> None:
    """Without `hosts`, faults are drawn for those that exist after the test's first turn."""

    async def test(world: World) -> None:
        await asyncio.sleep(1)
        world.host("shop").launch(program)
        await asyncio.sleep(12)

    error = run_trial(test, Setup(faults=Mix()), Recipe(seed=0)).error

    assert error is not None
    assert "faults need a host" in str(error)
