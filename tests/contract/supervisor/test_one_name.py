"""What each documented driver does with one name for all machines, of which the first is switched off."""

import asyncio
import json
import re
import ssl
import subprocess
import sys
from urllib.parse import urlsplit

import asyncpg
import psycopg
import psycopg2
import pytest
import redis
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool

from quorate import sync
from quorate.node.process.provisioning import set_dns_name
from quorate.postgresql import host_order
from quorate.sqlalchemy import follow_primary, internals
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import new_rig

pytestmark = [pytest.mark.real, pytest.mark.long]

NAME = "db.test"
# The first is the address of no machine. The last is that of the primary.
RECORD = [9, 1, 2, 3]
DJANGO = """
import json, django
from django.conf import settings
{printed}
settings.configure(DATABASES=DATABASES, INSTALLED_APPS=["quorate.django"])
django.setup()
from django.db import connection
from quorate.postgresql.host_order import peer_of
peers = []
for _ in range(2):
    connection.ensure_connection()
    peers.append(peer_of(connection.connection.fileno()))
    connection.close()
print(json.dumps(peers))
"""


@pytest.fixture(scope="module")
def rig():
    with new_rig(3, has_names=True) as rig:
        set_dns_name(rig.directory, NAME)
        rig.make_primary(rig.machines[3])
        rig.names.records[NAME] = RECORD
        rig.printed = rig.cli("quorate postgresql create shop")
        yield rig


def primary_of(rig):
    return host_of(rig.serving()[0].node)


@pytest.mark.parametrize("driver", [psycopg, psycopg2], ids=lambda driver: driver.__name__)
def test_libpq_passes_the_silent_address_and_accepts_the_certificate(rig, driver):
    url = rig.printed.split()[0]
    assert (urlsplit(url).hostname, "verify-full" in url) == (NAME, True)

    connection = driver.connect(url)

    assert host_order.peer_of(connection.fileno()) in map(host_of, RECORD[1:])
    connection.close()


def test_asyncpg_alone_uses_the_name_once_its_addresses_answer(rig, monkeypatch):
    async def main():
        connection = await asyncpg.connect(re.search(r'ASYNCPG_DATABASE_URL="(.*)"', rig.printed)[1])
        assert await connection.fetchval("SELECT 1") == 1
        await connection.close()

    monkeypatch.setitem(rig.names.records, NAME, RECORD[1:])
    asyncio.run(main())


def test_django_learns_the_address_of_the_primary(rig):
    printed = re.search(r"(?ms)^DATABASES.*?^}", rig.printed)[0]

    peers = json.loads(subprocess.check_output([sys.executable, "-c", DJANGO.format(printed=printed)]))

    assert peers[1] == primary_of(rig)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_sqlalchemy_learns_the_address_of_the_primary(rig, driver, monkeypatch):
    monkeypatch.setattr(host_order, "_orders", {})
    url = re.search(r'create_engine\("(.*?)"', rig.printed)[1].replace("+psycopg", f"+{driver}")
    engine = (create_async_engine if driver == "asyncpg" else create_engine)(url, poolclass=NullPool)
    follow_primary(engine)

    def peer_of(connection):
        assert connection.execute(text("SELECT 1")).scalar() == 1
        inner = connection.connection.driver_connection
        return host_order.peer_of((internals.socket_of(inner) if driver == "asyncpg" else inner).fileno())

    async def connect_with_asyncpg():
        async with engine.connect() as connection:
            return await connection.run_sync(peer_of)

    def connect():
        if driver == "asyncpg":
            return asyncio.run(connect_with_asyncpg())
        with engine.connect() as connection:
            return peer_of(connection)

    connect()
    assert connect() == primary_of(rig)


def test_asyncpg_still_refuses_a_name_that_the_certificate_lacks(rig, monkeypatch):
    monkeypatch.setitem(rig.names.records, "other.test", RECORD[1:])
    url = re.search(r'create_engine\("(.*?)"', rig.printed)[1].replace("+psycopg", "+asyncpg")
    follow_primary(engine := create_async_engine(url.replace(NAME, "other.test"), poolclass=NullPool))

    with pytest.raises(ssl.SSLCertVerificationError, match="not valid for 'other"):
        asyncio.run(engine.connect().start())


def test_the_clients_of_the_redis_port_pass_the_silent_address(rig):
    password, authority = (rig.directory / "password").read_text(), str(rig.directory / "ca.pem")
    assert f'"quorate://{NAME}:6380/shop"' in rig.cli("quorate security login shop")

    with sync.connect(f"quorate://{NAME}:6380", password=password, authority=authority, timeout=30) as db:
        db.put("key", "value")
    options = {"ssl": True, "ssl_ca_certs": authority, "ssl_check_hostname": True, "socket_connect_timeout": 5}
    with redis.Redis(NAME, 6380, password=password, **options) as client:
        assert client.get("key") == b"value"
