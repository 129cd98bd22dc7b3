"""A node is replaced while it gets its leaderless keys back. It is then the only source of its successor."""

import pytest

from quorate.server.leaderless import refill
from tests.sim.healing.bed import KEYSPACES, running
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("is_planted", "key_count"), [(False, 6), (True, 0)])
def test_the_successor_gets_the_keys_that_returned_during_the_move(monkeypatch, is_planted, key_count):
    if is_planted:
        plant(monkeypatch, refill.refill, "state.streams.index_keys()", "pass")
    with running(3, 1, keyspaces={"carts": KEYSPACES["carts"]}, group_count=1, replace_ms=0) as bed:
        bed.members("SPARE", *bed.addresses(4))
        bed.write(2, 12)
        bed.wipe(1)
        bed.until(lambda: 1 in bed.live() and bed.node(1).links.is_up(2), step_s=0.01)
        bed.members("REPLACE", 1)
        bed.until(bed.is_healed)
        assert bed.node(4).keyspaces["carts"].living_count == key_count
