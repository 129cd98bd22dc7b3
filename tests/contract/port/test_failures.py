"""Sessions beside cancellations, and beside the death of the leader, of a process of the port and of its node."""

import contextlib
import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

import quorate.sync
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import place_postgresql_ports, write_local_configs
from tests.contract.port.nodes import children_of, connect, start_with_ports, state_of, url_of

pytestmark = [pytest.mark.real, pytest.mark.slow]

ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT {} FROM n"


def is_running(pid):
    with contextlib.suppress(OSError):
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    return False


def test_processes_cancel_for_each_other_are_replaced_and_end_with_the_node(make_cluster):
    limits = "[limits]\npostgresql_process_count_max = 2\npostgresql_session_count_max = 2"
    cluster = start_with_ports(make_cluster(1, extra=limits))
    node = cluster.nodes[1]
    assert children_of(node) == []
    with ThreadPoolExecutor() as threads, contextlib.closing(connect(url_of(node))) as first:
        (first_pid,) = children_of(node)
        first.execute("CREATE TABLE t (a int PRIMARY KEY)").execute("BEGIN; INSERT INTO t VALUES (1)")
        with connect(url_of(node)) as second:  # with one session each, the first process gets the next connection
            with pytest.raises(psycopg.OperationalError, match="too many clients"):
                connect(url_of(node))
            for text in ("SELECT pg_sleep(600)", *map(ENDLESS.format, ("count(*)", "i")), "INSERT INTO t VALUES (1)"):
                running = threads.submit(state_of, second, text)
                cluster.wait(lambda running=running: running.done() or second.cancel_safe(), "cancellation")
                assert running.result() == "57014"
            os.kill(first_pid, signal.SIGKILL)
            assert state_of(second, "INSERT INTO t VALUES (1)") is None
            assert "PostgreSQL port" in str(node.status()["recent_failures"])
            with connect(url_of(node)) as third:
                running = threads.submit(state_of, third, ENDLESS.format("count(*)"))
                pids = children_of(node)
                assert len(pids) == 2
                node.end(signal.SIGKILL)
                assert running.result() is not None
    cluster.wait(lambda: not any(map(is_running, pids)), "end of the processes")


def test_a_transaction_with_a_job_survives_the_leader(make_cluster):
    cluster = start_with_ports(make_cluster())
    leader = cluster.wait_for_leader()
    node = next(one for one in cluster.nodes.values() if one is not leader)
    with connect(url_of(node)) as connection:
        connection.execute("CREATE TABLE t (a int PRIMARY KEY)")
        connection.execute("BEGIN; CALL quorate.put('mail', '1'); ROLLBACK")
        connection.execute("BEGIN; INSERT INTO t VALUES (1); SAVEPOINT s; CALL quorate.put('mail', '2'); ROLLBACK TO s")
        connection.execute(
            "CALL quorate.put(%s, jsonb_build_object('to', (SELECT a FROM t)), key => %s)", ["mail", "k"]
        )
        leader.end(signal.SIGKILL)
        connection.execute("INSERT INTO t VALUES (2); COMMIT")
        assert connection.execute("SELECT sum(a) FROM t").fetchone() == (3,)
        with quorate.sync.connect(cluster.url) as db:
            assert [job.payload for job in db.queue("mail").jobs("ready").jobs] == [{"to": 1}]


@pytest.mark.long
def test_a_commit_without_an_answer_says_so(make_cluster):
    node = start_with_ports(make_cluster(1)).nodes[1]
    with connect(url_of(node)) as connection:
        connection.execute("CREATE TABLE t (a int PRIMARY KEY)").execute("BEGIN; INSERT INTO t VALUES (3)")
        node.tell(signal.SIGSTOP)
        assert state_of(connection, "COMMIT") == "08007"
        assert connection.info.transaction_status.name == "IDLE"


SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
(SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(delta) FROM pgbench_history)"""


@pytest.mark.long
def test_the_sums_of_pgbench_agree_after_kills(make_cluster):
    cluster = start_with_ports(make_cluster(extra="[limits]\npostgresql_process_count_max = 2"))
    subprocess.run(["pgbench", "-i", url_of(cluster.nodes[1])], check=True, timeout=400)

    def row_of(text):
        with connect(url_of(node)) as connection:
            return connection.execute(text).fetchone()

    def wait_for_commits():
        (before,) = row_of("SELECT count(*) FROM pgbench_history")
        cluster.wait(lambda: row_of(f"SELECT count(*) > {before + 50} FROM pgbench_history")[0], "commits")

    for mode in ("simple", "extended", "prepared"):
        leader = cluster.wait_for_leader()
        node = next(one for one in cluster.nodes.values() if one is not leader)
        with subprocess.Popen(["pgbench", "-n", "-c4", "-T200", "-M", mode, url_of(node)]) as bench:
            try:
                wait_for_commits()
                leader.end(signal.SIGKILL)
                wait_for_commits()
                for pid in children_of(node):
                    os.kill(pid, signal.SIGKILL)
                bench.wait(60)
            finally:
                bench.kill()
        leader.start()
        cluster.wait(leader.status, "restart")
        assert len(set(row_of(SUMS))) == 1


def test_a_local_cluster_leaves_a_port_that_is_taken_and_an_old_one_gets_none_unasked(tmp_path):
    def placed(port, *, is_new=False):
        place_postgresql_ports(paths, port, is_new=is_new)
        return load_config(paths[0]).listen.postgresql

    paths = write_local_configs(1, tmp_path, 7_000)
    assert placed(None) == ""
    assert placed(None, is_new=True) == placed(None) != ""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert placed(port) == f"127.0.0.1:{port}"
        assert placed(None) not in ("", f"127.0.0.1:{port}")
    assert placed(0) == ""
