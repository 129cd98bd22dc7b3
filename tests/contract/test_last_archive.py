"""After a clean stop, the backups have every acknowledged write, in whatever order the nodes stop."""

import itertools
import re
import threading
from contextlib import suppress

import pytest
import redis

import quorate.sync

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLES = """
[keyspaces.wide]
placement = { by = "range" }
prefix = "wide:"
[backups]
repository = "backups"
log_every = "60s"
test_every = ""
"""
KEYS = ("plain", "wide:k")


@pytest.mark.parametrize(
    "order",
    ["alone", *(pytest.param(one, marks=pytest.mark.long) for one in ("at once", "keeper first", "keeper last"))],
)
def test_the_end_of_the_log_is_archived(make_cluster, run_main, tmp_path, order):
    def write(node, keys):
        with suppress(redis.RedisError), redis.Redis.from_url(f"redis://{node.redis}", retry=None) as client:
            for key in keys:
                counts[key] = client.incr(key)

    cluster, counts = make_cluster(1 if order == "alone" else 3, extra=TABLES), {}
    cluster.start()
    found = cluster.wait(lambda: re.search(r"restorable.*by node (\d)", cluster.nodes[1].status()["backups"]), "backup")
    nodes = sorted(cluster.nodes.values(), key=lambda node: (node.number == int(found[1])) == (order == "keeper last"))
    if order.startswith("keeper"):
        for node in nodes[:2]:
            write(nodes[2], KEYS)
            assert node.end() == 0
        assert counts == dict.fromkeys(KEYS, 2)
        cluster.stop()
    else:
        (writer := threading.Thread(target=write, args=(nodes[0], itertools.cycle(KEYS)))).start()
        cluster.wait(lambda: len(counts) == 2, "writes")
        cluster.stop()
        writer.join()
    done = run_main("backup", "restore", cluster.directory / "backups", "--embedded", "--dir", tmp_path / "new")
    assert done.returncode == 0, done.stderr
    with quorate.sync.open(
        tmp_path / "new", keyspaces={"wide": {"placement": {"by": "range"}, "prefix": "wide:"}}
    ) as db:
        assert {int(db.execute("GET", key) or -1) - counts[key] for key in KEYS} <= {0, 1}
