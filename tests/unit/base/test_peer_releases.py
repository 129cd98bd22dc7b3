"""A release runs beside the previous minor version only."""

import runpy

import pytest

from quorate import version
from quorate.base.common import releases
from quorate.base.common.backend import NodeInfo
from quorate.base.common.releases import FIRST_RELEASES, OLDEST_PEER, ROLLBACK_FORMAT, minor_of
from quorate.client import Rollout
from quorate.kernel import FORMAT
from quorate.kernel.errors import Refused


@pytest.mark.parametrize(
    ("own", "peer", "format_max", "is_refused"),
    [
        ("0.7.0", "", 6, False),
        ("0.7.0", "", 5, True),
        ("0.7.0", "0.5.0", 5, True),
        ("0.7.3", "0.6.0", 6, False),
        ("0.7.0", "0.8.0", 7, False),
        ("0.7.0", "nonsense", 6, True),
        ("0.8.0", "", 6, True),
        ("0.8.0", "0.7.1", 6, False),
        ("0.11.0", "0.9.0", 6, True),
        ("0.11.0", "0.10.0", 6, False),
    ],
)
def test_the_oldest_peer_follows_from_the_number_of_the_release(monkeypatch, own, peer, format_max, is_refused):
    monkeypatch.setattr(version, "__version__", own)
    reason = runpy.run_path(releases.__file__)["why_too_old"](2, peer, format_max)
    assert (f"Stop all nodes, install {own}" in reason) if is_refused else reason == ""


def test_the_newest_format_has_its_release():
    assert FIRST_RELEASES[FORMAT] <= minor_of(version.__version__)


def test_a_rolling_upgrade_needs_the_last_one_to_be_finalized():
    def info(release, number, role="follower"):
        fields = {"node": 2, "role": role, "leader": 1, "leader_address": None, "term": 1, "peers": [], "counters": {}}
        return NodeInfo(**fields, commit_index=1, applied_index=1, version=release, format=number)

    previous, lower = "{}.{}.0".format(*OLDEST_PEER), ROLLBACK_FORMAT - 1
    Rollout.require_rolling_upgrade(
        [info(previous, ROLLBACK_FORMAT), info(previous, lower, "witness"), info(version.__version__, lower)]
    )
    with pytest.raises(Refused, match="not finalized; run `quorate rollout finalize`"):
        Rollout.require_rolling_upgrade([info(previous, lower)])
