"""Consul's read API: compared with a real Consul, and used by unchanged Traefik and Prometheus.

Debian has no Consul or Traefik, and its Prometheus has no client for Consul. Install all three with
`micromamba create --channel conda-forge --prefix "$PWD/.cache/consul" consul traefik prometheus`.
"""

import collections
import contextlib
import http.server
import json
import threading
from pathlib import Path

import httpx
import pytest

import quorate.sync
from benchmarks.dns import running
from quorate.base.runtime import free_address
from quorate.lab.processes import program

pytestmark = [pytest.mark.real, pytest.mark.slow]

TOKEN = "proxy:secret"
ACCESS = '[access]\nhttp_login = ["registry"]\nusers = { proxy = "on >secret +get %R~quorate:service:*" }'
# Service, id, host, status, tags.
INSTANCES = [
    ("web", "a", "127.0.0.2", "passing", ["Blue", "x"]),
    ("web", "b", "127.0.0.3", "critical", ["x"]),
    ("db", "a", "127.0.0.2", "passing", []),
]
PATHS = """
    catalog/datacenters catalog/nodes catalog/services catalog/service/web catalog/service/db catalog/service/no
    catalog/service/ catalog/service/web?tag=blue catalog/service/web?tag= catalog/node/127.0.0.2 catalog/node/no
    catalog/node-services/127.0.0.2 catalog/node-services/no health/service/WEB health/service/db?stale&pretty&dc=dc1
    health/service/web?passing health/service/web?passing=false health/service/web?passing=x health/service/no
    health/service/web?tag=x&tag=Blue health/service/web?dc=x health/service/web?index=x health/service/web?wait=3
    health/service/web?index=1&wait=1m2.5s health/checks/web health/node/127.0.0.2 health/node/no health/state/any
    health/state/passing health/state/critical health/state/warning health/state/x health/state/
"""


@pytest.fixture
def site(make_cluster):
    cluster = make_cluster(1, extra=ACCESS)
    cluster.start()
    with quorate.sync.connect(cluster.url, timeout=120) as db, httpx.Client(timeout=60, trust_env=False) as web:
        yield cluster, db, web


def installed(name):
    path = Path(__file__).parents[2] / ".cache/consul/bin" / name
    return program(str(path), package=f"{name} of conda-forge in .cache/consul")


def until(cluster, is_so, what):
    def attempt():
        with contextlib.suppress(httpx.TransportError, json.JSONDecodeError):  # a program is still starting
            return is_so()

    cluster.wait(attempt, what, timeout=120)


def comparable(found):
    """Leave out Consul's own agent, the indexes of single entries, and the order of tags."""
    if isinstance(found, dict):
        return {
            key: comparable(one) for key, one in found.items() if key not in ("CreateIndex", "ModifyIndex", "consul")
        }
    if not isinstance(found, list):
        return found
    if all(isinstance(one, str) for one in found):
        return sorted(found)
    return [comparable(one) for one in found if one.get("Node") != "agent"]


