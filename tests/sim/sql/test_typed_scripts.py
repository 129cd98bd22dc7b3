"""A script takes effect whole or not at all, beside other clients and through the loss of the leader."""

import asyncio
import contextlib
import sqlite3

import pytest

from quorate.sql.typed.scripts import ScriptRun
from tests.searches import search
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

TRANSFER = "UPDATE t SET n = n - 1 WHERE id = 1; SELECT pg_sleep(0.2); UPDATE t SET n = n + 1 WHERE id > 1"


async def transfers_keep_their_sum(stage, one, other):
    async def client(run):
        for _ in range(6):
            with contextlib.suppress(sqlite3.OperationalError):
                await run(TRANSFER)
            assert not run.sql.in_transaction
            await asyncio.sleep(0.1)
            sums.add(await run("SELECT sum(n) FROM t"))

    sums = set()
    await one("INSERT INTO t (n) VALUES (0)")
    stage.later(1, stage.leader().crash)
    await asyncio.gather(client(one), client(other))
    assert sums == {10}, "half of a script was seen"
    assert await one("SELECT max(n) FROM t WHERE id > 1") >= 8


@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_no_client_sees_half_of_a_script(seed):
    play(transfers_keep_their_sum, seed, node_count=3)


def test_a_script_without_its_transaction_is_found(monkeypatch):
    monkeypatch.setattr(ScriptRun, "_run_block", lambda script, block, _: script._run_each(block))
    with pytest.raises(AssertionError, match="half of a script"):
        play(transfers_keep_their_sum, node_count=3)
