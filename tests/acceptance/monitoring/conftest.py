"""A real cluster with passwords, TLS between its nodes, and all kinds of keyspaces."""

from contextlib import suppress
from functools import partial

import httpx
import pytest

from quorate.base.runtime import make_certificates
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


def status_of(node, http):
    with suppress(httpx.TransportError):
        return http.get(f"http://{node.http}/status", timeout=2).json()["node"]


@pytest.fixture(scope="module")
def http():
    with httpx.Client(timeout=120, trust_env=False, headers={"Authorization": "Bearer hidden"}) as client:
        yield client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, http):
    made = RealCluster(tmp_path_factory.mktemp("cluster"), 3, cluster="staging")
    make_certificates(made.directory / "certs", [f"node-{number}" for number in made.nodes], hosts=["127.0.0.1"])
    for number, node in made.nodes.items():
        node.path.write_text(SETTINGS + node.path.read_text() + TABLES.format(made.directory / "certs", number))
    made.nodes[2].path.write_text('access.http_login = ["status"]\n' + made.nodes[2].path.read_text())
    made.nodes[2].status = partial(status_of, made.nodes[2], http)
    try:
        made.start()
        yield made
    finally:
        made.stop()
