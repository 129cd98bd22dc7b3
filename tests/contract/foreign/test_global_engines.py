"""A SQLAlchemy engine that is created at import fails with the reason, and works with the documented recipes."""

import asyncio
import runpy
from pathlib import Path

import pytest

from quorate.sim import Setup, SimulationError, World, campaign, patched, settings

SYNC = """
from sqlalchemy import create_engine
engine = create_engine("sqlite:////disk/shop.db")
async def main():
    with engine.begin() as db:
        db.exec_driver_sql("SELECT 1")
"""
ASYNC = """
from sqlalchemy.ext.asyncio import create_async_engine
outer = create_async_engine("sqlite+aiosqlite:////disk/shop.db")
engine = outer.sync_engine
async def main():
    async with outer.begin() as db:
        await db.exec_driver_sql("SELECT 1")
"""


@pytest.mark.parametrize("source", [SYNC, ASYNC], ids=["sync", "async"])
def test_a_global_engine(source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "global_engine.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(settings, "reports", None)
    shared = runpy.run_module("global_engine")

    def serve(recipe: str) -> None:
        if recipe == "dispose":
            shared["engine"].dispose(close=False)
        asyncio.run((runpy.run_module("global_engine") if recipe == "run" else shared)["main"]())

    async def restart(world: World, recipe: str) -> None:
        host = world.host("a")
        await world.result(host.launch_sync(serve, recipe))
        host.crash()
        await world.result(host.restart())

    with patched():
        campaign(lambda world: restart(world, "run"), Setup(), range(2))
        campaign(lambda world: restart(world, "dispose"), Setup(), range(2))
        with pytest.raises(SimulationError, match=r"a process that has ended.*not at import"):
            campaign(lambda world: restart(world, "none"), Setup(), range(2))
