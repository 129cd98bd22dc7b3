"""The HTTP port: one strictly parsed request per connection."""

import pytest

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad
from quorate.kernel import LogIndex, NodeId, seconds
from quorate.node.doors.http import HttpConfig, HttpServer, RequestReader
from quorate.node.store import KeyspaceInfo, NodeInfo, PeerInfo


def node_info(**changes):
    peer = PeerInfo(node=NodeId(2), address="b:1", reachable=True, match_index=LogIndex(5))
    fields = {
        "node": NodeId(1), "role": "leader", "leader": NodeId(1), "leader_address": "a:1", "term": 3,
        "commit_index": LogIndex(7), "applied_index": LogIndex(7), "peers": [peer], "counters": {"keys": 4},
    }  # fmt: skip
    return NodeInfo(**{**fields, **changes})


@pytest.fixture
def http(desk):
    """Return a function that sends bytes over a new connection and returns the response."""
    info = [node_info()]
    server = HttpServer(desk.server.env, lambda: info[0], HttpConfig(connection_count_max=2), desk.server.numbers)

    def connect():
        from quorate.node.doors.http.server import _Connection

        connection = _Connection(server)
        transport = type(desk.connect()[1])()
        connection.connection_made(transport)
        return connection, transport

    def ask(data):
        connection, transport = connect()
        connection.data_received(data)
        assert transport.is_ended
        connection.connection_lost(None)
        return transport.take()

    ask.info, ask.connect, ask.server = info, connect, server
    return ask


def get(path):
    return f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


def test_a_node_with_a_leader_is_healthy_and_ready(http):
    for path in ("/health", "/ready", "/health?verbose=1"):
        assert http(get(path)).startswith(b"HTTP/1.1 200 OK\r\n")


def test_a_node_without_a_leader_is_not_healthy(http):
    http.info[0] = node_info(leader=None, role="candidate")
    answer = http(get("/health"))
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert answer.endswith(b"no leader is known (this node is candidate in term 3)\n")


def test_a_node_that_lost_its_leader_or_lags_is_not_ready(http):
    peer = PeerInfo(node=NodeId(2), address="b:1", reachable=False, match_index=LogIndex(0))
    http.info[0] = node_info(leader=NodeId(2), role="follower", peers=[peer])
    assert b"the leader, node 2, is not reachable from this node" in http(get("/ready"))
    http.info[0] = node_info(commit_index=LogIndex(20_000))
    assert http(get("/health")).startswith(b"HTTP/1.1 200 ")
    assert b"19993 entries behind" in http(get("/ready"))


def test_health_reports_a_short_disk_and_readiness_only_a_full_one(http):
    http.info[0] = node_info(counters={"disk_is_short": 1, "disk_is_full": 0})
    assert http(get("/health")).endswith(b"\r\n\r\nok, but the disk is short of space\n")
    http.info[0] = node_info(counters={"disk_is_short": 1, "disk_is_full": 0}, write_refusal="too little space")
    assert http(get("/health")).startswith(b"HTTP/1.1 503 ")
    assert http(get("/ready")).startswith(b"HTTP/1.1 200 ")
    http.info[0] = node_info(counters={"disk_is_short": 1, "disk_is_full": 1}, write_refusal="no space")
    assert http(get("/ready")).endswith(b"\r\n\r\nno space\n")


@pytest.mark.parametrize(
    ("changes", "statuses"),
    [
        ({}, (200, 200)),
        ({"primary": 2, "activity": "standby"}, (200, 503)),
        ({"primary": 0, "is_serving": False}, (200, 503)),
        ({"activity": "stopping"}, (200, 503)),
        ({"port_refusal": "the cluster has no primary"}, (503, 503)),
        ({"is_listening": False}, (503, 503)),
        (None, (503, 503)),
    ],
)
def test_the_probes_of_postgresql_follow_its_port_and_need_no_leader(http, changes, statuses):
    fields = {"primary": 1, "is_serving": True, "activity": "primary", "is_listening": True}
    postgresql = None if changes is None else PostgresqlInfo(**fields | changes)
    http.info[0] = node_info(leader=None, role="candidate", postgresql=postgresql)

    assert tuple(int(http(get(f"/postgresql/{name}")).split()[1]) for name in ("ready", "primary")) == statuses


def test_health_names_a_port_of_postgresql_that_refuses_and_keeps_its_status(http):
    http.info[0] = node_info(postgresql=PostgresqlInfo(is_listening=True, port_refusal="it is cut off"))

    assert http(get("/health")).startswith(b"HTTP/1.1 200 ")
    assert http(get("/health")).endswith(b"ok, but the port of PostgreSQL refuses connections, because it is cut off\n")
    assert http(get("/ready")).endswith(b"\r\n\r\nok\n")


@pytest.mark.parametrize(("refusal", "value"), [("", 1), ("no majority confirms its commits", 0)])
def test_postgresql_counts_as_serving_only_while_its_port_does(http, refusal, value):
    info = PostgresqlInfo(primary=1, members=(1,), is_serving=True, load=PostgresqlLoad(), port_refusal=refusal)
    http.info[0] = node_info(postgresql=info)

    assert b"\nquorate_postgresql_is_serving %d\n" % value in http(get("/metrics"))


