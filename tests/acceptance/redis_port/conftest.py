"""A real node for the suites of Redis clients and servers."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.conftest import RealCluster

# The suites use CONFIG SET and CLIENT KILL, and cannot log in as `admin`. Nothing else differs from `quorate serve`.
_WITHOUT_ADMIN = """
import sys, quorate.cli, quorate.doors.resp.table as table
table.refuse_unless_admin = lambda connection: None
del sys.argv[1:sys.argv.index("serve")]
quorate.cli.main()
"""


@pytest.fixture
def port(tmp_path: Path) -> Iterator[str]:
    cluster = RealCluster(tmp_path / "cluster", 1)
    node = cluster.nodes[1]
    node.prefix = [sys.executable, "-c", _WITHOUT_ADMIN]
    try:
        cluster.start()
        yield node.redis.partition(":")[2]
    finally:
        cluster.stop()
    assert "Traceback" not in node.text(), node.text()[-3000:]
