"""`quorate sql --activity` and `--end` on a real node."""

import contextlib
import json
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest
from typer.testing import CliRunner

import quorate.sql
import quorate.sync
from quorate.cli import app

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = "CREATE TABLE accounts (id TEXT PRIMARY KEY, balance); INSERT INTO accounts VALUES ('secret', 0)"


@contextlib.contextmanager
def blocked(source, name):
    """Keep a writer waiting behind a transaction, which the block must end."""

    def write():
        with contextlib.closing(quorate.sql.open(source, name, isolation="read committed", timeout=120)) as sql, sql:
            return sql.execute("DELETE FROM accounts WHERE id = ?", ["secret"]).rowcount

    holder = quorate.sql.open(source, name, isolation="read committed", idle_timeout=0)
    with ThreadPoolExecutor() as pool, contextlib.closing(holder):
        holder.executescript(SCHEMA)
        holder.execute("UPDATE accounts SET balance = 5 WHERE id = 'secret'")
        waiter = pool.submit(write)
        yield
        assert waiter.result() == 1
        with pytest.raises(sqlite3.OperationalError, match="an operator has ended"):
            holder.commit()


def test_an_operator_finds_and_ends_the_transaction_in_the_way(make_cluster):
    def run(*args):
        result = CliRunner().invoke(app, ["sql", *args, "--at", cluster.at])
        return result.output + str(result.exception or "")

    cluster = make_cluster(1)
    with cluster.nodes[1].path.open("a") as file:
        file.write('\n[keyspaces.shop]\nplacement = { by = "range" }\n')
    cluster.start()
    assert "no databases" in run("--activity")
    with quorate.sync.connect(cluster.url, timeout=120) as db, blocked(db, "app"), blocked(db.ranges("shop"), "app"):
        cluster.wait(lambda: run("--activity").count("for a row of accounts, behind") == 2, "the waits")
        text = run("--activity")
        for part in ("app: 12.3 kB, 2 open, 1 waiting", "app in shop: 12.3 kB", f"process {os.getpid()} on", "id = ?"):
            assert part in text
        assert "secret" not in text
        for args, error in [
            ([], "give the NAME"),
            (["app", "SELECT 1", "--activity"], "only one"),
            (["app", "--end", "7"], "16 hexadecimal digits"),
            (["app", "--end", "0" * 16], "no open transaction"),
        ]:
            assert error in run(*args)
        for place in ("app", f"{cluster.url}/app?keyspace=shop"):
            first = json.loads(run(place, "--activity", "--format=jsonl"))["transactions"][0]
            assert "was ended" in run(place, "--end", first["id"])
