"""TLS on the ports of a real node: whom it refuses, and how its certificates change."""

import asyncio
import contextlib
import gc
import shutil
import ssl

import pytest

import quorate
from quorate.base.runtime import Certificates, client_context, following_context, make_certificates, new_loop
from quorate.base.runtime.network import RealStreams
from quorate.client.wire import Connection
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.process.lifecycle import open_certificates
from quorate.node.process.running import serve_real
from quorate.node.server import Config, Listen
from quorate.node.server.config.schema import TLS

pytestmark = pytest.mark.real
EXPIRY = "certificate_expiry_time_seconds"
# A request, and a part of the response.
TALKS = {
    "peer": (b"\0" * 9, b"quorate"),
    "redis": (b"PING\r\n", b"PONG"),
    "http": (b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", b"200 OK"),
    "dns": (b"\0\x19id\1\0\0\1\0\0\0\0\0\0\7quorate\0\0\6\0\1", b"\7quorate"),
}


@pytest.fixture
def files(tmp_path):
    for owner in ("ours", "theirs"):
        make_certificates(tmp_path / owner, ["node-1", "client"], hosts=["127.0.0.1", "::1", "1st.example"])
    make_certificates(tmp_path / "ours", ["expired"], day_count=-0.5)
    return lambda name: (f"{tmp_path}/{name}.pem", f"{tmp_path}/{name}.key", f"{tmp_path}/ours/ca.pem")


@pytest.fixture
def node(tmp_path, files):
    tls = TLS(*files("ours/node-1"), redis=True, http=True, dns=True, etcd=True, optional_on=("http",))
    config = Config(1, str(tmp_path / "data"), {1: "127.0.0.1:1"}, listen=Listen(*["127.0.0.1:0"] * 5), tls=tls)
    certificates = open_certificates(config)
    with asyncio.Runner(loop_factory=new_loop) as runner:
        server = runner.run(serve_real(config, certificates))
        yield runner.run, server, certificates
        runner.run(server.stop())


async def open_ports(server, context):
    found = []
    for port, (request, response) in TALKS.items():
        address = getattr(server.node if port == "peer" else server, f"{port}_address")
        with contextlib.suppress(OSError, EOFError):
            reader, writer = await asyncio.open_connection(*address, ssl=context)
            try:
                writer.write(request)
                await reader.readuntil(response)
                found.append(port)
            finally:
                writer.transport.abort()
    return found


def test_every_port_refuses_plain_text_old_tls_and_missing_foreign_or_expired_certificates(node, files):
    run, server, _certificates = node
    old = client_context(*files("ours/client"))
    old.minimum_version = old.maximum_version = ssl.TLSVersion.TLSv1_2
    for context in (None, old, client_context(*files("theirs/client")), client_context(*files("ours/expired"))):
        assert run(open_ports(server, context)) == []
    assert run(open_ports(server, client_context("", "", files("")[2]))) == ["http"]
    assert run(open_ports(server, client_context(*files("ours/client")))) == list(TALKS)
    run(server.node.env.network.listen(server.dns_address, print)).close()  # the node has no UDP socket


def test_the_etcd_port_accepts_older_clients_and_prefers_http_1(node, files):
    run, server, _certificates = node
    context = client_context(*files("ours/client"))
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    for offered in (["h2"], ["h2", "http/1.1"]):
        context.set_alpn_protocols(offered)
        _reader, writer = run(asyncio.open_connection(*server.etcd_address, ssl=context))
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == offered[-1]
        writer.transport.abort()


def test_unfinished_handshakes_cannot_use_up_the_files_of_a_node(node, files, monkeypatch):
    run, server, _certificates = node
    monkeypatch.setattr("quorate.base.runtime.network.HANDSHAKE_COUNT_MAX", 2)

    async def attack():
        addresses = [server.node.peer_address, *[server.redis_address] * 4]
        idle = [await asyncio.open_connection(*address) for address in addresses]
        assert await open_ports(server, client_context(*files("ours/client"))) == list(TALKS)
        assert [reader.at_eof() for reader, _writer in idle[:4]] == [False, True, True, True]
        for _reader, writer in idle:
            writer.close()

    run(attack())


def test_closed_connections_are_not_kept_with_their_buffers(node, files, caplog):
    caplog.set_level("ERROR", "quorate.links")  # pytest would keep each warning, with its connection
    run, server, _certificates = node
    context = client_context(*files("ours/client"))

    def held_count():
        gc.collect()
        return sum(isinstance(found, ssl.SSLObject) and found.server_side for found in gc.get_objects())

    before_count = held_count()
    for _ in range(10):
        assert run(open_ports(server, context)) == list(TALKS)

    assert held_count() - before_count <= 2 * len(TALKS)


def test_a_lost_connection_of_a_client_frees_its_buffers_while_it_is_still_referenced(node, files):
    run, server, _certificates = node
    context = client_context(*files("ours/client"))

    def held_count():
        gc.collect()
        return sum(isinstance(found, ssl.SSLObject) and found.context is context for found in gc.get_objects())

    async def open_and_lose():
        connection, lost = await Connection.open(RealStreams(), server.redis_address, tls=context), asyncio.Event()
        assert held_count() == 1
        connection.on_lost = lost.set
        connection.close()
        await lost.wait()
        return connection

    connection = run(open_and_lose())

    assert (connection.is_open, held_count()) == (False, 0)


def test_a_removed_authority_is_refused_without_a_restart(node, files, tmp_path):
    run, server, certificates = node
    running_client = following_context("", "", files("")[2])
    shutil.copy(tmp_path / "theirs/ca.pem", tmp_path / "ours/ca.pem")
    with pytest.raises(UsageError, match="does not belong"):
        make_certificates(tmp_path / "ours", ["node-1"], renews=True)
    assert certificates.load(files("theirs/node-1"), ["redis"])
    assert run(open_ports(server, client_context(*files("ours/client")))) == []
    assert run(open_ports(server, client_context(*files("theirs/client")))) == list(TALKS)

    assert run(open_ports(server, running_client)) == ["redis"]

    async def put():
        async with quorate.connect(f"quorate://{server.redis_address}", authority=files("")[2], timeout=120) as db:
            return await db.put("k", "v")

    assert run(put())


def test_unusable_files_keep_the_previous_certificate(files, tmp_path):
    certificates, good = Certificates(("node-1", "1st.example")), files("ours/node-1")
    assert [certificates.load(good, ()) for _ in range(2)] == [True, False]
    context, expiry = certificates.context("peer").newest(), certificates.numbers[EXPIRY]
    make_certificates(tmp_path / "ours", ["elsewhere"])
    for bad, message in [
        (files("missing"), "cannot read"),
        ((good[0], *files("ours/client")[1:]), "mismatch"),
        ((*good[:2], good[1]), "cannot use"),
        (files("theirs/node-1"), "not valid under"),
        (files("ours/elsewhere"), "1st.example"),
        (files("ours/client"), "must be node-1"),
    ]:
        for _attempt in range(2):
            with pytest.raises(ConfigError, match=message):
                certificates.load(bad, ())
    make_certificates(tmp_path / "ours", ["node-1"], day_count=-0.5, renews=True)
    with pytest.raises(ConfigError, match="has expired"):
        certificates.load(good, ())
    assert certificates.context("peer").newest() is context
    assert certificates.numbers == {EXPIRY: expiry, "tls_reload_failed": 1}
    make_certificates(tmp_path / "ours", ["node-1"], day_count=900, renews=True)
    assert certificates.load(good, ())
    assert certificates.numbers == {EXPIRY: pytest.approx(expiry + 75 * 86_400, abs=3_600), "tls_reload_failed": 0}
