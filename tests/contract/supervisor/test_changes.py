"""`quorate postgresql settings` and `quorate rollout restart`, under load."""

import json
import re

import psycopg
import pytest

from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def values_of(rig, name):
    values = []
    for machine in rig.running():
        with machine.superuser() as sql:
            values.append(sql.execute(f"SHOW {name}").fetchone()[0])
    return values


def start_times(rig):
    return [machine.server()[0].create_time() for machine in rig.running()]


def test_a_setting_that_needs_no_restart_reaches_all_nodes_and_ends_no_session(rig):
    before = start_times(rig)
    with rig.connect() as sql:
        printed = rig.cli("quorate postgresql settings work_mem=9MB wal_keep_size=1GB")

        assert sql.execute("SHOW work_mem").fetchone() == ("9MB",)
    assert values_of(rig, "work_mem") == ["9MB"] * 3
    assert "wal_keep_size stays 48MB, from [postgresql.settings] in its file" in printed
    assert start_times(rig) == before
    assert re.search("work_mem +this command +9MB +9MB +9MB", rig.cli("COLUMNS=200 quorate postgresql settings"))


@pytest.mark.long
def test_quotes_are_not_part_of_a_value_and_a_misspelled_reset_is_refused(rig):
    rig.cli("""quorate postgresql settings "search_path = 'shop, public'  # ours" """)
    assert values_of(rig, "search_path") == ["shop, public"] * 3

    for name in ("search-path", "serch_path"):
        assert f"has no setting '{name}'" in rig.cli(f"quorate postgresql settings --reset {name}", status=2)
    assert "lock_timeout was not set" in rig.cli("quorate postgresql settings --reset search_path --reset lock_timeout")
    assert values_of(rig, "search_path") == ['"$user", public'] * 3


def test_higher_limits_reach_the_standbys_first_and_the_primary_after_a_switchover(rig, primary):
    with checked_load(rig):
        printed = rig.cli("quorate postgresql settings max_connections=250 max_locks_per_transaction=80", timeout_s=300)

    assert re.findall(r"node (\d): changed", printed)[-1] == str(primary.node)
    assert printed.count("switching over") == 1
    assert values_of(rig, "max_locks_per_transaction") == ["80"] * 3
    assert [machine.info().session_count_max for machine in rig.running()] == [250] * 3


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("work_mme=1MB", "unrecognized configuration parameter"),
        ("session_preload_libraries=missing", "missing"),
        ("shared_preload_libraries=missing", "missing"),
        ("min_dynamic_shared_memory=900TB", "shared memory"),
    ],
)
def test_a_setting_that_stops_a_server_is_taken_back_before_it_reaches_the_primary(rig, primary, change, message):
    clone_count = sum(machine.count_in_log("cloning") for machine in rig.running())
    with rig.connect() as sql:
        printed = rig.cli(f"quorate postgresql settings {change}", status=1, timeout_s=300)

        assert sql.execute("SELECT txid_current() > 0").fetchone() == (True,)
    assert "does not work with the new settings" in printed
    assert message in printed
    assert wait_until(lambda: not any(machine.problems() for machine in rig.running()))
    assert sum(machine.count_in_log("cloning") for machine in rig.running()) == clone_count


def test_an_interrupted_change_is_reported_and_finished_by_the_next_one(rig, primary):
    standby, access = rig.others(primary)[0], rig.access()
    settings = json.loads(access.ask(b"POSTGRESQL", b"SETTINGS"))["of_all"] | {"temp_buffers": "2MB"}
    access.ask(b"POSTGRESQL", b"SETTINGS", b"%d" % standby.node, json.dumps(settings).encode())
    wait_until(lambda: f"only the nodes [{standby.node}]" in primary.problems())

    assert "guarantees depend on it" in rig.cli("quorate postgresql settings fsync=off", status=2)
    rig.cli("quorate postgresql settings --reset temp_buffers")

    assert values_of(rig, "temp_buffers") == ["8MB"] * 3
    assert "only the nodes" not in primary.problems()


def test_a_rollout_restarts_the_primary_last_and_after_a_switchover(rig, primary):
    epoch = primary.info().epoch
    with checked_load(rig):
        printed = rig.cli("quorate rollout restart", timeout_s=400)

    steps = re.findall(r"node (\d): (restarting|node \d is now the primary|caught up.*PostgreSQL \d+\.\d+)", printed)
    assert [node for node, _step in steps[-3:]] == [str(primary.node)] * 3
    assert "is now the primary" in steps[-3][1]
    assert len(steps) == 7
    assert rig.serving()[1].epoch == epoch + 1


