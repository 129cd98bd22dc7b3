"""A session has the rights of its user and no more, and what it may use of the node is limited."""

import contextlib
import random
import resource
import shutil
import socket
import subprocess
import sys
import tempfile

import psycopg
import pytest
import redis

import quorate.sql
import quorate.sync
from quorate.base.common.port_channel import PortSettings
from quorate.base.runtime import make_certificates, revoke_certificates
from quorate.sim.postgres.backend import message
from quorate.sql.port.messages import SessionEnd
from quorate.sql.port.sessions import check_plain_text
from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.port.nodes import children_of, connect, start_with_ports, state_of, url_of
from tests.contract.port.wire import SYNC, bind, comparable, exchange, parse

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_rights_hold_and_their_loss_reaches_open_sessions(make_cluster):
    cluster = start_with_ports(make_cluster(1, extra="[limits]\npostgresql_process_count_max = 1"))
    node = cluster.nodes[1]
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{node.redis}"))

        def set_user(rules):
            admin.execute_command("ACL", "SETUSER", *rules.split())

        def session(*login):
            return stack.enter_context(contextlib.closing(connect(url_of(node, *login))))

        session().execute("CREATE DATABASE shop").execute("CREATE DATABASE secret")
        owner = session("secret")
        owner.execute("CREATE TABLE t AS SELECT 1 AS a")
        set_user("shop on >one +@read +@write +@connection +@transaction database=shop database=copy queue=mail")
        set_user("reports on >two +@read +@connection database=shop database=secret")
        for login in ("shop:two", "stranger:one"):
            with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
                session("shop", login)
        with socket.create_connection(("127.0.0.1", node.postgresql.port), 20, ("127.0.0.7", 0)) as raw:
            raw.sendall(message(b"", b"\0\3\0\0user\0reports\0\0") + message(b"p", b"guess\0"))
            assert b"28P01" in b"".join(iter(lambda: raw.recv(200), b""))
        assert "127.0.0.7" in str(admin.execute_command("acl", "log")), "a guess counts against the client's address"
        for database in ("secret", "missing"):
            with pytest.raises(psycopg.OperationalError, match="permissions"):
                session(database, "shop:one")
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            session("copy", "shop:one")
        shop = session("shop", "shop:one")
        shop.execute("CREATE TABLE t AS SELECT current_user::text AS a; CALL quorate.put('mail', '1')")
        forbidden = [
            "CREATE DATABASE other",
            "DROP DATABASE secret WITH (FORCE)",
            "DELETE FROM t; CALL quorate.put('x', '1')",
        ]
        reports = session("shop", "reports:two")
        for text in [*forbidden, "CREATE DATABASE copy TEMPLATE secret"]:
            assert (state_of(shop, text), state_of(reports, text)) == ("42501", "42501"), text
        assert state_of(owner, "SELECT * FROM t") is None

        reports.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert reports.execute("SELECT * FROM t").fetchall() == [("shop",)]
        set_user("reports resetkeys")
        assert cluster.wait(lambda: state_of(reports, "SELECT * FROM t"), "refusal") == "42501"
        set_user("shop >three <one")
        cluster.wait(lambda: state_of(shop, "SELECT 1") and shop.closed, "end of the session")
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            session("shop", "shop:one")
        session().execute("DROP DATABASE secret WITH (FORCE)")
        assert state_of(owner, "SELECT 1") == "57P01"


