"""`quorate up --run-postgresql` and `quorate postgresql`, as a developer uses them on one machine."""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import asyncpg
import psutil
import psycopg
import pytest
import sqlalchemy

from quorate.base.runtime import free_address
from quorate.base.system.operating_system import is_port_taken
from quorate.lab.processes.children import die_with_parent
from quorate.postgresql.programs import Programs
from tests.contract.supervisor.rig import send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def free_ports():
    """Return the first of three."""
    while True:
        first = free_address().port
        if not any(is_port_taken("127.0.0.1", first + place) for place in (1, 2)):
            return first


def quorate(*arguments, status=0, **options):
    command = [sys.executable, "-m", "quorate", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **options)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture
def directory():
    Programs()
    with tempfile.TemporaryDirectory(prefix="quorate-up-") as name:
        os.chmod(name, 0o755)
        yield Path(name)


@contextlib.contextmanager
def up(data, *options):
    """Yield what the command has printed."""
    log = data.with_suffix(".out")
    command = [sys.executable, "-m", "quorate", "up", "--dir", data, *map(str, options)]
    with (
        log.open("w") as output,
        subprocess.Popen(command, stdout=output, stderr=output, preexec_fn=die_with_parent) as process,
    ):
        try:
            wait_until(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield log.read_text()
        finally:
            process.terminate()
    assert process.returncode == 0


def url_in(output):
    [url] = re.findall(r"postgresql://\S+", output)
    return url


def test_up_serves_through_a_failover_and_creates_databases_for_any_driver(directory):
    port, first = free_ports(), free_ports()
    admin = ["--at", f"127.0.0.1:{port}", "--admin-password", f"@{directory}/data/admin-password"]
    with up(directory / "data", "--run-postgresql", "--port", port, "--postgresql-port", first) as output:
        url = url_in(output)
        assert url.endswith(f"@127.0.0.1:{first},127.0.0.1:{first + 1},127.0.0.1:{first + 2}/app")
        with psycopg.connect(url, autocommit=True) as sql:
            assert sql.execute("SELECT rolsuper, rolcreatedb FROM pg_roles WHERE rolname = user").fetchone() == (
                False,
                True,
            )
            sql.execute("CREATE TABLE orders AS SELECT 7 AS id")
            postmaster = psutil.Process(sql.info.backend_pid).parent()
        send([postmaster, *postmaster.children()], signal.SIGKILL)

        def read_orders():
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url) as sql:
                return sql.execute("SELECT id FROM orders").fetchall()

        assert wait_until(read_orders) == [(7,)]

        assert "'no_such' is not installed" in quorate(
            "postgresql", "create", "shop", "--extension", "no_such", *admin, status=2
        )
        printed = quorate("postgresql", "create", "shop", "--extension", "pg_trgm,pg_buffercache", *admin)
        shop_url, _, code = printed.partition("\n")
        exec(code, settings := {"create_engine": sqlalchemy.create_engine})
        django = settings["DATABASES"]["default"]
        names = {"dbname": "NAME", "user": "USER", "password": "PASSWORD", "host": "HOST", "port": "PORT"}
        with psycopg.connect(**{key: django[name] for key, name in names.items()}, **django["OPTIONS"]) as sql:
            assert sql.execute("SELECT user, similarity('a', 'a'), 'apple' < 'Zebra'").fetchone() == ("shop", 1, True)
        with settings["engine"].connect() as connection:
            assert connection.exec_driver_sql("SELECT current_database()").scalar() == "shop"
        settings["engine"].dispose()

        async def with_asyncpg():
            connection = await asyncpg.connect(settings["ASYNCPG_DATABASE_URL"])
            try:
                return await connection.fetchval("SELECT current_database()")
            finally:
                await connection.close()

        assert asyncio.run(with_asyncpg()) == "shop"
        with pytest.raises(psycopg.OperationalError, match="permission denied for database"):
            psycopg.connect(shop_url, dbname="app")
        assert "exists already" in quorate("postgresql", "create", "shop", *admin, status=1)
        assert (
            quorate("postgresql", "shell", *admin, "shop", "-Atc", "SELECT user, current_database()")
            == "postgres|shop\n"
        )
        assert "no copy that counts" in quorate("postgresql", "switchover", 9, *admin, status=1)
        assert re.search(r"(?m)^\d +primary +yes", quorate("postgresql", "status", *admin[:2]))


def test_a_port_of_the_embedded_tables_is_never_redirected_and_the_rows_survive_a_restart(directory):
    data, port, embedded = directory / "data", free_ports(), free_ports()
    with up(data, "--nodes", 1, "--port", port, "--postgresql-port", embedded) as output:
        assert "postgresql://" not in output
    refusal = quorate("up", "--dir", data, "--nodes", 1, "--run-postgresql", "--postgresql-port", embedded, status=2)
    assert "serves the embedded tables" in refusal

    with up(data, "--nodes", 1, "--run-postgresql") as output, psycopg.connect(url_in(output)) as sql:
        assert f"psql -h 127.0.0.1 -p {embedded} " in output
        sql.execute("CREATE TABLE orders AS SELECT 7 AS id")

    with up(data, "--nodes", 1, "--port", free_ports()) as output, psycopg.connect(url_in(output)) as sql:
        assert sql.execute("SELECT id FROM orders").fetchall() == [(7,)]


def test_under_root_the_directory_that_the_server_cannot_enter_is_named(directory):
    if os.geteuid() != 0:
        pytest.skip("root")
    (directory / "private").mkdir(mode=0o700)

    output = quorate("up", "--run-postgresql", "--dir", directory / "private/data", status=2)

    assert f"cannot enter {directory}/private." in output
    assert not (directory / "private/data").exists()
