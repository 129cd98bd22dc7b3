"""A rollout decides from the present state of PostgreSQL, which may change while it waits for long work."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad
from quorate.client import rollout
from quorate.kernel import SECOND
from quorate.kernel.errors import Refused


class Cluster(rollout.Rollout):
    """Three healthy nodes with the primary on the third. Each look takes ten seconds."""

    def __init__(self):
        self.now_s, self.steps, self.streaming = 0, [], {1, 2, 3}
        self.info = PostgresqlInfo(epoch=3, primary=3, is_serving=True, members=(1, 2, 3))
        clock = SimpleNamespace(now=lambda: self.now_s * SECOND)
        super().__init__(SimpleNamespace(env=SimpleNamespace(clock=clock)), lambda _line: None, 120 * SECOND)
        self._addresses, self._needed_by = dict.fromkeys((1, 2, 3)), dict.fromkeys((1, 2, 3))

    async def _pass(self, *_arguments, **_options):
        pass

    _find_members = _until_healthy = _require_valid_files = _report_drains = _pass

    def require_rolling_upgrade(self, _infos):
        pass

    async def _read_statuses(self):
        self.now_s += 10
        lags = dict.fromkeys(self.streaming - {self.info.primary}, 0)
        info = replace(self.info, load=PostgresqlLoad(wal_lsn=self.now_s, replay_lag_bytes=lags))
        self._infos = {node: SimpleNamespace(postgresql=info, role="follower") for node in (1, 2, 3)}

    async def _ask(self, node, *words):
        assert words[1] == b"SWITCHOVER"
        self.steps.append("switchover")
        self.elect(node % 3 + 1)
        return self.info.primary

    async def _restart_one(self, node, _command, **_options):
        self.steps.append(node)

    def elect(self, node):
        self.info = replace(self.info, epoch=self.info.epoch + 1, primary=node)


@pytest.fixture
def roll_out(monkeypatch):
    """Cause a change during the first wait for long work."""

    def run(cluster, change):
        async def wait_for_long_work(*_arguments):
            if changes:
                changes.pop()()

        changes = [change]
        monkeypatch.setattr(rollout, "wait_for_long_work", wait_for_long_work)
        asyncio.run(cluster.restart())

    monkeypatch.setattr(rollout, "_INTERVAL_S", 0)
    return run


def test_a_standby_that_has_become_the_primary_comes_last(roll_out):
    roll_out(cluster := Cluster(), lambda: cluster.elect(1))

    assert cluster.steps == [2, 3, "switchover", 1]


def test_no_standby_is_restarted_after_the_other_one_has_failed(roll_out):
    with pytest.raises(Refused, match="node 2 does not replicate"):
        roll_out(cluster := Cluster(), lambda: cluster.streaming.remove(2))

    assert cluster.steps == []


def test_no_standby_is_restarted_during_a_switchover(roll_out):
    """It may be the successor, for whose vote the others would wait while no primary serves."""

    def begin_switchover():
        cluster.info = replace(cluster.info, successor=1)

    with pytest.raises(Refused, match="a switchover to node 1 is in progress"):
        roll_out(cluster := Cluster(), begin_switchover)

    assert cluster.steps == []
