"""The limit of a rollout counts the time without progress of PostgreSQL."""

import asyncio
from types import SimpleNamespace

import pytest

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad
from quorate.client import rollout
from quorate.client.standby_check import StandbyCheck
from quorate.kernel import SECOND
from quorate.kernel.errors import Refused

END_S = 1_000


class Standby(rollout.Rollout):
    """Node 2 needs `END_S` to catch up. Each look takes ten seconds."""

    def __init__(self, sign):
        self.now_s, self._sign = 0, sign
        clock = SimpleNamespace(now=lambda: self.now_s * SECOND)
        super().__init__(SimpleNamespace(env=SimpleNamespace(clock=clock)), lambda _line: None, 120 * SECOND)

    async def _read_statuses(self):
        self.now_s += 10
        lsn = 10_000 + self.now_s
        lags = {2: 10_000} if self._sign == "replays" else {}
        load = PostgresqlLoad(wal_lsn=lsn, replay_lag_bytes=lags if self.now_s < END_S else {2: 0})
        work_count = self.now_s if self._sign == "recovers" else 0
        info = PostgresqlInfo(epoch=3, primary=1, is_serving=True, members=(1, 2), load=load, work_count=work_count)
        self._infos = {2: SimpleNamespace(postgresql=info)}


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(rollout, "_INTERVAL_S", 0)


@pytest.mark.parametrize("sign", ["recovers", "replays"])
def test_it_waits_for_a_standby_that_works(sign):
    asyncio.run((standby := Standby(sign))._until_standbys_replay(StandbyCheck()))

    assert standby.now_s == END_S


def test_it_gives_up_on_one_that_does_not():
    with pytest.raises(Refused, match="does not replicate"):
        asyncio.run((standby := Standby("hangs"))._until_standbys_replay(StandbyCheck()))

    assert standby.now_s == 130
