"""A PostgreSQL database whose owner is not a superuser, and a Redis."""

import subprocess
import time

import psycopg
import pytest
import redis

from quorate.lab.processes import program
from tests.contract.postgresql.server import installation, new_database
from tests.contract.test_store_against_redis import is_listening


@pytest.fixture
def url():
    query = installation().control.query
    if not query("SELECT 1 FROM pg_roles WHERE rolname = 'shop'"):
        query("CREATE ROLE shop LOGIN CREATEDB")
    with new_database() as found:
        query(f"ALTER DATABASE {psycopg.conninfo.conninfo_to_dict(found)['dbname']} OWNER TO shop")
        yield found.replace("//postgres@", "//shop@")


@pytest.fixture
def sql(url):
    """Run a statement in a database with two accounts."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE TABLE account (id serial PRIMARY KEY, balance int NOT NULL)")
        connection.execute("INSERT INTO account (balance) VALUES (0), (0)")
        yield connection.execute


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    path = tmp_path_factory.mktemp("redis") / "s"
    command = [program("redis-server", package="redis-server"), "--port", "0", "--unixsocket", path, "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=path.parent) as server:
        try:
            while not is_listening(path):
                assert server.poll() is None, "redis-server did not start"
                time.sleep(0.01)
            yield f"unix://{path}?db=1"
        finally:
            server.terminate()


@pytest.fixture
def keys(redis_url):
    with redis.Redis.from_url(redis_url) as client:
        client.flushall()
        yield client