def test_each_keyspace_has_its_own_readiness_and_leaderless_ones_need_no_leader(http):
    fields = {"database": 3, "prefix": "", "design": "", "conflicts": "", "consistency": "", "read_repair": ""}
    told = KeyspaceInfo(name="carts", by="leaderless", counters={"topology_version": 1, "keys": 9}, **fields)
    untold = KeyspaceInfo(name="new", by="leaderless", counters={"topology_version": 0}, **fields)
    ledger = KeyspaceInfo(name="ledger", by="raft", counters={}, **fields)
    http.info[0] = node_info(leader=None, role="candidate", keyspaces=[told, untold, ledger])
    assert http(get("/ready/carts")).startswith(b"HTTP/1.1 200 ")
    assert b"does not yet know which nodes hold it" in http(get("/ready/new"))
    assert b"no leader is known" in http(get("/ready/ledger"))
    assert b"there is no keyspace 'x'" in http(get("/ready/x"))
    assert b'quorate_keyspace_keys{keyspace="carts"} 9\n' in http(get("/metrics"))


def test_status_is_json_and_metrics_are_what_prometheus_reads(http):
    assert b'"role": "leader"' in http(get("/status"))
    page = http(get("/metrics"))
    for line in (b'quorate_role{role="leader"} 1', b"quorate_term 3", b'quorate_peer_match_index{peer="2"} 5',
                 b"quorate_keys 4", b"# TYPE quorate_clients_refused_total counter"):  # fmt: skip
        assert line + b"\n" in page


@pytest.mark.parametrize(
    ("host", "status"),
    [("localhost:1", 200), ("127.0.0.1", 200), ("[::1]:80", 200), ("a.test", 403), ("127.0.0.1.a.test:80", 403)],
)
def test_a_port_on_loopback_refuses_the_names_of_other_sites(http, host, status):
    http.server.is_local = True
    assert int(http(f"GET /status HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())[9:12]) == status


def test_a_node_that_asks_for_pre_votes_has_a_role(http):
    http.info[0] = node_info(leader=None, role="pre_candidate")
    assert b'quorate_role{role="candidate"} 1' in http(get("/metrics"))


def test_head_has_no_body(http):
    answer = http(b"HEAD /health HTTP/1.0\r\n\r\n")
    assert b"Content-Length: 3\r\n" in answer
    assert answer.endswith(b"\r\n\r\n")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (get("/nothing"), 404),
        (b"POST /health HTTP/1.1\r\nHost: x\r\n\r\n", 405),
        (b"GET /health HTTP/1.1\r\n\r\n", 400),
        (b"GET /health HTTP/2.0\r\nHost: x\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost : x\r\n\r\n", 400),
        (b"GET /he\x00alth HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"*1\r\n$4\r\nPING\r\n", 400),
        (b"\x16\x03\x01", 400),
        (b"hello\r\n", 400),
        (b"GET /" + b"a" * 9000, 431),
        (b"GET /live HTTP/1.0\r\nA: " + b"a" * 9000 + b"\r\n\r\n", 431),
        (b"GET /live HTTP/1.0\r\nA: " + b" " * 9000 + b"\r\n\r\n", 431),
        (b"GET /live HTTP/1.0\r\nA: \x01\r\n\r\n", 400),
        (b"GET /live HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n", 400),
        (b"GET /live HTTP/1.0\r\nContent-Length: " + b"1" * 5000 + b"\r\n\r\n", 400),
        (b"POST /drills/pause/" + b"1" * 5000 + b" HTTP/1.0\r\n\r\n", 400),
    ],
)
def test_invalid_requests_are_refused_with_the_right_status(http, data, status):
    assert http(data).startswith(f"HTTP/1.1 {status} ".encode())


@pytest.mark.parametrize("size", [1, 100, 100_000])
def test_long_runs_of_blanks_are_accepted_in_a_head_and_kept_in_a_body(size):
    blanks, body = b" \t" * 1_500, b"{" + b" " * 20_000 + b"}"
    head = b"POST /v3/discovery:endpoints HTTP/1.0\r\nAuthorization:%bBearer a%b\r\n" % (blanks, blanks)
    data, reader = head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body), RequestReader()
    *_, found = (reader.feed(data[start : start + size]) for start in range(0, len(data), size))
    assert (found.authorization, found.body) == (b"Bearer a", body)


def test_a_slow_client_is_disconnected(http, desk):
    connection, transport = http.connect()
    connection.data_received(b"GET /hea")
    desk.clock.advance(seconds(4.9))
    assert not transport.is_ended
    desk.clock.advance(seconds(0.2))
    assert transport.is_ended
    assert transport.take() == b""


def test_one_connection_too_many_closes_the_oldest(http):
    """Four hundred clients that never finished their request kept all health checks out."""
    silent, other = http.connect(), http.connect()
    connection, transport = http.connect()
    assert silent[1].is_ended and not other[1].is_ended
    connection.data_received(get("/health"))
    assert transport.take().startswith(b"HTTP/1.1 200")
    assert http.server.refused_count == 1


def test_a_request_in_single_bytes_is_read(http):
    reader = RequestReader()
    found = [reader.feed(bytes([byte])) for byte in get("/ready")]
    assert found[:-1] == [None] * (len(found) - 1)
    assert found[-1].path == "/ready"
