"""No user can take all sessions of the port, and every user of a database can create it."""

import contextlib
import socket

import psycopg
import pytest
import redis

from quorate.sim.postgres.backend import message
from tests.contract.conftest import ADMIN_PASSWORD, RealCluster
from tests.contract.port.nodes import connect, start_with_ports, state_of, url_of

pytestmark = [pytest.mark.real, pytest.mark.slow]

SETTINGS = """[limits]
postgresql_session_count_max = 4
postgresql_process_count_max = 2
[access.users]
shop = "on >tea +@read +@write +@connection +@transaction database=shop"
one = "on >pie +@read +@write +@connection +@transaction database=postgres maxconnections=1"
charts = "on >pie +@read +@connection database=postgres maxconnections=3"
mail = "on >ink +@read +@write +@connection +@transaction queue=mail"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = RealCluster(tmp_path_factory.mktemp("sessions"), 1, extra=SETTINGS)
    try:
        yield start_with_ports(cluster)
    finally:
        cluster.stop()
    assert "Traceback" not in cluster.nodes[1].text()


def wait_for_sessions(cluster, count):
    cluster.wait(lambda: cluster.nodes[1].status()["counters"]["postgresql_sessions"] == count, f"{count} sessions")


@pytest.fixture
def session(cluster):
    wait_for_sessions(cluster, 0)
    with contextlib.ExitStack() as stack:
        yield lambda login="default", database="postgres": stack.enter_context(
            contextlib.closing(connect(url_of(cluster.nodes[1], database, login)))
        )


def test_maxconnections_counts_sessions_and_administrators_have_a_reserve(cluster, session):
    charts = [session("charts:pie") for _ in range(3)]
    with pytest.raises(psycopg.OperationalError, match='too many connections for role "charts"'):
        session("charts:pie")
    session()
    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        session()
    for _ in range(3):
        assert state_of(session(f"admin:{ADMIN_PASSWORD}"), "SELECT 1") is None
    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        session(f"admin:{ADMIN_PASSWORD}")
    assert [state_of(connection, "SELECT 1") for connection in charts] == [None] * 3


def test_the_port_does_not_use_up_maxconnections_with_its_own_connections(cluster, session):
    """Each process of the port logs in to the Redis port as the user, and keeps that client for a while."""
    for number in range(3):
        connection = session("one:pie")
        connection.execute(f"CREATE TABLE own_{number} AS SELECT now()")
        connection.close()
        wait_for_sessions(cluster, number)
        session()  # so that the next session goes to the other process
    with redis.Redis.from_url(f"redis://one:pie@{cluster.nodes[1].redis}") as client:
        assert client.ping()
        forged = redis.Redis.from_url(f"redis://{cluster.nodes[1].redis}")
        with forged, pytest.raises(redis.RedisError, match="max number of clients"):
            forged.execute_command("HELLO", "2", "AUTH", "one", "pie", "SETNAME", "postgresql-port:guess")
    with redis.Redis.from_url(f"redis://{cluster.nodes[1].redis}") as client:
        assert {row["name"] for row in client.client_list()} == {"", "postgresql-port"}


@pytest.mark.parametrize(
    "query",
    [
        "SELECT pg_sleep(600)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n",
        "SELECT pg_advisory_lock(1)",
    ],
)
@pytest.mark.parametrize("last_words", [b"", message(b"X", b"")])
def test_the_query_of_a_client_that_has_left_ends(cluster, session, query, last_words):
    session().execute("SELECT pg_advisory_lock(1)")
    with socket.create_connection(("127.0.0.1", cluster.nodes[1].postgresql.port), 20) as raw:
        raw.sendall(message(b"", b"\0\3\0\0user\0default\0database\0postgres\0\0"))
        received = b""
        while not received.endswith(message(b"Z", b"I")):
            received += raw.recv(1_000) or pytest.fail(str(received))
        raw.sendall(message(b"Q", query.encode() + b"\0") + last_words)
    wait_for_sessions(cluster, 1)


@pytest.mark.parametrize("database", ["postgres", "template1"])
def test_a_user_creates_and_drops_its_database_from_one_that_it_may_not_read(session, database):
    session().execute("CREATE TABLE IF NOT EXISTS secret AS SELECT 1 AS a")
    entrance = session("shop:tea", database)
    entrance.execute("SELECT pg_catalog.set_config('search_path', '', false), version(), now()")
    assert entrance.execute("SELECT current_database(), current_user").fetchall() == [(database, "shop")]
    assert entrance.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall() == []
    entrance.execute("DISCARD ALL").execute("SET default_transaction_read_only = off")
    assert state_of(entrance, "SELECT * FROM secret") == "42P01"
    assert state_of(entrance, "CREATE TABLE t (a int)") == "25006"
    assert state_of(entrance, "CREATE DATABASE other") == "42501"
    entrance.execute("CREATE DATABASE shop")
    session("shop:tea", "shop").execute("CREATE TABLE t (a int)")
    entrance.execute("DROP DATABASE shop WITH (FORCE)")
    with pytest.raises(psycopg.OperationalError, match="permissions"):
        session("mail:ink", database)
