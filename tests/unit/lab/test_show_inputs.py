"""The output of a demonstration follows from its computation: another input gives another, predictable output."""

import math
import re
from collections import defaultdict
from importlib import metadata
from types import SimpleNamespace

import pytest
import yaml

from quorate.base.runtime import shared_files, shipped
from quorate.kernel.errors import UsageError
from quorate.lab import tour
from quorate.lab.show import alerts, demonstrate
from quorate.node.process.provisioning import write_cluster

pytestmark = [pytest.mark.usefixtures("patched_once"), pytest.mark.slow]

RULES = (shared_files() / "monitoring/alerts.yml").read_text()
NODE = 'node = 1\ndata = "data"\npeers = { 1 = "a:1", 2 = "b:1", 3 = "c:1" }\n'
LEADERLESS = 'keyspaces.k = { prefix = "k", conflicts = "siblings", replication = { by = "leaderless", write = 1 } }'


def show(*words):
    return " ".join(demonstrate(*map(str, words)).split())


def test_topics_share_a_command_only_if_they_are_the_same_concept():
    topics = defaultdict(set)
    for chapter in tour.select("all").values():
        for name, topic in chapter.topics.items():
            topics[topic.command].add(name)
    shared = [names for names in topics.values() if len(names) > 1]
    assert shared == [{"peer-to-peer", "bittorrent"}]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ('"b:1"', '"a:2"', "host a has 2 of 3 nodes"),
        (" }", ', 4 = "d:1", 5 = "e:1" }', "crashes: 2"),
        ("", 'nodes = { 1.zone = "x", 2.zone = "y", 3.zone = "z" }', "✓ It survives the loss of a zone"),
        ("", "lease_reads = true", "✗ Results do not depend on clocks lease_reads"),
        ("", 'password = "secret"', "✓ Clients must log in"),
        ("", 'access.users.default = "off"', "✓ Clients must log in"),
        ("", 'listen.http = ""', "✗ Metrics"),
        ("", 'drills = true\nhttp_password = "secret"', "✗ Failure drills"),
        ("", LEADERLESS, "without a majority? k "),
        ("", LEADERLESS, "✗ Acknowledged writes survive a failover k: one copy"),
    ],
)
def test_the_checklist_follows_the_configuration(old, new, expected, tmp_path):
    (path := tmp_path / "node.toml").write_text(NODE)
    assert expected not in show("checklist", path)
    path.write_text(NODE.replace(old, new) if old else NODE + new)
    assert expected in show("checklist", path)
    assert list(tmp_path.iterdir()) == [path]


def test_a_cluster_from_init_lacks_only_its_zones(tmp_path):
    write_cluster(tmp_path / "cluster", ["a.test", "b.test", "c.test"], 6380, backups="none")
    output = show("checklist", tmp_path / "cluster/node-1.toml")
    assert "nodes.N.zone is not set" in output
    assert "7 of 8" in output


def test_alert_rules_are_read_as_a_yaml_parser_reads_them():
    rules = [rule for group in yaml.safe_load(RULES)["groups"] for rule in group["rules"] if "alert" in rule]
    read = alerts._read_alerts()
    assert [(name, one["for"], one["severity"], one["runbook"]) for name, one in read.items()] == [
        (one["alert"], one["for"], one["labels"]["severity"], one["annotations"]["runbook"]) for one in rules
    ]
    assert all(read[one["alert"]]["expr"] == one["expr"] for one in rules if "Burn" in one["alert"])


def test_burn_rates_follow_the_rules(tmp_path):
    assert "36.0 h page after 43 min 45 min" in show("burn-rate")
    assert "144.0 h no alert, but over budget" in show("burn-rate", 99.99)
    (path := tmp_path / "rules.yml").write_text(RULES.replace("14.4 *", "10 *").replace("for: 2m", "for: 1h5m"))
    assert "36.0 h page after 30 min 95 min" in show("burn-rate", 99.9, path)
    path.write_text(RULES.replace("> 14.4 *", ">= 14.4 *"))
    with pytest.raises(UsageError, match="a condition must look like"):
        show("burn-rate", 99.9, path)


