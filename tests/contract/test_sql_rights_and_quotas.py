"""The users and quotas of docs/operations/security.md allow ordinary work."""

import json
import signal
from contextlib import ExitStack, closing

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate import sql
from quorate.cli import app
from quorate.kernel.errors import QuorateError
from tests.contract.conftest import ADMIN_PASSWORD, RealCluster

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLES = """
[keyspaces.wide]
placement = { by = "range" }
[access.users]
default = "off"
operator = "on >secret +@admin +@monitor -acl"
shop = "on >secret +@read +@write database=shop"
near = "on >secret +@read +@write database=near"
far = "on >secret +@read +@write database=far"
[quotas]
databases = { shop = "1gb", near = "1gb", far = "1gb", "*" = "4kb" }
users = { near = "200kb", far = "200kb" }
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = RealCluster(tmp_path_factory.mktemp("rights"), 1, extra=TABLES)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def opened(cluster):
    def open_(user, name):
        db = stack.enter_context(quorate.sync.connect(cluster.url, user=user, password="secret", timeout=60))
        source = db.ranges("wide") if name == "far" else db
        return stack.enter_context(closing(sql.open(source, name, dialect="postgresql", isolation_level=None)))

    with ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGTERM, signal.getsignal(signal.SIGTERM))
        yield open_


def run(cluster, line):
    env = {"QUORATE_AT": cluster.at, "QUORATE_PASSWORD": "of-default", "QUORATE_ADMIN_PASSWORD": ADMIN_PASSWORD}
    return CliRunner().invoke(app, line.split(), env=env, catch_exceptions=False)


def test_the_file_env_works_without_the_default_user(cluster, opened, tmp_path):
    shop = opened("shop", "shop")
    shop.execute("CREATE TABLE orders (id serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES")
    run(cluster, f"backup create {tmp_path}")
    shop.execute("DELETE FROM orders")
    undo = f"backup undo {tmp_path} --backup 1 --database shop --whole --yes"
    for line in ("status", "queues", "sql --activity", undo):
        done = run(cluster, line)
        assert (done.exit_code, "runs as admin" in done.stderr) == (0, True), done.output
    assert shop.execute("SELECT * FROM orders").fetchall() == [(1,)]
    for line in ("queues --user shop", "queues --password other", f"sql {cluster.url}/shop --activity"):
        with pytest.raises(QuorateError, match="invalid username-password"):
            run(cluster, line)


def test_an_operator_finds_and_ends_a_transaction_but_reads_no_row(cluster, opened):
    shop = opened("shop", "shop")
    shop.execute("CREATE TABLE notes (body text PRIMARY KEY)")
    shop.execute("BEGIN; INSERT INTO notes VALUES ('confidential')")
    command = "sql shop --user operator --password secret"
    shown = run(cluster, f"{command} --activity --format jsonl").stdout
    assert "confidential" not in shown
    [holder] = [one for one in json.loads(shown)["transactions"] if "notes" in one["holds"]]
    run(cluster, f"{command} --end {holder['id']}")
    with pytest.raises(sql.OperationalError):
        shop.execute("COMMIT")
    with pytest.raises(sql.OperationalError) as refusal:
        opened("operator", "shop")
    assert refusal.value.sqlstate == "42501"


@pytest.mark.parametrize("name", ["near", "far"])
def test_updates_do_not_use_up_a_quota_but_rows_do(opened, name):
    own = opened(name, name)
    own.execute("CREATE TABLE t (n int, body bytea); INSERT INTO t VALUES (0)")
    for _ in range(100):
        own.execute("UPDATE t SET n = n + 1")
    with pytest.raises(sql.OperationalError, match=f"the user {name} would") as refusal:
        own.execute("INSERT INTO t VALUES (0, ?)", [b"x" * 2_000_000])
    assert refusal.value.sqlstate == "53100"
    assert own.execute("UPDATE t SET n = n + 1 RETURNING n").fetchall() == [(101,)]
