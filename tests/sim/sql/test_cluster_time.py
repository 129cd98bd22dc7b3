"""`now()` of a strict connection is the cluster's time, whatever the clock of the client shows."""

import asyncio
import time

import pytest

from quorate.kernel import SECOND
from quorate.sql.typed import cluster_time, connection_functions
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def test_a_wrong_clock_of_the_client_changes_no_time_and_costs_few_requests(monkeypatch):
    ahead_s = 0
    requests = []
    true_moment, compare = cluster_time.local_moment, cluster_time._compare

    def wrong_moment(session):
        moment = true_moment(session)
        return moment._replace(wall_ns=moment.wall_ns + ahead_s * SECOND)

    for module in (cluster_time, connection_functions):
        monkeypatch.setattr(module, "local_moment", wrong_moment)
    monkeypatch.setattr(cluster_time, "_compare", lambda session: requests.append(1) or compare(session))

    async def scene(_stage, one, _other):
        nonlocal ahead_s
        one.sql._become_strict()
        await one("UPDATE t SET n = 1")
        assert not requests
        for ahead_s in (300, -86_400, 0):  # noqa: B007
            for text in ["SELECT now()", "SELECT clock_timestamp()", "INSERT INTO t (n) VALUES (1) RETURNING made"] * 5:
                assert (await one(text)).timestamp() == pytest.approx(time.time(), abs=1)
        assert 3 <= len(requests) <= 9
        ahead_s = 7
        start = await one("BEGIN; SELECT now()")
        ahead_s = 300
        await asyncio.sleep(40)
        assert (await one("SELECT clock_timestamp() - now()")).total_seconds() == pytest.approx(40, abs=1)
        assert await one("SELECT now()") == start

    play(scene, node_count=3)
