"""LOCK TABLE beside a user who cannot take locks."""

from contextlib import closing

import pytest
import redis

import quorate.sync
from quorate import sql
from tests.contract.conftest import ADMIN_PASSWORD

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_read_only_user_still_reads_a_table_that_was_locked(make_cluster):
    (cluster := make_cluster(1)).start()
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{cluster.at}") as admin:
        admin.execute_command("ACL", "SETUSER", "report", "on", ">reads", "+@read", "%R~quorate:sql:{bank}:*")
    with (
        quorate.sync.connect(cluster.url) as db,
        quorate.sync.connect(f"quorate://report:reads@{cluster.at}") as limited,
        closing(sql.open(db, "bank", dialect="postgresql", autocommit=True)) as holder,
        closing(sql.open(limited, "bank", dialect="postgresql", autocommit=True)) as reader,
    ):
        holder.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        assert reader.execute("BEGIN; SELECT n FROM t").fetchall() == [(1,)]
        holder.execute("BEGIN; LOCK t; UPDATE t SET n = 2")
        assert reader.execute("SELECT n FROM t").fetchall() == [(1,)]
        holder.execute("COMMIT")
        assert reader.execute("COMMIT; SELECT n FROM t").fetchall() == [(2,)]
