"""Metrics, slow requests and alerts of a simulated cluster, and the files that refer to them."""

import asyncio
import json
import re
from pathlib import Path

import msgspec
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from quorate.base.common.problems import MEANINGS
from quorate.client.wire import Connection
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.lab.show.stage import outcome
from quorate.node.doors.http import HttpConfig, HttpRequest, HttpServer, render_metrics
from quorate.node.doors.http.metric_names import HELP
from quorate.node.server import Keyspace
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env

ROOT = Path(__file__).parents[2]
KEYSPACES = {
    "shop": {"placement": {"by": "range"}, "database": 0, "prefix": "s:"},
    "carts": {"replication": {"by": "leaderless"}, "database": 1},
    "notes": {"replication": {"by": "multi-leader"}, "database": 2},
}


def samples(page):
    families = text_string_to_metric_families(page.decode())
    return {(one.name.removeprefix("quorate_"), *one.labels.values()): one.value for f in families for one in f.samples}


@pytest.fixture(scope="module")
def seen():
    """What one node shows under load, and after it has lost both peers."""
    found = {}

    async def main():
        await asyncio.sleep(3)
        env, server = make_env(world.lab), cluster.live()[cluster.leader()]
        connection = await Connection.open(env.streams, server.redis_address)

        def ask(line):
            return connection.request(line.encode().split())

        async with cluster.connect(env) as db:
            for name in ("private-a", "private-b", "workflow.private"):
                await db.queue(name).put("private")
        await ask("QUORATE.TAKE private-lock private 60000 1")
        await ask("SET s:private private")
        await outcome(ask("INCR s:private"))
        found["before"] = render_metrics(server.overview(False))
        await asyncio.gather(*(ask(f"SET {key} private") for key in "abcdef"))
        await asyncio.gather(*(ask(f"GET {key}") for key in "abcd"))
        found["loaded"] = render_metrics(server.overview(False))
        found["earlier alerts"] = [alert[0] for alert in server.overview(False).alerts]
        for node in cluster.live().keys() - {cluster.leader()}:
            cluster.host_of(node).crash()
        for line in ("SET a private", "INCR private", "GET private"):
            with pytest.raises(OperationError):
                await ask(line)
        found["slow"] = await ask("SLOWLOG GET 3")
        found["failed"] = render_metrics(server.overview(False))
        for line in ("SET s:a 1", "GET s:a b", "SELECT 1", "SET a 1", "SET a 1 WRONG", "SELECT 2", "SET a 1", "GET a"):
            await outcome(ask(line))
        for password, token in [("pw", b""), ("pw", b"Bearer pw"), ("pw", b"Bearer p"), ("", b"Bearer ")]:
            http = HttpServer(env, server.node.info, HttpConfig(password=password), overview=server.overview)
            for path in ("/metrics", "/overview"):
                found[path, token] = http.answer(HttpRequest("GET", path, authorization=token))

    with World(1) as world:
        keyspaces = msgspec.convert(KEYSPACES, dict[str, Keyspace])
        cluster = SimCluster(world, node_count=3, group_count=2, keyspaces=keyspaces)
        cluster.start()
        world.run(main(), timeout=seconds(60))
    return found


def test_every_metric_has_a_help_text_and_follows_the_conventions(seen):
    families = list(text_string_to_metric_families(seen["/metrics", b"Bearer pw"][2].decode()))
    assert len({family.name for family in families}) == len(families)
    for family in families:
        assert family.documentation in HELP.values(), "add it to doors/http/metric_names.py"
        assert len({(one.name, *one.labels.items()) for one in family.samples}) == len(family.samples)
        assert (family.type == "histogram") == family.name.endswith("_duration_seconds")


