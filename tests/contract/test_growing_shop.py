"""The example shop grows from an embedded store to ranges on five nodes, and accounts for every order."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import quorate.sql
import quorate.sync
from tests.contract.conftest import ADMIN_PASSWORD
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]

EXAMPLE = Path(__file__).parents[2] / "examples" / "growing_shop"
ITEM_COUNT = 6_000


@pytest.fixture
def launch():
    started = []

    def launch(*args, url=""):
        command, environment = [sys.executable, *map(str, args)], os.environ | {"SHOP_URL": url}
        started.append(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
        return started[-1]

    yield launch
    for process in started:
        process.kill()
        process.communicate()


def output_of(process):
    text = process.communicate(timeout=180)[0]
    assert process.returncode == 0, text
    return text


class Seller:
    def __init__(self, process):
        self.process, self.orders = process, []

    def wait_for(self, count):
        for _ in range(count):
            line = self.process.stdout.readline()
            assert line, "the shop has failed"
            self.orders.append(int(line.split()[1]))

    def stop(self):
        self.process.send_signal(signal.SIGINT)
        rest = self.process.stdout.readlines()
        output_of(self.process)
        return self.orders + [int(line.split()[1]) for line in rest]


def test_the_shop_grows_under_load_and_loses_no_order(tmp_path, make_cluster, launch):
    store, shop, cluster = tmp_path / "store", EXAMPLE / "shop.py", make_cluster(3)

    def command(*args):
        return launch("-m", "quorate", *args, "--at", cluster.at, "--admin-password", ADMIN_PASSWORD)

    with quorate.sync.open(store) as db:  # so that the move takes long enough for a failure
        db.execute("MSET", *(word for item in range(ITEM_COUNT) for word in (f"shop:item:{item}", item)))
    seller = Seller(launch(shop, "sell", url=str(store)))
    seller.wait_for(5)
    orders = seller.stop()

    files = [word for node in cluster.nodes.values() for word in ("--config", node.path)]
    output_of(launch("-m", "quorate", "cluster", "move", "store", store, "--dir", tmp_path / "moved", *files))
    for node in cluster.nodes.values():
        (tmp_path / "moved" / node.data.name).rename(node.data)
    cluster.start()
    seller = Seller(launch(shop, "sell", url=cluster.url))
    seller.wait_for(3)

    cluster.extra = (EXAMPLE / "keyspaces.toml").read_text()
    for node in cluster.nodes.values():
        node.end()
        cluster.write_config(node)
        node.start()
        cluster.wait(node.status, "restart")
    with quorate.sync.connect(cluster.url, user="admin", password=ADMIN_PASSWORD, timeout=90) as admin:
        for node in map(cluster.add_node, (4, 5)):
            node.start()
            cluster.wait(node.status, "new node")
            words = (b"MEMBERS", b"ADD", b"%d" % node.number, node.peer.encode(), node.redis.encode())
            admin._loop.run(admin._inner.executor.admin(list(words)))

    moving = command("cluster", "move", "keys", "shop-keys")
    first_line = moving.stdout.readline()
    cluster.wait_for_leader().end(signal.SIGKILL)
    expect_in_time(moving.poll() is None, "a failure during the move")
    assert first_line.startswith("copying")
    assert "has the keys now" in output_of(moving)
    assert "has the keys now" in output_of(command("cluster", "move", "keys", "shop-tables"))
    with quorate.sync.connect(cluster.url, timeout=60) as db:
        sold_count = quorate.sql.open(db, "shop").execute("SELECT count(*) FROM orders").fetchone()[0]
        while seller.orders[-1] < sold_count + 5:
            seller.wait_for(1)
        orders += seller.stop()

        assert orders == list(range(1, len(orders) + 1))
        assert output_of(launch(shop, "audit", url=cluster.url)) == f"{len(orders)} orders, all paid and mailed once\n"
        assert len(list(db.ranges("shop-keys").scan("item:"))) == ITEM_COUNT
        assert int(db.ranges("shop-keys").get("revenue")) == 7 * len(orders)
        assert db.ranges("shop-tables").get("head")
        assert quorate.sql.names(db) == ["shop"]
