"""Seeds per second of processor time, compared with simloop and simloom on the same programs, each with its defaults.

In an environment with all three: `python -m benchmarks.simulators`.

Both also collect the whole heap after each seed, so their speed depends on what the process has imported. The rows
"frozen" exclude that cost with `gc.freeze`, as Quorate does by itself.
"""

import asyncio
import gc
import importlib
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.sim import Setup, campaign, patched

ROUND_COUNT = 3

# Starts a coroutine function on the host with a name.
Spawn = Callable[[str, Any], object]


async def counter(_: Spawn) -> None:
    """Increment a counter under a lock, three times in each of three tasks."""
    lock, total = asyncio.Lock(), 0

    async def add() -> None:
        nonlocal total
        for _ in range(3):
            async with lock:
                seen = total
                await asyncio.sleep(0)
                total = seen + 1

    await asyncio.gather(add(), add(), add())
    assert total == 9


async def echo(request_count: int, spawn: Spawn) -> None:
    """Send requests over TCP to another host, on each of two connections."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for line in reader:
            writer.write(line)
        writer.close()

    async def ask() -> None:
        reader, writer = await asyncio.open_connection("server", 80)
        for _ in range(request_count):
            writer.write(b"hello\n")
            assert await reader.readline() == b"hello\n"
        writer.close()

    spawn("server", lambda: asyncio.start_server(answer, "server", 80))
    await asyncio.sleep(1)
    await asyncio.gather(ask(), ask())
    await asyncio.sleep(1)


def _quorate(program: Any, seed_count: int) -> None:
    campaign(lambda world: program(lambda name, main: world.host(name).launch(main)), Setup(), range(seed_count))


def _simloop(program: Any, seed_count: int) -> None:
    async def test() -> None:
        loop: Any = asyncio.get_running_loop()
        await program(lambda name, main: loop.net.host(name).create_task(main()))

    assert sys.modules["simloop"].explore(test, range(seed_count)) is None


def _simloom(program: Any, seed_count: int) -> None:
    async def test(world: Any) -> None:
        await program(lambda name, main: world.host(name).spawn(main))

    assert not sys.modules["simloom"].explore(test, runs=seed_count).failed


def _rate(run: Callable[[Any, int], None], program: Any, seed_count: int, *, is_frozen: bool = False) -> float:
    if is_frozen:
        gc.freeze()
    began = time.process_time()
    run(program, seed_count)
    gc.unfreeze()
    return seed_count / (time.process_time() - began)


def main() -> None:
    """Print the medians of alternating rounds. Quorate's time includes installing its patches."""
    for module in ("pytest", "simloop", "simloom"):
        importlib.import_module(module)
    with patched():
        sys.stdout.write(f"{'seeds/s':26}{'quorate':>8}{'simloop':>8}{'ratio':>6}{'simloom':>8}{'ratio':>6}\n")
    cases = (
        ("counter", counter, 1_000),
        ("10 requests", partial(echo, 5), 500),
        ("1,000 requests", partial(echo, 500), 20),
    )
    for name, program, count in cases:
        rivals = [
            partial(_rate, run, is_frozen=is_frozen) for is_frozen in (False, True) for run in (_simloop, _simloom)
        ]
        # The others have no cost per campaign, so fewer seeds give the same rate.
        rounds = [
            [_rate(_quorate, program, count), *(rate(program, 2 + count // 50) for rate in rivals)]
            for _ in range(ROUND_COUNT)
        ]
        ours, *theirs = map(statistics.median, zip(*rounds, strict=True))
        for label, rates in ((name, theirs[:2]), (f"{name}, frozen", theirs[2:])):
            sys.stdout.write(f"{label:26}{ours:8.0f}{''.join(f'{rate:8.0f}{ours / rate:6.1f}' for rate in rates)}\n")


if __name__ == "__main__":
    main()
