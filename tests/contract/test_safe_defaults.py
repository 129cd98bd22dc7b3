"""A node with TLS and users: errors for wrong settings, revocation, the ports of programs, and quotas in SQL."""

import asyncio
import shutil
import socket
import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace

import quorate
import quorate.sync
from quorate import sql
from quorate.base.env import Address
from quorate.base.runtime import make_certificates, revoke_certificates
from quorate.client import WrongSettings
from quorate.kernel.errors import ConnectionLost, Refused, Unreachable, UsageError
from quorate.node.server.config.quotas import Quotas
from quorate.services.rpc import Call, Channels
from tests.contract.test_tls_ports import files, node  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow]
# ruff: noqa: F811


def login(paths):
    return dict(zip(("certificate", "key", "authority"), paths, strict=True))


async def get(address, **options):
    async with quorate.connect(f"quorate://{address}", timeout=300, **options) as db:
        return await db.get("k")


def test_wrong_settings_are_reported_without_waiting(node, files, tmp_path):
    run, server, _ = node
    at, good = server.redis_address, login(files("ours/client"))
    for address, options, cause in (
        (at, good | {"authority": f"{tmp_path}/theirs/ca.pem"}, "must be the ca.pem"),
        (f"localhost:{at.port}", good, "not valid for 'localhost'"),
        (at, {}, "requires TLS"),
        (at, {"authority": good["authority"]}, "client certificate"),
        (at, login(files("ours/expired")), "client certificate"),
    ):
        with pytest.raises(WrongSettings, match=cause):
            run(get(address, **options))
    with pytest.raises(Refused, match="username-password"):
        run(get(at, user="ann", password="wrong", **good))

    def use_sql():
        with quorate.sync.connect(f"quorate://{at}") as db, closing(sql.open(db, "a", isolation="read committed")) as a:
            a.execute("CREATE TABLE t (v)")

    with pytest.raises((sqlite3.Error, WrongSettings), match="requires TLS") as error:
        run(asyncio.to_thread(use_sql))
    assert "in time" not in str(error.value)


def test_a_plain_port_and_an_unknown_host_are_reported_too(files, tmp_path, monkeypatch):
    def unknown(*_args):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    async def main():
        async with quorate.join(tmp_path / "n", name="n", node=1, peers={1: "127.0.0.1:0"}, redis="127.0.0.1:0") as db:
            with pytest.raises(WrongSettings, match="does not use TLS"):
                await get(at := db.server.redis_address, **login(files("ours/client")))
            monkeypatch.setattr(socket, "getaddrinfo", unknown)
            with pytest.raises(WrongSettings, match="name is not known"):
                await get(f"localhost:{at.port}")
            assert await get(f"localhost:{at.port},{at}") is None

    asyncio.run(main())


def test_a_revocation_ends_connections_and_covers_earlier_certificates_of_the_key(node, files, tmp_path):
    (run, server, certificates), ours = node, tmp_path / "ours"
    at = server.redis_address
    for suffix in ("pem", "key"):
        shutil.copy(ours / f"client.{suffix}", tmp_path / f"stolen.{suffix}")
    make_certificates(ours, ["client"], renews=True)
    with pytest.raises(UsageError, match="nothing was revoked"):
        revoke_certificates(ours, ["../theirs/client"])

    async def connection(name):
        async with quorate.connect(f"quorate://{at}", **login(files(name))) as db:
            return await db.executor.connect_to(at)

    async def main():
        await get(at, **login(files("ours/client")))
        thief, other = await connection("stolen"), await connection("ours/node-1")
        revoke_certificates(ours, ["client"])
        revoke_certificates(ours, ["expired"])
        certificates.load(files("ours/node-1"), ())
        certificates.close_revoked()
        assert len(certificates._connections) == 2, "closed connections are forgotten"
        assert await other.request([b"PING"]) == b"PONG"
        other.close()
        with pytest.raises((ConnectionLost, Unreachable)):
            await thief.request([b"PING"])
        make_certificates(ours, ["client"], renews=True)
        assert (ours / "client.key").read_bytes() != (tmp_path / "stolen.key").read_bytes()
        assert await get(at, **login(files("ours/client"))) is None
        with pytest.raises(WrongSettings, match="client certificate"):
            await get(at, **login(files("stolen")))
        revoke_certificates(ours, ["node-1"])
        with pytest.raises(WrongSettings, match="certificate revoked"):
            await get(at, **login(files("ours/client")))

    run(main())


class Greeter:
    async def greet(self) -> str:
        return "hello"


def test_the_port_of_a_program_has_the_tls_of_its_connection(node, files):
    run, server, _ = node

    async def main():
        async with (
            quorate.connect(f"quorate://{server.redis_address}", **login(files("ours/client"))) as db,
            db.expose("greeter", Greeter(), drain=0, meta={"long": "x" * 880}) as exposed,
        ):
            assert await db.service("greeter").client(Greeter).greet() == "hello"
            key, at = db.service("greeter")._key_of(exposed.instance.id), Address("127.0.0.1", exposed.instance.port)
            for change, cause in (({"pin": ""}, "broke"), ({"pin": "0"}, "registered one"), ({"secret": ""}, "login")):
                with pytest.raises((Unreachable, ConnectionLost), match=cause):
                    await Channels(db).call(at, Call("greeter", "greet", b"{}"), key=replace(key, **change))

    run(main())


@pytest.mark.parametrize("options", [{}, {"isolation": "read committed"}])
@pytest.mark.parametrize("keyspace", ["", "wide"])
def test_a_database_stays_within_its_quota(tmp_path, options, keyspace):
    def work(url, set_quota):
        with quorate.sync.connect(url) as db:
            source = db.ranges(keyspace) if keyspace else db
            shop, free = (sql.open(source, name, isolation_level=None, **options) for name in ("shop", "free"))
            for one in (shop, free):
                one.execute("CREATE TABLE t (v)")
            set_quota("200kb")
            for size in (5_000_000, 20_000):
                with pytest.raises(sqlite3.OperationalError, match="database shop would exceed its quota"):
                    for _ in range(20):
                        shop.execute("INSERT INTO t VALUES (randomblob(?))", [size])
            assert 44 < shop.execute("PRAGMA page_count").fetchone()[0] <= 50
            assert len(list(source.scan("quorate:sql:{shop}"))) < 150, "the large commit has left no pages"
            free.execute("INSERT INTO t VALUES (randomblob(300000))")
            set_quota("50kb")
            for statement in ("DELETE FROM t", "VACUUM", "INSERT INTO t VALUES (1)"):
                shop.execute(statement)
            shop.close()
            free.close()

    async def main():
        loop, more = asyncio.get_running_loop(), {"keyspaces": {"wide": {"placement": {"by": "range"}}}}
        async with quorate.join(
            tmp_path, name="n", node=1, peers={1: "127.0.0.1:0"}, redis="127.0.0.1:0", **more
        ) as db:

            async def reload(size):
                db.server.reconfigure(replace(db.node.config, quotas=Quotas({"*": size, "free": 0})))

            url = f"quorate://{db.server.redis_address}"
            await asyncio.to_thread(
                work, url, lambda size: asyncio.run_coroutine_threadsafe(reload(size), loop).result()
            )

    asyncio.run(main())
