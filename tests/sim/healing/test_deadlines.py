"""The status warns of a quota before it refuses writes."""

import pytest

from quorate.node.server.config.quotas import Quotas
from quorate.sqlbase.core import Head, Layout
from tests.sim.healing.bed import running


@pytest.mark.slow
def test_a_database_near_its_quota_is_reported_until_the_quota_is_raised(caplog):
    with running(1, keyspaces={}) as bed:
        head = Head(sequence=1, size_bytes=950_000).encode()
        bed.world.run(bed.connect(bed.env).put(Layout("shop").head, head))
        for limits, percent, warning_count in (({"*": 1_000_000}, 95, 1), ({"*": 1, "shop": 9_500_000}, 10, 0)):
            bed.changes[1] = {"quotas": Quotas(databases=limits)}
            bed.servers[1].reconfigure(bed.config(1))
            bed.wait(11)
            info = bed.node().info()
            assert (info.counters["quota_used_percent"], len(info.deadlines)) == (percent, warning_count)
    assert "the database shop has 95 % of its quota" in caplog.text
