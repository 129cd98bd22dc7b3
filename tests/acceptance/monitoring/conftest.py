"""A real cluster with passwords, TLS between its nodes, and all kinds of keyspaces."""

import httpx
import pytest

from quorate.runtime import make_certificates
from tests.contract.conftest import RealCluster

SETTINGS = 'password = "hidden"\nhttp_password = "hidden"\ndrills = true\n'
TABLES = """
[timing]
request_timeout_ms = 3000
[keyspaces.shop]
placement = {{ by = "range", split_at = ["g", "p"] }}
database = 0
prefix = "shop:"
[keyspaces.carts]
replication = {{ by = "leaderless" }}
database = 0
prefix = "cart:"
[tls]
authority = "{0}/ca.pem"
certificate = "{0}/node-{1}.pem"
key = "{0}/node-{1}.key"
"""


@pytest.fixture(scope="module")
def http():
    with httpx.Client(timeout=120, trust_env=False, headers={"Authorization": "Bearer hidden"}) as client:
        yield client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = RealCluster(tmp_path_factory.mktemp("cluster"), 3, cluster="staging")
    make_certificates(made.directory / "certs", [f"node-{number}" for number in made.nodes], hosts=["127.0.0.1"])
    for number, node in made.nodes.items():
        node.path.write_text(SETTINGS + node.path.read_text() + TABLES.format(made.directory / "certs", number))
    try:
        made.start()
        yield made
    finally:
        made.stop()
