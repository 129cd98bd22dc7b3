"""redis-py's Sentinel client on real nodes."""

import signal

import pytest
import redis
from redis.sentinel import Sentinel

from tests.contract.conftest import ADMIN_PASSWORD

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_redis_py_logs_in_and_follows_a_failover(make_cluster):
    cluster = make_cluster()
    for node in cluster.nodes.values():
        node.path.write_text('password = "secret"\nsentinel_names = ["cache"]\n' + node.path.read_text())
    cluster.start()
    addresses = {number: ("127.0.0.1", int(node.redis.rpartition(":")[2])) for number, node in cluster.nodes.items()}
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(*addresses[1]).execute_command("SENTINEL", "MASTERS")
    admin = redis.Redis(*addresses[1], username="admin", password=ADMIN_PASSWORD)
    admin.execute_command("ACL", "SETUSER", "reader", "on", ">words", "+@connection")
    login = {"username": "reader", "password": "words", "socket_timeout": 30, "retry": None}
    sentinel = Sentinel(addresses.values(), min_other_sentinels=2, sentinel_kwargs=login, password="secret")

    def finds(node):
        try:
            return sentinel.discover_master("cache") == addresses[node.number]
        except redis.ConnectionError:
            return False

    old = cluster.wait_for_leader()
    cluster.wait(lambda: finds(cluster.wait_for_leader()), "master")
    master = sentinel.master_for("cache")
    assert master.set("k", "before")
    assert sentinel.slave_for("test", protocol=2).get("k") == b"before"
    old.end(signal.SIGKILL)
    cluster.wait(lambda: finds(cluster.wait_for_leader(but=old.number)), "new master")
    assert master.set("k", "after", get=True) == b"before"
    cluster.wait(lambda: len(sentinel.discover_slaves("any name")) == 1, "one live replica")
