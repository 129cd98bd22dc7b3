"""Seeds per second of processor time with the default schedules, and with `lag=0`: `python -m benchmarks.turns`."""

import asyncio
import contextlib
import sys
import time
from functools import partial
from typing import Any

from benchmarks.simulators import Spawn, counter, echo
from quorate.kernel import Duration
from quorate.sim import LAG, Setup, campaign, patched

ROUND_COUNT = 7


async def pool(_: Spawn) -> None:
    """Share two slots among 20 tasks with timeouts."""
    slots = asyncio.Semaphore(2)

    async def use() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.1), slots:
                await asyncio.sleep(0.015)

    await asyncio.gather(*(use() for _ in range(20)))


def _rate(program: Any, seed_count: int, lag: Duration) -> float:
    began = time.process_time()
    setup = Setup(lag=lag)
    campaign(lambda world: program(lambda name, main: world.host(name).launch(main)), setup, range(seed_count))
    return seed_count / (time.process_time() - began)


def main() -> None:
    """Print the best of alternating rounds."""
    cases = (
        ("counter", counter, 300),
        ("pool with timeouts", pool, 150),
        ("10 requests", partial(echo, 5), 150),
        ("1,000 requests", partial(echo, 500), 10),
    )
    sys.stdout.write(f"{'seeds/s':20}{'lag=0':>8}{'default':>8}{'ratio':>6}\n")
    with patched():
        for name, program, count in cases:
            rounds = [[_rate(program, count, lag) for lag in (Duration(0), LAG)] for _ in range(ROUND_COUNT)]
            exact, default = map(max, zip(*rounds, strict=True))
            sys.stdout.write(f"{name:20}{exact:8.0f}{default:8.0f}{default / exact:6.2f}\n")


if __name__ == "__main__":
    main()
