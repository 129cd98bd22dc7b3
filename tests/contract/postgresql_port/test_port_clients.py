"""Drivers work through the port as they do with PostgreSQL."""

import asyncio
import os
import shutil
import signal
import socket
import ssl
import subprocess

import asyncpg
import msgspec
import psycopg
import pytest

from quorate.base.runtime import authority
from quorate.postgresql.port.messages import GSS_REQUEST, TLS_REQUEST
from tests.contract.postgresql_port.rig import (
    HOST,
    PASSWORD,
    PATIENCE_S,
    log_in,
    query,
    read_to_end,
    receive_message,
    startup_packet,
    wait_until,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

SLEEPERS = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


@pytest.fixture(params=["local", "forwarded", "forwarded without TLS"])
def port(request, make_port):
    options = {"has_tls": False} if "without" in request.param else {}
    primary = make_port(**options).route(1)
    return primary if request.param == "local" else make_port(**options).route(1, primary)


def start_tls(port, *, alpn=None):
    """Return a socket with TLS, which is direct if a list of protocols is given."""
    context = ssl.create_default_context(cafile=port.pair.authority)
    connection = port.open_socket(TLS_REQUEST if alpn is None else b"")
    if alpn is None:
        assert connection.recv(1) == b"S"
    else:
        context.set_alpn_protocols(alpn)
    return context.wrap_socket(connection, server_hostname=HOST)


def test_psycopg_copies_listens_pipelines_and_cancels(pair, port, threads):
    rows = [(number, os.urandom(500).hex()) for number in range(5_000)]
    with port.connect() as connection:
        connection.execute("CREATE TEMPORARY TABLE copied (id int, noise text); LISTEN news")
        with connection.cursor().copy("COPY copied FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
        with connection.cursor().copy("COPY copied TO STDOUT") as copy:
            assert [(int(number), noise) for number, noise in copy.rows()] == rows

        pair.admin.execute("NOTIFY news, 'hello'")
        assert [news.payload for news in connection.notifies(timeout=PATIENCE_S, stop_after=1)] == ["hello"]

        with connection.pipeline():
            cursors = [connection.execute("SELECT %s, %s", row) for row in rows[:500]]
        assert [cursor.fetchone() for cursor in cursors] == rows[:500]

        for cancel in (connection.cancel_safe, connection.cancel):  # with the TLS of the session, and plain
            sleep = threads.submit(connection.execute, "SELECT pg_sleep(60)")
            wait_until(lambda: pair.value(SLEEPERS))
            cancel()
            assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)


def test_asyncpg_copies_listens_and_cancels(port):
    async def use():
        connection = await asyncpg.connect(
            host=HOST, port=port.port, user="app", password=PASSWORD, database="postgres"
        )
        news = asyncio.Queue()
        await connection.add_listener("news", lambda *arguments: news.put_nowait(arguments[-1]))
        await connection.execute("CREATE TEMPORARY TABLE copied (id int); NOTIFY news, 'hello'")
        await connection.copy_records_to_table("copied", records=[(number,) for number in range(1_000)])
        with pytest.raises(TimeoutError):
            await connection.execute("SELECT pg_sleep(60)", timeout=0.2)
        results = await news.get(), await connection.fetchval("SELECT count(*) FROM copied")
        await connection.close()
        return results

    assert asyncio.run(asyncio.wait_for(use(), PATIENCE_S)) == ("hello", 1_000)


def test_psql_copies_and_is_interrupted(pair, port):
    command = [pair.programs.path("psql"), "-XAtq", psycopg.conninfo.make_conninfo(**port.options())]
    command += ["-c", "COPY (SELECT 42) TO STDOUT", "-c", "SELECT pg_sleep(60)"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as psql:
        wait_until(lambda: pair.value(SLEEPERS))
        psql.send_signal(signal.SIGINT)
        output, errors = psql.communicate(timeout=PATIENCE_S)

    assert output == "42\n"
    assert "canceling statement due to user request" in errors


def test_direct_tls_and_the_long_keys_of_protocol_3_2(pair, make_port, threads):
    if psycopg.pq.version() < 180_000:
        pytest.skip("needs libpq 18")
    port = make_port().route(1, make_port().route(1))
    with port.connect(sslnegotiation="direct", max_protocol_version="3.2") as connection:
        sleep = threads.submit(connection.execute, "SELECT pg_sleep(60)")
        wait_until(lambda: pair.value(SLEEPERS))
        connection.cancel_safe()

        assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
        assert connection.pgconn.full_protocol_version == (30_002 if pair.version >= 18 else 30_000)


def test_the_server_checks_the_password(port):
    with pytest.raises(psycopg.OperationalError, match='password authentication failed for user "postgres"'):
        port.connect(user="postgres", password="wrong")


def test_what_is_not_properly_encrypted_is_refused(make_port):
    port = make_port().route(1)

    with pytest.raises(psycopg.OperationalError, match="requires TLS"):
        port.connect(sslmode="disable", channel_binding="disable")
    assert b"unencrypted data" in read_to_end(port.open_socket(TLS_REQUEST + startup_packet()))
    assert b"requires the ALPN" in read_to_end(start_tls(port, alpn=["h2"]))
    assert b"invalid length" in read_to_end(port.open_socket(b"GET / HTTP/1.0\r\n\r\n"))
    twice = start_tls(port)
    twice.sendall(TLS_REQUEST)
    assert b"unsupported frontend protocol" in read_to_end(twice)


def test_without_a_certificate_all_encryption_is_declined(make_port):
    with make_port(has_tls=False).route(1).open_socket() as connection:
        for request in (GSS_REQUEST, TLS_REQUEST):
            connection.sendall(request)
            assert connection.recv(1) == b"N"
        connection.sendall(startup_packet())

        assert b"SCRAM-SHA-256" in receive_message(connection)


def test_a_client_that_has_ended_its_output_gets_its_answer(make_port):
    session, _ = log_in(make_port(has_tls=False).route(1, make_port(has_tls=False).route(1)))
    query(session, "SELECT pg_sleep(0.2), 'the answer'", until=None)
    session.shutdown(socket.SHUT_WR)

    assert b"the answer" in read_to_end(session)


def test_a_renewed_certificate_is_used_and_a_broken_one_is_not(pair, make_port, tmp_path):
    def served_certificate():
        with start_tls(port) as connection:
            return connection.getpeercert(binary_form=True)

    port = make_port().route(1)
    for name in ("ca.pem", "ca.key"):
        shutil.copy(pair.home / name, tmp_path)
    authority.issue(tmp_path, "node", [HOST], 60)
    setup = msgspec.structs.replace(port.setup, certificate=str(tmp_path / "node.pem"))
    old = served_certificate()
    with port.connect() as connection:
        port.send(setup)  # with the wrong key
        assert "keeps its old certificate" in wait_until(lambda: port.reports[-1].problem)
        assert served_certificate() == old

        port.send(msgspec.structs.replace(setup, key=str(tmp_path / "node.key")))
        wait_until(lambda: not port.reports[-1].problem)

        assert served_certificate() != old
        assert connection.execute("SELECT 42").fetchone() == (42,)


def test_the_port_follows_the_servers_lowest_version_of_tls(make_port):
    make_port().route(1).connect(ssl_max_protocol_version="TLSv1.2").close()
    port = make_port(settings={"ssl_min_protocol_version": "TLSv1.3"}).route(1)

    port.connect().close()
    with pytest.raises(psycopg.OperationalError, match="protocol version"):
        port.connect(ssl_max_protocol_version="TLSv1.2")
