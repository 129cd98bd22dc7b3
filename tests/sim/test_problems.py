"""A node tells its problems on the Redis port, also without an HTTP port or a leader."""

import json

import pytest

from quorate.kernel.errors import QuorateError, Refused
from quorate.services.workflows import Undo, workflow
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow


def alerts(bed, node):
    problems = json.loads(bed.ask(node, "QUORATE.STATUS", "problems"))["problems"]
    return {problem["alert"].removeprefix("Quorate") for problem in problems}


def test_problems_come_and_go():
    with running(keyspaces={}, group_count=1) as bed:
        assert alerts(bed, 1) == set()
        for node in (2, 3):
            bed.host_of(node).power_cut()
        bed.wait(3)
        assert alerts(bed, 1) == {"NoLeader", "PeerUnreachable"}
        texts = [problem["text"] for problem in json.loads(bed.ask(1, "QUORATE.STATUS", "problems"))["problems"]]
        assert len([text for text in texts if text.endswith(": the TCP connection timed out")]) == 2
        for node in (2, 3):
            bed.host_of(node).restart()
        bed.wait(3)
        assert [alerts(bed, node) for node in (1, 2)] == [set(), {"Restarted"}]
        assert bed.servers[2].overview(False).alerts == []
        for _ in range(21):
            with pytest.raises(Refused):
                bed.ask(1, "AUTH", "admin", "guess")
        bed.wait(3)
        assert alerts(bed, 1) == {"AccessDenied"}
        with pytest.raises(Refused, match="syntax"):
            bed.ask(1, "QUORATE.STATUS", "other")


@workflow
async def checkout() -> None:
    raise Undo("sold out")


def test_a_failed_run_is_an_alert_of_the_console():
    async def fail():
        async with bed.connect(bed.env) as db:
            db.workflow_worker(checkout)
            with pytest.raises(QuorateError, match="sold out"):
                await (await db.start(checkout))

    with running(keyspaces={}, group_count=1) as bed:
        bed.world.run(fail())
        bed.wait(1)
        ((name, severity, text),) = bed.servers[2].overview(has_names=False).alerts
        assert (name, severity) == ("QuorateRunsFailed", "ticket")
        assert "failed recently: 1;" in text
