"""Metastable failure: a server that was slow for a few seconds stays overloaded by its clients' retries.

Source: Bronson and others, "Metastable Failures in Distributed Systems", 2021.
"""

import asyncio
import time

import pytest

from quorate.resilience import Budget, Policy
from quorate.sim import World, simulate

pytestmark = pytest.mark.usefixtures("patched_once")

CLIENT_COUNT = 10
CALL_INTERVAL_S = 0.4
# The server answers 100 requests per second. It receives 25 calls, each of up to 6 requests.
SERVICE_S, SLOW_SERVICE_S = 0.01, 0.2
SLOW_S = range(3, 9)
OBSERVED_S = range(22, 27)


async def serve() -> None:
    """Answer one request after the other, also those whose clients have left."""
    begun = time.monotonic()
    worker = asyncio.Lock()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        async with worker:
            await asyncio.sleep(SLOW_SERVICE_S if int(time.monotonic() - begun) in SLOW_S else SERVICE_S)
        writer.write(b"done\n")
        writer.close()

    async with await asyncio.start_server(answer, "0.0.0.0", 7):
        await asyncio.Event().wait()


async def ask() -> bytes:
    reader, writer = await asyncio.open_connection("server", 7)
    try:
        writer.write(b"work\n")
        return await reader.readline()
    finally:
        writer.close()


async def send(budget: Budget | None, outcomes: list[bool]) -> None:
    """Call at a fixed rate, whether or not earlier calls have ended, and record how the observed calls end."""
    policy = Policy(timeout=1, attempts=6, idempotent=True, budget=budget)
    begun = time.monotonic()

    async def call(second: int) -> None:
        try:
            is_answered = await policy.call(ask) == b"done\n"
        except OSError:
            is_answered = False
        if second in OBSERVED_S:
            outcomes.append(is_answered)

    async with asyncio.TaskGroup() as calls:
        while time.monotonic() - begun < OBSERVED_S.stop:
            calls.create_task(call(int(time.monotonic() - begun)))
            await asyncio.sleep(CALL_INTERVAL_S)


async def share_answered(world: World, budget: Budget | None) -> float:
    """Return the share of calls that are answered long after the server has become fast again."""
    outcomes: list[bool] = []
    world.host("server").launch(serve)
    await asyncio.sleep(0.1)
    clients = [world.host(f"client-{number}").launch(send, budget, outcomes) for number in range(CLIENT_COUNT)]
    for client in clients:
        await world.result(client)
    await asyncio.sleep(60)  # the server answers the rest, so that no connection stays open
    return outcomes.count(True) / len(outcomes)


@pytest.mark.slow
@simulate(seeds=1)
async def test_without_a_budget_retries_keep_the_server_overloaded(world: World) -> None:
    """The cause has been gone for 13 seconds, and the server could answer four times as many calls."""
    assert await share_answered(world, Budget(10)) < 0.1


@pytest.mark.slow
@simulate(seeds=1)
async def test_with_the_budget_of_every_policy_the_server_recovers(world: World) -> None:
    assert await share_answered(world, None) == 1
