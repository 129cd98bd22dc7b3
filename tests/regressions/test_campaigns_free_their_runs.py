"""A campaign needs as much memory for its last seed as for its first, also when programs are killed."""

import asyncio
import gc
import sys
import warnings
import weakref
from pathlib import Path

import pytest

from quorate.sim import Setup, World, campaign, settings


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """The command line of the outer pytest does not reach the campaign."""
    for name in ("recipe", "seed_count", "auditor"):
        monkeypatch.setattr(settings, name, None)


async def serve() -> None:
    """Hold connections, and report when the coroutine is closed."""

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await reader.read()
        finally:
            print("the dead speak")
            warnings.warn("the dead speak", stacklevel=1)
            await asyncio.sleep(1)
            Path("/disk/note").write_text("the dead write")

    async with await asyncio.start_server(talk, "0.0.0.0", 80) as server:
        await server.serve_forever()


async def ask() -> None:
    _, writer = await asyncio.open_connection("shop", 80)
    await asyncio.Event().wait()
    writer.close()


def test_objects_do_not_pile_up(capsys: pytest.CaptureFixture[str]) -> None:
    """Tasks of the dead are closed when their world has ended, unheard."""
    counts: list[int] = []

    async def test(world: World) -> None:
        counts.append(len(gc.get_objects()))
        world.host("shop").launch(serve)
        await asyncio.sleep(0.1)
        world.host("ann").launch(ask)
        await asyncio.sleep(1)
        world.host("shop").power_cut()

    campaign(test, Setup(), range(60))

    assert min(counts[30:]) < counts[8]
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("patch", [False, True])
def test_worlds_are_freed_outside_campaigns(patch: bool, capsys: pytest.CaptureFixture[str]) -> None:
    """Otherwise every later garbage collection, and every start of a patched world, visits their objects."""

    async def hold() -> None:
        ballast = list(range(sys.getallocatedblocks() // 10))
        try:
            await asyncio.Event().wait()
        finally:
            print("the dead speak", len(ballast))

    worlds: list[weakref.ref[World]] = []
    while not worlds or worlds[0]() is not None:
        assert len(worlds) < 20
        with World(patch=patch) as world:
            world.host("shop").launch(hold)
            world.run(asyncio.sleep(1))
        worlds.append(weakref.ref(world))
    assert capsys.readouterr() == ("", "")