def test_no_statement_reaches_a_file(url, tmp_path):
    path = tmp_path / "file"
    texts = [
        f"ATTACH '{path}' AS other",
        f"/**/ vacuum main/**/INTO'{path}'",
        f"COPY (SELECT 1) TO '{path}'",
        f"COPY (SELECT 1) TO PROGRAM 'touch {path}'",
        f"PRAGMA temp_store_directory = '{tmp_path}'",
        f"SELECT load_extension('{path}')",
        "SELECT fts3_tokenizer('simple')",
        "CREATE VIRTUAL TABLE v USING dbstat",
        f"SELECT * FROM pragma_temp_store_directory('{tmp_path}')",
        "SELECT * FROM pragma_hard_heap_limit(1)",
        "SELECT * FROM pragma_writable_schema(1)",
        "SELECT * FROM sqlite_dbpage",
        "DELETE FROM sqlite_schema",
    ]
    wrappers = [
        "{}",
        "SELECT 1; {}",
        "EXPLAIN ANALYZE {}",
        "PREPARE p AS {}; EXECUTE p",
        "COPY ({}) TO STDOUT",
        "DO $$ BEGIN {}; END $$",
        "DO $$ BEGIN EXECUTE $x${}$x$; END $$",
        "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $${}$$; SELECT f()",
        (
            "CREATE TABLE t (a int); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {}; RETURN NEW; END$$;"
            "CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f(); INSERT INTO t VALUES (1)"
        ),
    ]
    with connect(url) as connection:
        for text in (wrapper.format(one) for one in texts for wrapper in wrappers):
            assert (state_of(connection, text) or "ran")[:2] in ("42", "0A"), text
    assert not list(tmp_path.iterdir())


def test_tls_is_offered_and_the_certificate_that_the_redis_port_needs_is_needed(make_cluster, tmp_path):
    make_certificates(tmp_path, ["node-1", "client"])
    files = f'certificate = "{tmp_path}/node-1.pem"\nkey = "{tmp_path}/node-1.key"\nauthority = "{tmp_path}/ca.pem"'
    extra = f"[limits]\npostgresql_process_count_max = 1\n[tls]\n{files}\nredis = true"
    cluster = start_with_ports(make_cluster(1, extra=extra))
    url = url_of(cluster.nodes[1])
    for mode in ("disable", "require"):
        with pytest.raises(psycopg.OperationalError):
            connect(url, sslmode=mode)
    options = {"sslrootcert": "ca.pem", "sslcert": "client.pem", "sslkey": "client.key"}
    with connect(url, sslmode="verify-full", **{key: str(tmp_path / name) for key, name in options.items()}) as secured:
        assert state_of(secured, "CREATE TABLE t (a int)") is None
        revoke_certificates(tmp_path, ["client"])
        cluster.wait(lambda: state_of(secured, "SELECT 1") and secured.closed, "end of the session")


def test_a_password_without_tls_is_asked_for_only_on_loopback():
    settings = PortSettings(
        "", ("", "", ""), needs_tls=False, needs_certificate=False, memory_bytes_max=0, free_bytes_min=0
    )
    check_plain_text(settings, "::1", needs_password=True)
    check_plain_text(settings, "192.0.2.1", needs_password=False)
    with pytest.raises(SessionEnd, match="needs TLS"):
        check_plain_text(settings, "192.0.2.1", needs_password=True)


def test_strangers_and_their_garbage_do_not_keep_users_out(node, url):
    rng = random.Random(1)
    starts = [
        b"",
        b"\0\3\0\0user\0default\0",
        b"\0\3\0\2user\0default\0options\0-c",
        b"\x04\xd2\x16\x2e",
        b"\x04\xd2\x16\x2f",
    ]
    address = (node.postgresql.host, node.postgresql.port)
    with contextlib.ExitStack() as stack:
        idle = []
        for _ in range(270):
            idle.append(stack.enter_context(socket.create_connection(address, 20)))
            body = rng.choice(starts) + bytes(rng.choices(b"\0\0a=\xff", k=rng.randrange(9)))
            with socket.create_connection(address, 20) as raw, raw.makefile("rb") as answer:
                raw.sendall(rng.choice([len(body) + 4] * 4 + [0, 1 << 31]).to_bytes(4) + body)
                raw.shutdown(socket.SHUT_WR)
                assert b"XX000" not in answer.read()
        assert b"53300" in idle[0].recv(200)
        assert state_of(stack.enter_context(connect(url)), "SELECT 1") is None


