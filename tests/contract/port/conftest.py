"""A node with the port, and an empty database there and in PostgreSQL."""

import pytest

from tests.contract.conftest import RealCluster
from tests.contract.port.nodes import new_port_database, start_with_ports
from tests.contract.postgresql.server import new_database


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = RealCluster(
        tmp_path_factory.mktemp("port"),
        1,
        extra="[limits]\npostgresql_process_count_max = 1\n[keyspaces.shop]\nplacement.by = 'range'\nreplication.replicas = 1",
    )
    try:
        yield start_with_ports(cluster).nodes[1]
    finally:
        cluster.stop()
    assert "Traceback" not in cluster.nodes[1].text()


@pytest.fixture
def url(node):
    return new_port_database(node)


@pytest.fixture
def peer_url():
    with new_database() as url:
        yield url
