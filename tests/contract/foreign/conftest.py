"""Runs programs that do not use Quorate on hosts of a patched world."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.sim import World, patched


class Stage:
    """Return a world with hosts, after giving its servers a moment to start."""

    def __init__(self, seed: int = 1, **options: Any) -> None:
        self.world = World(seed, patch=True, **options)
        # The patches are expensive to install, so they stay from the first run to the end of the test.
        self._patches = contextlib.ExitStack()

    def close(self) -> None:
        with self._patches:
            self.world.close()

    def serve(self, name: str, program: Callable[..., Any], *args: Any) -> None:
        self._patches.enter_context(patched())
        self.world.host(name).launch(program, *args)
        self.world.run_for(milliseconds(100))

    def call(self, name: str, program: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        self._patches.enter_context(patched())
        host = self.world.host(name)
        task = host.launch(program, *args)

        async def lab() -> Any:
            return await self.world.result(task)

        try:
            return self.world.run(lab(), timeout=seconds(600))
        finally:
            if host.is_running:
                host.crash()


@pytest.fixture
def stage() -> Iterator[Stage]:
    made = Stage()
    yield made
    made.close()


@pytest.fixture
def new_stage() -> Iterator[Callable[..., Stage]]:
    made: list[Stage] = []

    def make(seed: int = 1, **options: Any) -> Stage:
        made.append(Stage(seed, **options))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def forever() -> Callable[[], Awaitable[None]]:
    async def wait() -> None:
        await asyncio.get_running_loop().create_future()

    return wait
