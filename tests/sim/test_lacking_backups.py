"""A cluster that spans machines has backups, or has declared that it wants none."""

import asyncio

import msgspec
import pytest

from quorate.node.server import Backups
from quorate.races.cluster import Fleet
from quorate.sim import World


@pytest.mark.parametrize("is_wanted", [True, False])
def test_the_lack_of_backups_is_a_problem_unless_it_is_declared(is_wanted):
    async def main(db):
        await asyncio.sleep(2)
        for server in fleet.cluster.live().values():
            server.reconfigure(msgspec.structs.replace(server.node.config, backups=Backups(wanted=is_wanted)))
        return msgspec.json.decode(await db.executor.admin([b"STATUS", b"PROBLEMS"]))["problems"]

    with World(1) as world:
        fleet = Fleet(world)
        problems = [problem for problem in fleet.run(main) if "backups" in problem["text"]]
    assert [problem["is_note"] for problem in problems] == [False] * is_wanted