def test_the_stacks_of_ended_sessions_leave_room_for_new_ones(make_cluster):
    """Together they are larger than the limit of memory, which falls when their threads end."""
    extra = f"[limits]\npostgresql_process_count_max = 1\npostgresql_memory_bytes_max = {256 << 20}"
    cluster = start_with_ports(make_cluster(1, extra=extra))
    node = cluster.nodes[1]
    with contextlib.ExitStack() as stack:
        for _ in range(40):
            stack.enter_context(socket.create_connection((node.postgresql.host, node.postgresql.port), 20))
        connect(url_of(node)).close()
        [pid] = children_of(node)

    cluster.wait(lambda: resource.prlimit(pid, resource.RLIMIT_DATA)[0] < 512 << 20, "a lower limit")

    with connect(url_of(node), connect_timeout=20) as connection:
        assert state_of(connection, "SELECT 1") is None
    assert children_of(node) == [pid]


def test_a_statement_cannot_take_the_memory_or_the_disk_of_the_node(make_cluster, tmp_path):
    reserve_bytes = shutil.disk_usage(tempfile.gettempdir()).total
    code = f"""from quorate.sql.port.resources import *
adjust_limits(PortSettings("", (), False, False, 1 << 30, {reserve_bytes}))
Path({str(tmp_path / "file")!r}).write_text("x")"""
    code = "from pathlib import Path\n" + code
    assert b"File too large" in subprocess.run([sys.executable, "-Bc", code], capture_output=True, check=False).stderr
    cluster = start_with_ports(make_cluster(1, extra=f"[limits]\npostgresql_memory_bytes_max = {128 << 20}"))
    with connect(url_of(cluster.nodes[1])) as connection:
        assert (
            state_of(connection, "SELECT string_agg(repeat('x', 9000000), '') FROM generate_series(1, 50)") == "53200"
        )
        assert state_of(connection, "SELECT 1") is None


def test_a_session_does_not_bring_back_a_database_that_another_client_has_dropped(node, url):
    with connect(url) as connection, quorate.sync.connect(f"quorate://{node.redis}") as db:
        quorate.sql.drop(db, connection.info.dbname)
        assert state_of(connection, "CREATE TABLE t (a int)") == "3D000"


def test_a_payload_keeps_its_numbers_or_is_refused(url):
    with connect(url) as connection:
        numbers = ["1.50", "0.10000000000000000001", "1e400", "1" * 21]
        assert [state_of(connection, "CALL quorate.put('q', %s)", [one]) for one in numbers] == [None, *["22003"] * 3]


def test_limits_of_a_session(url):
    with contextlib.closing(connect(url)) as connection:

        def errors(request):
            return [comparable(kind, body)[1] for kind, body in exchange(connection, request) if kind == b"E"]

        for opening, closing in [("(", ")"), ("(SELECT ", ")"), ("abs(", ")"), ("1 + ", "")]:
            assert state_of(connection, f"SELECT {opening * 40}1{closing * 40}") is None
            assert state_of(connection, f"SELECT {opening * 2_000}1{closing * 2_000}") == "54001"
        assert state_of(connection, "SELECT " + "," * 1_000_000) == "54000"
        assert errors(b"".join(parse("", f"s{number}") for number in range(10_001)) + SYNC) == ["54000"]
        assert errors(b"".join(bind(name="s1", portal=f"p{number}") for number in range(201)) + SYNC) == ["54000"]
        assert errors(b"Q" + (65 << 20).to_bytes(4)) == ["08P01"]


@pytest.mark.parametrize("options", [[], ["--data-only"], ["--schema-only", "--format=custom"]])
def test_pg_dump_fails_and_names_the_export(url, options):
    done = subprocess.run(["pg_dump", *options, url], capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"--export" in done.stderr
