"""A real node whose file has no password joins a closed cluster."""

import urllib.error
import urllib.request

import psycopg
import pytest
import redis

from quorate.base.runtime import free_address
from tests.contract.port.nodes import connect, url_of

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_it_serves_no_stranger_and_members_add_names_what_is_missing(make_cluster, quorate_command):
    closed = '[access]\nhttp_login = ["registry"]\n[access.users]\ndefault = ">secret"'
    cluster = make_cluster(1, extra=closed)
    cluster.start()
    new = cluster.add_node(2)
    cluster.write_config(new, join=True, extra="")
    new.postgresql, etcd = free_address(), free_address()
    ports = f'[listen]\npostgresql = "{new.postgresql}"\netcd = "{etcd}"'
    new.path.write_text(new.path.read_text().replace("[listen]", ports))
    new.start()
    cluster.wait(new.status, "start")
    added = quorate_command("cluster", "members", "add", "2", new.peer, new.redis, "--at", cluster.nodes[1].redis)
    assert added.returncode == 0
    assert "the file of node 2 lacks password, access.http_login;" in added.stderr
    with redis.Redis.from_url(f"redis://{new.redis}") as stranger, pytest.raises(redis.AuthenticationError):
        stranger.get("a")
    with pytest.raises(psycopg.OperationalError, match="no password supplied"):
        connect(url_of(new))
    for url, body, words in (
        (f"http://{new.http}/services", None, "send a user"),
        (f"http://{etcd}/v3/kv/range", b'{"key": "YQ=="}', "user name is empty"),
    ):
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(url, body, timeout=20)
        with refusal.value as response:
            assert words in response.read().decode()
    with connect(url_of(new, login="default:secret")) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