def test_the_answers_are_those_of_consul(site, tmp_path):
    cluster, db, web = site
    ports = {name: free_address().port for name in ("http", "serf_lan", "server")} | {
        "dns": -1,
        "grpc": -1,
        "serf_wan": -1,
    }
    config = {"ports": ports, "disable_update_check": True, "bind_addr": "127.0.0.1", "node_name": "agent"}
    (tmp_path / "consul.json").write_text(json.dumps(config))
    theirs, ours = f"http://127.0.0.1:{ports['http']}/v1/", f"http://{cluster.nodes[1].http}/v1/"
    web.headers["X-Consul-Token"] = TOKEN
    with running(installed("consul"), "agent", "-dev", "-config-file", tmp_path / "consul.json"):
        until(cluster, lambda: web.get(theirs + "status/leader").json(), "Consul")
        for name, instance, host, status, tags in INSTANCES:
            meta, full_id = {f"tag_{tag}": tag for tag in tags} | {"version": "7"}, f"{name}:{instance}"
            health = {"passing": "healthy", "critical": "failing"}[status]
            record = {"host": host, "port": 80, "weight": 3, "meta": meta, "health": health}
            db.put(f"quorate:service:{{{name}}}:{instance}", json.dumps(record).encode())
            service = {"ID": full_id, "Service": name, "Address": host, "Port": 80, "Tags": tags, "Meta": meta}
            service["Weights"] = {"Passing": 3, "Warning": 1}
            check = {"CheckID": f"service:{full_id}", "Name": f"Service '{name}' check", "ServiceID": full_id}
            check |= {"Status": status, "Output": f"{host}:80 is {health}"}
            entry = {"Node": host, "Address": host, "Service": service, "Check": check}
            web.put(theirs + "catalog/register", json=entry).raise_for_status()
        until(cluster, lambda: len(web.get(ours + "health/state/any").json()) == 3, "instances")
        for path in PATHS.split():
            expected, found = web.get(theirs + path), web.get(ours + path)
            assert found.status_code == expected.status_code, path
            if expected.is_success:
                assert comparable(found.json()) == comparable(expected.json()), path
                assert {name for name in expected.headers if name.startswith("x-consul")} <= found.headers.keys()


@contextlib.contextmanager
def instance(db, version):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n{version}".encode())

    meta = {
        "version": version,
        "tag_rule": "traefik.http.routers.web.rule=PathPrefix(`/shop`)",
        "tag_weight": "traefik.http.services.web.loadbalancer.server.weight={weight}",
    }
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            with db.serve("web", port=server.server_port, meta=meta, check=None, drain=0, lease=120, sigterm=False):
                yield
        finally:
            server.shutdown()


def test_traefik_and_prometheus_follow_a_rollout(site, tmp_path):
    cluster, db, web = site
    node, proxy, monitor = cluster.nodes[1], free_address(), free_address()
    traefik = [installed("traefik"), f"--entrypoints.web.address={proxy}"]
    traefik += [
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--providers.providersthrottleduration=10ms",
    ]
    for option in (f"endpoint.address={node.http}", f"endpoint.token={TOKEN}", "watch=true", "refreshinterval=1h"):
        traefik.append(f"--providers.consulcatalog.{option}")
    job = {"job_name": "all", "consul_sd_configs": [{"server": node.http, "token": TOKEN, "refresh_interval": "100ms"}]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    prometheus = [installed("prometheus"), f"--web.listen-address={monitor}"]
    prometheus += [f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/series"]
    seen = set()

    def routed():
        counts = collections.Counter(web.get(f"http://{proxy}/shop").text for _ in range(8))
        seen.update(counts)
        return counts

    def targets():
        found = web.get(f"http://{monitor}/api/v1/targets").json()["data"]["activeTargets"]
        labels = [target["discoveredLabels"] for target in found]
        return {one["__meta_consul_service_metadata_version"]: one["__meta_consul_health"] for one in labels}

    def step(percent):
        key = "quorate:service:{web}:_release"
        db.put(key, json.dumps(json.loads(db.get(key)) | {"percent": percent}).encode())

    with running(*traefik), running(*prometheus), contextlib.ExitStack() as old:
        old.enter_context(instance(db, "7"))
        until(cluster, lambda: routed() == {"7": 8}, "route")
        seen.clear()
        db.release("web").start(old="7", new="8", steps=(25, 75, 100))
        with instance(db, "8"):
            until(cluster, lambda: targets() == {"7": "passing", "8": "critical"}, "both targets")
            assert routed() == {"7": 8}
            for percent, counts in {25: {"7": 6, "8": 2}, 75: {"7": 2, "8": 6}, 100: {"8": 8}}.items():
                step(percent)
                until(cluster, lambda counts=counts: routed() == counts, f"share of {percent} %")
            old.close()
            until(cluster, lambda: targets() == {"8": "passing"}, "removal of the old target")
            assert routed() == {"8": 8}
    assert seen == {"7", "8"}, "a request has failed"