def test_a_rollout_stops_no_standby_while_the_other_one_does_not_replay(rig, primary):
    stuck, other = rig.others(primary)
    with stuck.superuser("postgres") as reader, primary.superuser("postgres") as writer:
        # Replay waits up to 30 s for a reader of the standby whose lock is in its way.
        writer.execute("CREATE TABLE held ()")
        wait_until(lambda: reader.execute("SELECT to_regclass('held')").fetchone()[0])
        reader.execute("BEGIN; SELECT FROM held")
        writer.execute("DROP TABLE held")

        printed = rig.cli(f"quorate rollout restart --node {other.node} --timeout 4", status=1)

        assert f"the PostgreSQL of node {stuck.node} has not caught up" in printed
        assert "restarting" not in printed


def test_a_failover_repeats_no_committed_value_of_a_sequence(rig):
    primary, info = rig.serving()
    with rig.connect() as sql:
        sql.execute("CREATE TABLE numbered (id serial PRIMARY KEY); CREATE UNLOGGED TABLE scratch AS SELECT 1")
        [(last,)] = sql.execute("INSERT INTO numbered DEFAULT VALUES RETURNING id")
    wait_until(lambda: "unlogged tables app.public.scratch" in primary.problems(), timeout_s=120)

    primary.kill()

    with rig.serving(after=info.epoch)[0].superuser() as sql:
        assert sql.execute("INSERT INTO numbered DEFAULT VALUES RETURNING id").fetchone()[0] > last
        assert sql.execute("SELECT * FROM scratch").fetchall() == []


def test_a_failover_fakes_no_logical_slot(rig, programs):
    if programs is not None:
        pytest.skip("from PostgreSQL 17 on, each logical slot has copies")
    rig.cli("quorate postgresql settings wal_level=logical", timeout_s=300)
    primary, info = rig.serving()
    with primary.superuser() as sql:
        sql.execute("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    wait_until(lambda: "a failover loses the logical replication slots feed" in primary.problems(), timeout_s=120)

    primary.kill()

    only_its_name_is_held = pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="physical")
    with rig.serving(after=info.epoch)[0].superuser() as sql, only_its_name_is_held:
        sql.execute("SELECT pg_logical_slot_peek_binary_changes('feed', NULL, NULL)")
    rig.heal()
    with primary.superuser() as sql:
        assert wait_until(lambda: not sql.execute("SELECT FROM pg_replication_slots WHERE slot_name = 'feed'").rowcount)
    assert "acknowledged" in rig.cli("quorate postgresql slots --forget feed")


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_new_unlogged_relations_begin_again_after_a_failover(rig, end):
    primary, info = rig.serving()
    name = f"unlogged_after_{end}"
    with rig.connect() as sql:
        sql.execute(f"CREATE SCHEMA {name}; SET search_path = {name}")
        sql.execute("CREATE UNLOGGED TABLE new (id serial PRIMARY KEY, words text[], place point)")
        for index in ("hash (id)", "brin (id)", "gin (words)", "gist (place)", "spgist (place)"):
            sql.execute(f"CREATE INDEX ON new USING {index}")
        sql.execute(
            "CREATE TABLE changed (id int GENERATED ALWAYS AS IDENTITY (START 5)); ALTER TABLE changed SET UNLOGGED"
        )
        sql.execute("CREATE UNLOGGED SEQUENCE restarted; ALTER SEQUENCE restarted RESTART 70")
        sql.execute("BEGIN; CREATE UNLOGGED SEQUENCE undone; ROLLBACK")
        sql.execute("INSERT INTO new DEFAULT VALUES; INSERT INTO changed DEFAULT VALUES")
    with primary.superuser("postgres") as sql:
        sql.execute("".join(f"CREATE UNLOGGED SEQUENCE {name}_{number};" for number in range(2_000)))

    getattr(primary, end)()

    with rig.serving(after=info.epoch)[0].superuser("postgres") as sql:
        query = "SELECT sum(nextval(oid)) FROM pg_class WHERE starts_with(relname, %s)"
        assert sql.execute(query, [name]).fetchone() == (2_000,)
    with rig.serving(after=info.epoch)[0].superuser() as sql:
        sql.execute(f"SET search_path = {name}")
        assert sql.execute("INSERT INTO new VALUES (DEFAULT, '{a}', '(1,1)') RETURNING id").fetchone() == (1,)
        assert sql.execute("INSERT INTO changed DEFAULT VALUES RETURNING id").fetchone() == (5,)
        assert sql.execute("SELECT nextval('restarted')").fetchone() == (70,)
        sql.execute(f"DROP SCHEMA {name} CASCADE")
