"""LOCK TABLE beside a user who cannot take locks."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest
import redis

import quorate.sync
from quorate import sql
from tests.contract.conftest import ADMIN_PASSWORD

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_read_only_user_waits_for_a_locked_table_and_stops_no_holder(make_cluster):
    (cluster := make_cluster(1)).start()
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{cluster.at}") as admin:
        admin.execute_command("ACL", "SETUSER", "report", "on", ">reads", "+@read", "%R~quorate:sql:{bank}:*")
    with (
        quorate.sync.connect(cluster.url) as db,
        quorate.sync.connect(f"quorate://report:reads@{cluster.at}") as limited,
        closing(sql.open(db, "bank", dialect="postgresql", autocommit=True)) as holder,
        closing(sql.open(limited, "bank", dialect="postgresql", autocommit=True, check_same_thread=False)) as reader,
        ThreadPoolExecutor(1) as pool,
    ):
        holder.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        assert reader.execute("BEGIN; SELECT n FROM t").fetchall() == [(1,)]
        holder.execute("BEGIN; LOCK t; UPDATE t SET n = 2")
        with pytest.raises(sql.LockTimeout, match="LOCK TABLE on t"):
            reader.execute("SET lock_timeout = 50; SELECT n FROM t")
        waiting = pool.submit(reader.execute, "SET lock_timeout = 0; SELECT n FROM t")
        assert not wait([waiting], timeout=0.3).done
        holder.execute("COMMIT")
        assert waiting.result().fetchall() == [(2,)]
        holder.execute("BEGIN; LOCK t NOWAIT; COMMIT")
        assert reader.execute("COMMIT; SELECT n FROM t").fetchall() == [(2,)]


def test_a_read_only_user_makes_a_temporary_copy_without_a_lock(make_cluster):
    (cluster := make_cluster(1)).start()
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{cluster.at}") as admin:
        admin.execute_command("ACL", "SETUSER", "report", "on", ">reads", "+@read", "%R~quorate:sql:{bank}:*")
    with (
        quorate.sync.connect(cluster.url) as db,
        quorate.sync.connect(f"quorate://report:reads@{cluster.at}") as limited,
        closing(sql.open(db, "bank", dialect="postgresql", autocommit=True)) as writer,
        closing(sql.open(limited, "bank", dialect="postgresql", autocommit=True)) as reader,
    ):
        writer.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        reader.execute("BEGIN; CREATE TEMP TABLE copied AS SELECT * FROM t")
        writer.execute("UPDATE t SET n = 2")
        assert reader.execute("COMMIT; SELECT n FROM copied").fetchall() == [(1,)]
