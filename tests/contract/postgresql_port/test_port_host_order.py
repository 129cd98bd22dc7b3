"""Django and SQLAlchemy wait for a silent port once, and then go to the primary's port."""

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
import time

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

from quorate.postgresql.urls import sqlalchemy_url
from quorate.sqlalchemy import follow_primary, internals
from quorate.sqlalchemy.ticket_source import _UnpooledConnection
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

DJANGO = """
import json, os, sys
import django
from django.conf import settings
from django.db import close_old_connections, connection

settings.configure(DATABASES={"default": json.loads(sys.argv[1])}, INSTALLED_APPS=["quorate.django"])
django.setup()
for _child in range(2):
    if os.fork() == 0:
        for _task in range(3):
            connection.ensure_connection()
            print(connection.connection.info.port, connection.connection.info.backend_pid, flush=True)
            close_old_connections()
        os._exit(0)
    os.wait()
"""

POOL_OF_DJANGO = f"""{DJANGO.partition("for _child")[0]}
connection.settings_dict["CONN_MAX_AGE"] = 0
connection.settings_dict["OPTIONS"]["pool"] = {{"min_size": 1, "max_size": 1}}
for _request in range(3):
    connection.ensure_connection()
    print(connection.connection.info.port, connection.connection.info.backend_pid)
    close_old_connections()
"""

TICKETS_OF_DJANGO = f"""{DJANGO.partition("for _child")[0]}
from types import SimpleNamespace
from quorate.django.tickets.source import _OwnConnection
print(_OwnConnection(SimpleNamespace(alias="default", is_postgresql=True))._connect().connection.info.port)
"""


class Site:
    """Three hosts: one that never answers, the port of a standby, and that of the primary."""

    def __init__(self, make_port, silent):
        self.primary = make_port().route(1)
        self.standby = make_port().route(1, self.primary)
        self.ports = [silent.getsockname()[1], self.standby.port, self.primary.port]
        self.options = {"connect_timeout": 2, "tcp_user_timeout": 10_000, "keepalives_idle": 3}
        self.options |= {"sslmode": "verify-full", "sslrootcert": str(self.primary.pair.authority)}
        self._silent = silent

    def url(self, driver):
        addresses = [f"{HOST}:{port}" for port in self.ports]
        return sqlalchemy_url(f"app:{PASSWORD}", addresses, "postgres", self.options).replace("psycopg", driver)

    def run_django(self, program, *, is_in_options=False):
        place = {"HOST": ",".join([HOST] * 3), "PORT": ",".join(map(str, self.ports)), "OPTIONS": dict(self.options)}
        if is_in_options:
            place["OPTIONS"] |= {"port": place.pop("PORT")}
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app", "PASSWORD": PASSWORD}
        command = [sys.executable, "-c", program, json.dumps(database | place | {"CONN_MAX_AGE": None})]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=True)

    def wait_count(self):
        """Return how many connections have waited for the silent host."""
        self._silent.setblocking(False)
        count = 0
        while True:
            try:
                self._silent.accept()[0].close()
            except BlockingIOError:
                return count
            count += 1


@pytest.fixture
def site(make_port):
    with socket.create_server((HOST, 0)) as silent:
        yield Site(make_port, silent)


@pytest.mark.parametrize("is_in_options", [False, True])
def test_the_children_of_a_django_process_wait_for_a_lost_machine_once(site, is_in_options):
    done = site.run_django(DJANGO, is_in_options=is_in_options)

    sessions = dict.fromkeys(done.stdout.splitlines())
    ports = [int(session.split()[0]) for session in sessions]
    assert ports == [site.standby.port, site.primary.port, site.primary.port], done.stderr
    assert site.wait_count() == 1


def test_the_pool_of_django_keeps_only_a_connection_that_goes_straight_to_the_primary(site):
    done = site.run_django(POOL_OF_DJANGO)

    sessions = dict.fromkeys(done.stdout.splitlines())
    assert [int(session.split()[0]) for session in sessions] == [site.standby.port, site.primary.port]
    assert not done.stderr


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_an_engine_waits_for_a_lost_machine_once(site, driver):
    engine = sqlalchemy.create_engine(site.url(driver), poolclass=sqlalchemy.NullPool)
    follow_primary(engine)
    follow_primary(engine)
    ports = []
    for _ in range(3):
        with engine.connect() as connection:
            ports.append(connection.connection.driver_connection.info.port)

    assert ports == [site.standby.port, site.primary.port, site.primary.port]
    assert site.wait_count() == 1


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_a_pool_keeps_only_a_connection_that_goes_straight_to_the_primary(site, driver):
    def backends_of(engine):
        follow_primary(engine)
        found = []
        for _ in range(3):
            with engine.connect() as connection:
                found.append(connection.exec_driver_sql("SELECT pg_backend_pid()").scalar())
        engine.dispose()
        return found

    if driver == "asyncpg":
        first, second, third = asyncio.run(
            greenlet_spawn(backends_of, create_async_engine(site.url(driver)).sync_engine)
        )
    else:
        first, second, third = backends_of(sqlalchemy.create_engine(site.url(driver)))

    assert first != second == third


def test_the_connections_for_tickets_go_straight_to_the_primary(site):
    follow_primary(engine := sqlalchemy.create_engine(site.url("psycopg")))
    with contextlib.closing(_UnpooledConnection(engine)) as own:
        own.run("SELECT 1")
        assert own._connection.driver_connection.info.port == site.primary.port
    assert int(site.run_django(TICKETS_OF_DJANGO).stdout) == site.primary.port


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_an_asynchronous_engine_takes_the_same_url_and_its_timeouts(site, driver):
    async def place_of(engine):
        async with engine.connect() as connection:
            inner = (await connection.get_raw_connection()).driver_connection
            descriptor = internals.socket_of(inner).fileno() if driver == "asyncpg" else inner.fileno()
            with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as own:
                assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 10_000
                assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 3
                return own.getpeername()[1]

    async def main():
        engine = create_async_engine(site.url(driver), poolclass=sqlalchemy.NullPool)
        follow_primary(engine)
        return [await place_of(engine) for _ in range(3)]

    assert asyncio.run(main()) == [site.standby.port, site.primary.port, site.primary.port]
    assert site.wait_count() == 1


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_a_request_to_a_frozen_machine_ends_when_another_primary_serves_and_not_before(make_port, threads, driver):
    def request(connection):
        is_connected.append(True)
        with pytest.raises(sqlalchemy.exc.DBAPIError):
            connection.exec_driver_sql("SELECT pg_sleep(600)")
        connection.rollback()
        return connection.exec_driver_sql("SELECT 42").scalar()

    async def request_from_loop():
        follow_primary(engine := create_async_engine(url, poolclass=sqlalchemy.NullPool))
        async with engine.connect() as connection:
            return await connection.run_sync(request)

    def run():
        if driver == "asyncpg":
            return asyncio.run(request_from_loop())
        follow_primary(engine := sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool))
        with engine.connect() as connection:
            return request(connection)

    old, is_connected = make_port(has_tls=False).route(1), []
    other = make_port(has_tls=False).route(1, old)
    # Without a timeout, a new connection that tried the frozen machine first would never return.
    url = sqlalchemy_url(f"app:{PASSWORD}", [old.address, other.address], "postgres", {"connect_timeout": 600})
    url = url.replace("psycopg", driver)
    answer = threads.submit(run)
    wait_until(lambda: is_connected)
    with old.frozen():
        time.sleep(2)
        assert not answer.done()

        other.route(2)

        assert answer.result(PATIENCE_S) == 42