def test_requests_of_all_groups_are_counted_and_timed(seen):
    before, loaded, failed = map(samples, (seen["before"], seen["loaded"], seen["failed"]))
    for key, increases in {
        ("writes_total",): (6, 0),
        ("requests_total",): (10, 3),
        ("requests_failed_total",): (0, 3),
        ("request_duration_seconds_bucket", "write", "1.0"): (6, 0),
        ("request_duration_seconds_bucket", "write", "+Inf"): (6, 2),
        ("request_duration_seconds_count", "read"): (4, 1),
        ("request_duration_seconds_sum", "write"): (0, 3),
    }.items():
        assert (round(loaded[key] - before[key]), round(failed[key] - loaded[key])) == increases, key
    for kind in ("sync", "replication", "apply", "turn"):
        assert loaded[f"{kind}_duration_seconds_count",] > before[f"{kind}_duration_seconds_count",]
    assert 0 < loaded["replication_duration_seconds_sum",] < 1
    assert loaded["request_duration_seconds_count", "transaction", "shop"] == 2
    assert loaded["queue_jobs", "*", "ready"] == 2


def test_outages_of_all_keyspaces_use_the_error_budget_and_mistakes_do_not(seen):
    before, after = samples(seen["failed"]), samples(seen["/metrics", b""][2])
    assert [after["keyspace_requests_failed_total", name] for name in KEYSPACES] == [1, 1, 0]
    assert after["requests_failed_total",] - before["requests_failed_total",] == 2
    assert [after["request_duration_seconds_count", kind, "notes"] for kind in ("write", "read")] == [1, 1]
    assert 0 < after["request_duration_seconds_sum", "write", "notes"] < 0.1


def test_an_outage_shows_in_the_slow_log_and_the_alerts(seen):
    assert [entry[3][0] for entry in seen["slow"]] == [b"GET", b"INCR", b"SET"]
    for entry, stage in zip(seen["slow"], (b"quorum", b"queue", b"failed"), strict=True):
        assert re.search(stage + rb" 15\d\d\.\d ms", entry[3][1])
    alerts = json.loads(seen["/overview", b""][2])["alerts"]
    names = {alert[0].removeprefix("Quorate") for alert in alerts}
    assert seen["earlier alerts"] == ["QuorateQueueUnattended"]
    assert names == {"NoLeader", "PeerUnreachable", "FastErrorBurn", "SlowRequests", "QueueUnattended"}


@pytest.mark.parametrize("path", ["/metrics", "/overview"])
def test_names_need_the_password(seen, path):
    answers = [seen[path, token] for token in (b"", b"Bearer pw", b"Bearer p", b"Bearer ")]
    assert [status for status, _, _ in answers] == [200, 200, 401, 401]
    assert [b"private" in body for _, _, body in answers] == [False, True, False, False]


@pytest.mark.parametrize("file", ["monitoring/alerts.yml", "monitoring/dashboard.json", "docs/operations/runbook.md"])
def test_only_real_metrics_are_named(seen, file):
    named = set(re.findall(r"(?<!:)(?<!manage.py )quorate_(\w+)", (ROOT / file).read_text()))
    assert named - {key[0] for key in samples(seen["loaded"])} - HELP.keys() == set()


def test_every_alert_has_its_section_and_one_severity():
    rules = yaml.safe_load((ROOT / "monitoring/alerts.yml").read_text())["groups"][0]["rules"]
    alerts = {rule["alert"]: rule for rule in rules if "alert" in rule}
    for name, rule in alerts.items():
        assert rule["annotations"]["runbook"] == f"docs/operations/runbook.md#{name.lower()}"
        assert (
            f"## {name}\n\n**{rule['labels']['severity'].title()}." in (ROOT / "docs/operations/runbook.md").read_text()
        )
        assert MEANINGS[name.removeprefix("Quorate")].severity == rule["labels"]["severity"]
    source = (ROOT / "src/quorate/node/server/deadlines.py").read_text()
    for name, severity in re.findall(r'"(Quorate\w+)", "(\w+)"', source):
        assert alerts[name]["labels"]["severity"] == severity
