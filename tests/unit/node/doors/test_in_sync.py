"""`/in-sync` tells an update when it may stop the next node."""

import pytest
from msgspec.structs import replace

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad
from quorate.node.doors.http.health import probe
from tests.unit.node.doors.test_http import node_info

STANDBY = PostgresqlInfo(
    version=15,
    primary=2,
    is_serving=True,
    members=(1, 2, 3),
    activity="standby",
    is_listening=True,
    load=PostgresqlLoad(replay_lag_bytes={1: 4_096}),
)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({}, "ok"),
        ({"primary": 1, "activity": "primary"}, "ok"),
        ({"load": PostgresqlLoad(replay_lag_bytes={3: 0})}, "does not stream"),
        ({"load": PostgresqlLoad(replay_lag_bytes={1: 1 << 30})}, "bytes behind"),
        ({"activity": "rewinding"}, "does not stream (rewinding)"),
        ({"members": (2, 3)}, "does not count"),
        ({"is_serving": False}, "no primary"),
        ({"load": None}, "no primary"),
        ({"version": 0, "members": (), "activity": "", "is_listening": False, "port_refusal": "down"}, "is starting"),
        # These nodes will get no copy, or not before others are updated.
        ({"version": 0, "members": (), "is_serving": False, "activity": "waiting"}, "ok"),
        ({"members": (2, 3, 4, 5, 6)}, "ok"),
        ({"members": (2, 3), "activity": "", "is_listening": False}, "ok"),
    ],
)
def test_a_node_is_in_sync_only_if_commits_can_rely_on_its_copy(changes, words):
    info = node_info(postgresql=replace(STANDBY, **changes))

    status, text = probe("/in-sync", info)

    assert (status, words in text) == (200 if words == "ok" else 503, True)
    assert probe("/ready", info) == (200, "ok")


def test_without_postgresql_it_is_ready():
    assert probe("/in-sync", node_info()) == (200, "ok")
    assert probe("/in-sync", node_info(leader=None))[0] == 503
