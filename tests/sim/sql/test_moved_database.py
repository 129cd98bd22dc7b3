"""Writers with row locks, while the prefix of their database moves into ranges."""

import asyncio
import time

import pytest

from quorate.client import RemoteExecutor, move_keys
from quorate.kernel import seconds
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.services import Client
from quorate.sim import World
from tests.sim.sql.campaign import LAYOUT, Bed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def test_no_transaction_fails_before_during_or_after_the_move():
    moved, commits = [], []

    def write(sql):
        while commits.count(True) < 12:
            sql.executescript("BEGIN; INSERT INTO log DEFAULT VALUES; UPDATE t SET n = n + 1; COMMIT")
            commits.append(bool(moved))
            time.sleep(0.2)

    async def main():
        await asyncio.sleep(3)
        admin = RemoteExecutor(bed.env, [bed.cluster.address_of(0)], user="admin", password=ADMIN_PASSWORD)
        async with Client(admin) as db:
            for text in ("CREATE TABLE t AS SELECT 0 AS n", "CREATE TABLE log (id INTEGER PRIMARY KEY)"):
                await bed.query(db, text)
            writers = asyncio.gather(*(bed.in_thread(db, write, isolation="read committed") for _ in range(3)))
            await asyncio.sleep(0.5)
            moved.append(await move_keys(db, "big"))
            await writers
            assert await bed.query(db, "SELECT n, count(*) FROM t, log") == [(len(commits), len(commits))]

    with World(1, patch=True) as world:
        bed = Bed(world, keyspaces={"big": Keyspace(Placement("range"), prefix=LAYOUT.prefix.decode(), move_in=True)})
        world.run(main(), timeout=seconds(60))
    assert commits[0] is False
