"""Paused runs in metrics and alerts."""

import asyncio
import json

import pytest

from quorate.node.doors.http import render_metrics
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Paused, Undo, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@step(attempts=1)
async def refund() -> None:
    raise ConnectionError("the bank is down")


@step(undo=refund)
async def charge() -> None: ...


@workflow
async def checkout() -> None:
    await charge()
    raise Undo("sold out")


@pytest.mark.parametrize("group_count", [1, 3])
def test_every_node_counts_a_run_for_as_long_as_it_is_paused(group_count):
    async def expect(count):
        await asyncio.sleep(1)
        for server in fleet.cluster.live().values():
            for has_names, name in ((True, "checkout"), (False, "*")):
                overview = server.overview(has_names)
                line = f'quorate_workflow_runs{{workflow="{name}",status="paused"}} {count}\n'
                assert line in render_metrics(overview).decode()
                assert ("QuorateRunsPaused" in [alert[0] for alert in overview.alerts]) == (count > 0)

    async def main(db):
        db.workflow_worker(checkout)
        runs = [await db.start(checkout) for _ in range(3)]
        for run in runs:
            with pytest.raises(Paused):
                await run
        await expect(3)
        await runs[0].resume()  # the undo step fails again
        await expect(3)
        await runs[0].resume(skip=True)
        with pytest.raises(Failed):
            await runs[0]
        await expect(2)
        assert json.loads(await db.executor.admin([b"STATUS"]))["counters"]["failed_runs"] == 1
        assert len([info async for info in db.workflow_runs()]) == 3
        for run in runs[1:]:
            await run.cancel(undo=False)
        await expect(0)

    with World(1) as world:
        fleet = Fleet(world, group_count=group_count)
        fleet.run(main)
