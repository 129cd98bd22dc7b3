"""With one host named, partitions and slow links fall between it and its clients: there is no other host to cut off."""

import asyncio

import pytest

from quorate.sim import Mix, Recipe, Setup, World, run_trial

pytestmark = pytest.mark.usefixtures("patched_once")

NOTHING = {"crash": 0, "tear": 0, "pause": 0, "partition": 0, "clog": 0, "skew": 0, "stall": 0}


async def serve() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            writer.write(line)

    async with await asyncio.start_server(echo, "0.0.0.0", 80) as server:
        await server.serve_forever()


async def slowest_answer() -> float:
    """Return the longest time that an answer took within eight seconds."""
    loop = asyncio.get_running_loop()
    reader, writer = await asyncio.open_connection("shop", 80)
    slowest = 0.0
    for _ in range(80):
        begun = loop.time()
        writer.write(b"x\n")
        await reader.readline()
        slowest = max(slowest, loop.time() - begun)
        await asyncio.sleep(0.1)
    writer.close()
    return slowest


@pytest.mark.parametrize("kind", ["partition", "clog"])
@pytest.mark.parametrize("client", ["ann", "lab"])
def test_links_to_clients_fail(kind: str, client: str) -> None:
    """Whether the client has a host of its own or is the test itself."""
    answers: list[float] = []

    async def test(world: World) -> None:
        world.host("shop").launch(serve)
        await asyncio.sleep(0.1)
        if client == "lab":
            answers.append(await slowest_answer())
        else:
            answers.append(await world.result(world.host(client).launch(slowest_answer)))

    outcome = run_trial(test, Setup(hosts=("shop",), faults=Mix(**{**NOTHING, kind: 1})), Recipe(seed=0))
    assert outcome.error is None
    assert answers[0] > 0.1
