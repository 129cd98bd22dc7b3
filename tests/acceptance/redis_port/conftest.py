"""A real node for the suites of Redis clients and servers."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.conftest import RealCluster

# The suites use CONFIG SET and CLIENT KILL, and cannot log in as `admin`.
_OPEN = '[access.users]\ndefault = "+@all"'


@pytest.fixture
def port(tmp_path: Path) -> Iterator[str]:
    cluster = RealCluster(tmp_path / "cluster", 1, extra=_OPEN)
    node = cluster.nodes[1]
    try:
        cluster.start()
        yield node.redis.partition(":")[2]
    finally:
        cluster.stop()
    assert "Traceback" not in node.text(), node.text()[-3000:]
