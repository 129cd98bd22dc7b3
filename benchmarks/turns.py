"""Seeds per second of processor time with the default schedules, and with `lag=0`: `python -m benchmarks.turns`."""

import asyncio
import contextlib
import sys
import time
from functools import partial
from typing import Any

from benchmarks.simulators import Spawn, counter, echo
from quorate.kernel import Duration
from quorate.sim import LAG, Recipe, Setup, World, burying, patched, run_trial


async def pool(_: Spawn) -> None:
    """Share two slots among 20 tasks with timeouts."""
    slots = asyncio.Semaphore(2)

    async def use() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.1), slots:
                await asyncio.sleep(0.015)

    await asyncio.gather(*(use() for _ in range(20)))


def _rates(program: Any, seed_count: int) -> list[float]:
    """Return the rates without and with turns. They alternate with every seed, so that other load affects both."""
    spent = {Duration(0): 0.0, LAG: 0.0}

    def test(world: World) -> Any:
        return program(lambda name, main: world.host(name).launch(main))

    for seed in range(seed_count):
        for lag in sorted(spent, reverse=seed % 2 == 1):
            began = time.process_time()
            assert run_trial(test, Setup(lag=lag), Recipe(seed=seed)).error is None
            spent[lag] += time.process_time() - began
    return [seed_count / total for total in spent.values()]


def main() -> None:
    """Print a row for each program."""
    cases = (
        ("counter", counter, 1_000),
        ("pool with timeouts", pool, 400),
        ("10 requests", partial(echo, 5), 400),
        ("1,000 requests", partial(echo, 500), 30),
    )
    sys.stdout.write(f"{'seeds/s':20}{'lag=0':>8}{'default':>8}{'ratio':>6}\n")
    with patched(), burying():
        for name, program, count in cases:
            exact, default = _rates(program, count)
            sys.stdout.write(f"{name:20}{exact:8.1f}{default:8.1f}{default / exact:6.2f}\n")


if __name__ == "__main__":
    main()
