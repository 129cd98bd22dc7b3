"""A Django application works through every failure that a cluster survives. Each one hits the leader.

`operate` is what a person does; the other events need none. The outage is the longest time in which one process of
the application completed no request.
"""

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

import quorate.sync
from quorate.runtime.encryption import KeyRing
from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.test_lost_directories import flip_bit
from tests.contract.test_own_backups import run as operate
from tests.releases.trees import ROOT, THIRD, environment_of, run_python, source_tree

pytestmark = [pytest.mark.soak, pytest.mark.real]

HERE = Path(__file__).parent
SETTINGS = """
[keyspaces.wide]
placement = { by = "range" }
prefix = "wide:"
[keyspaces.carts]
replication = { by = "leaderless" }
prefix = "cart:"
[timing]
replace_after_ms = 20000
[storage]
reserve_bytes = 65536
"""
NEW_SETTINGS = SETTINGS + 'scrub_interval_s = 10\n[backups]\nrepository = "backups"\nkey = "key"\nlog_every = "2s"\n'
KEYS = ("cold", "wide:cold", "cart:cold")


def start(cluster, node):
    node.prefix = ["env", f"PYTHONPATH={cluster.directory}/installed/src:{HERE}", f"DRILL_DISK={node.data}"]
    node.start()


def wait(cluster, is_so, what):
    """Wait until a condition holds for the status of every node."""
    nodes = cluster.nodes.values()
    cluster.wait(lambda: time.sleep(0.5) or all((one := node.status()) and is_so(one) for node in nodes), what, 150)


def is_healthy(status):
    has_peers = all(peer["reachable"] for peer in status["peers"])
    return has_peers and status["leader"] and not (status["ailments"] or status["repairs"] or status["write_refusal"])


def shop(cluster, *args, database="shop", tree=ROOT, **options):
    return run_python(tree, HERE / "shop.py", f"{cluster.url}/{database}", *args, timeout=120, **options)


def rolling_upgrade(cluster, _leader):
    (cluster.directory / "installed").unlink()
    (cluster.directory / "installed").symlink_to(ROOT)
    operate(cluster, "rollout restart")
    operate(cluster, "rollout finalize")
    # The new version has backups, scrubbing and spares.
    operate(cluster, "backup key key")
    cluster.extra = NEW_SETTINGS
    for node in cluster.nodes.values():
        cluster.write_config(node)
    operate(cluster, "reload")
    start(cluster, spare := cluster.add_node(4))
    cluster.wait(spare.status, "spare")
    operate(cluster, f"members add 4 {spare.peer} {spare.redis} --spare")
    wait(cluster, lambda status: status["format"] > 3 and status["restorable_ms"], "backup")


def wiped_disk(cluster, leader):
    leader.end(signal.SIGKILL)
    shutil.rmtree(leader.data)
    leader.start()


def lost_machine(cluster, leader):
    cluster.nodes.pop(leader.number).end(signal.SIGKILL)
    wait(cluster, lambda status: len(status["peers"]) == 2 and status["role"] != "learner", "replacement")


def flipped_bit(cluster, leader):
    with redis.Redis.from_url(f"redis://{leader.redis}", username="admin", password=ADMIN_PASSWORD) as client:
        client.execute_command("QUORATE.SNAPSHOT")  # so that the value is in the state file
    flip_bit(leader.data / "state/group-1/data.mdb", b"rarely read")
    cluster.wait((leader.data / "damaged").exists, "repair")


def harm_disk(cluster, leader, harm):
    (flag := leader.data.with_suffix(f".{harm}")).touch()
    wait(cluster, lambda one: one["node"] != leader.number or one["counters"][f"disk_is_{harm}"], f"{harm} disk")
    cluster.wait_for_leader(but=leader.number)
    time.sleep(10)
    flag.unlink()


def slow_disk(cluster, leader):
    harm_disk(cluster, leader, "slow")


def full_disk(cluster, leader):
    harm_disk(cluster, leader, "full")


def dropped_table(cluster, _leader):
    shop(cluster, "drop")
    dropped_ms = time.time() * 1_000
    wait(cluster, lambda status: status["restorable_ms"] > dropped_ms, "archived log")
    found = operate(cluster, "backup search --table shop_review --database shop").splitlines()[-1]
    assert "table dropped" in found
    operate(cluster, f"backup copy --database shop --to before --before {found.split()[0]}")
    shop(cluster, "fill", input=shop(cluster, "dump", database="before"))


def rotated_key(cluster, _leader):
    operate(cluster, "backup key --rotate")
    key_id = KeyRing(cluster.directory / "key").current
    cluster.wait(lambda: time.sleep(3) or key_id in operate(cluster, "backup list"), "backup with the new key")


EVENTS = (wiped_disk, lost_machine, flipped_bit, slow_disk, full_disk, dropped_table, rotated_key)


def lines_of(log, kind):
    lines = (line.split(" ", 2) for line in log.read_text().split("\n")[:-1] if line.startswith(kind))
    return [(float(at), text) for _kind, at, text in lines]


def wait_for_orders(cluster, logs):
    since = time.time()
    cluster.wait(
        lambda: time.sleep(1) or all(any(at > since for at, _ in lines_of(log, "ordered")) for log in logs), "orders"
    )


def summary(logs, since):
    pairs = (pair for log in logs for pair in itertools.pairwise(at for at, _ in lines_of(log, "ordered")))
    gaps = [later - earlier for earlier, later in pairs if later > since]
    failed_count = sum(at > since for log in logs for at, _ in lines_of(log, "failed"))
    return f"longest outage {max(gaps):4.1f} s, {len(gaps):5} requests, {failed_count} failed"


def under_load(cluster, events, tree, database):
    """Run the application of a source tree through events; return a check of its data."""
    shop(cluster, "create", tree=tree, database=database)
    logs = [cluster.directory / f"{database}-{number}.log" for number in range(3)]
    command, env = [sys.executable, HERE / "shop.py", f"{cluster.url}/{database}"], os.environ | environment_of(tree)
    with contextlib.ExitStack() as processes:
        for log in logs:
            with log.open("w") as output:
                processes.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=env))
        wait_for_orders(cluster, logs)
        for event in events:
            since = time.time()
            event(cluster, cluster.wait_for_leader())
            wait(cluster, is_healthy, f"health after the {event.__name__}")
            wait_for_orders(cluster, logs)
            print(f"\n{event.__name__.replace('_', ' '):16} {summary(logs, since)}", end="", flush=True)
    names = " ".join(name for log in logs for _, name in lines_of(log, "ordered"))
    return lambda: shop(cluster, "check", tree=tree, database=database, input=names.encode())


def test_no_acknowledged_write_is_lost(make_cluster, tmp_path, capsys):
    cluster, old = make_cluster(3, extra=SETTINGS), source_tree(THIRD)
    (cluster.directory / "installed").symlink_to(old)
    for node in cluster.nodes.values():
        start(cluster, node)
    wait(cluster, lambda status: status["leader"] and status["format"] == 3, "cluster")
    with quorate.sync.connect(cluster.url) as db:
        for key in KEYS:
            db.execute("SET", key, "rarely read")
    with capsys.disabled():  # the application is upgraded after the cluster
        checks = [under_load(cluster, [rolling_upgrade], old, "early"), under_load(cluster, EVENTS, ROOT, "shop")]
    for check in checks:
        check()
    for node in cluster.nodes.values():
        assert "differ" not in node.text()
        with quorate.sync.connect(f"quorate://{node.redis}") as db:
            assert [db.execute("GET", key) for key in KEYS] == [b"rarely read"] * 3