def test_an_installed_package_reads_the_rules_that_came_with_it(tmp_path, monkeypatch):
    (share := tmp_path / "share/quorate/monitoring").mkdir(parents=True)
    (share / "alerts.yml").write_text(RULES.replace("14.4 *", "10 *").replace("docs/operations/runbook.md", "wiki"))
    lock = SimpleNamespace(name="requirements.lock", locate=lambda: share.parent / "requirements.lock")
    monkeypatch.setattr(shipped, "__file__", str(tmp_path / "lib/site-packages/quorate/runtime/shipped.py"))
    monkeypatch.setattr(metadata, "files", lambda _name: [lock])
    assert "page after 30 min" in show("burn-rate")
    assert "wiki#quoratenoleader" in show("runbooks")


def test_the_measured_speedup_follows_the_serial_share_and_stays_below_the_law():
    rows = re.findall(r"(\d+) (\S+) (\S+) (\d+) ms", show("amdahl", 1, 50))
    assert [count for count, *_ in rows] == ["1", "2", "4", "8", "16", "32", "64"]
    assert all(float(gain) <= float(limit) <= 2 for _, limit, gain, _ in rows)
    assert int(rows[1][3]) / int(rows[0][3]) == pytest.approx(0.75, abs=0.01)


def test_vectors_follow_the_writes():
    assert "x=1 at [L1:1, L2:0] and x=2 at [L1:1, L2:1] give [2]" in show("merges", "L1=1 sync L2=2")
    assert "x=8 at [L1:0, L2:2] and x=9 at [L1:1, L2:0] give [9, 8]" in show("merges", "L2=7 L2=8 L1=9")


def test_only_a_local_search_asks_more_ranges_when_there_are_more():
    output = show("indexes", 1, 12)
    assert "local 12 of 12 age 25" in output
    assert "global 3 of 12 age 25" in output


def test_the_word_count_follows_the_text():
    assert re.match(r"2 ranges.* 3 keys .* a 3 b 1 c 1$", show("mapreduce", 1, "a b a/c a"))


@pytest.mark.parametrize(("seed", "radius_m"), [(2, 9000), (3, 900)])
def test_each_rider_gets_the_nearest_driver_that_no_other_rider_took(seed, radius_m):
    output = demonstrate("uber", str(seed), str(radius_m))
    places = {name: (float(x), float(y)) for name, x, y in re.findall(r"(?m)^(\S+) +(13\.\d+) (\S+)", output)}
    rides = re.findall(r"(?m)^(\w+) +13\S+ \S+ +(?:(car-\d), (\d+) m|none)(.*)", output)

    def distance_m(one, other):
        (x, y), (other_x, other_y) = places[one], places[other]
        return 111_226 * math.hypot((x - other_x) * math.cos(math.radians(y)), y - other_y)

    taken = [driver for _, driver, _, _ in rides if driver]
    assert len(rides) == 5
    assert 0 < len(taken) == len(set(taken))
    for rider, driver, shown_m, _lost in rides:
        reach_m = distance_m(rider, driver) if driver else radius_m
        assert not driver or reach_m == pytest.approx(int(shown_m), abs=2)
        assert reach_m <= radius_m
        assert {one for one in places if "car" in one and distance_m(rider, one) < reach_m} <= set(taken)


def test_one_partition_orders_all_events():
    assert show("kafka", 1, 1).count("ann1 bob1 eve1 kim1 ann2 bob2 eve2 kim2") == 3


def test_quorums_follow_the_choice_of_trust():
    assert "3 of (a b x y) all overlap" in show("stellar", "3 of (a b x y)")
    assert re.search(r"1 of \(a y\) [a-c ]+ ‖ ", show("stellar", "1 of (a y)"))
