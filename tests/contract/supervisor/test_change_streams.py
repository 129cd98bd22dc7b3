"""Consumers of changes miss nothing and see no phantom through failovers, or else the status has an error."""

import contextlib
import json
import shlex
import shutil
import signal
import subprocess
import time

import pytest

from tests.contract.supervisor.consumers import Receiver, lasting_consumers, prepare
from tests.contract.supervisor.load import WRITERS, checked_load
from tests.contract.supervisor.rig import WAIT_S, send, wait_until
from tests.contract.supervisor.test_monitoring import numbers_of

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

DROP_SLOTS = """SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_type = 'logical';
SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'"""


@pytest.fixture
def url(rig):
    if rig.cli("quorate postgresql shell -Atc 'SHOW wal_level'").strip() != "logical":
        rig.cli("quorate postgresql settings wal_level=logical", timeout_s=300)
    yield prepare(rig)
    primary = rig.heal()[0]
    with primary.superuser() as sql:
        sql.execute(DROP_SLOTS)
    wait_until(lambda: not any(slot.exists for slot in primary.info().slots))


@pytest.fixture
def _with_copies(programs):
    if programs is None:
        pytest.skip("consumers have copies of their slots from PostgreSQL 17 on")


def wait_until_safe(rig, slot_count=2):
    primary = rig.heal()[0]
    began_s = time.monotonic()

    def is_safe():
        slots = primary.info().slots
        return len([slot for slot in slots if slot.would_survive and slot.is_active]) == slot_count

    try:
        wait_until(is_safe, "copies on all standbys", timeout_s=2 * WAIT_S)
    finally:
        print(f"after {time.monotonic() - began_s:.1f} s: {primary.info().slots}")
    return primary


def wait_until_no_slot_keeps_dead_rows(sql):
    """The horizon of a logical slot moves only at a snapshot in the WAL, and an idle server logs none."""
    [(present,)] = sql.execute("SELECT pg_current_xact_id()::xid::text")
    behind = f"SELECT FROM pg_replication_slots WHERE greatest(age(xmin), age(catalog_xmin)) > age('{present}'::xid)"

    def have_all_passed():
        sql.execute("SELECT pg_log_standby_snapshot()")
        return not sql.execute(behind).rowcount

    wait_until(have_all_passed, "newer horizons", 2 * WAIT_S, interval_s=1)


def crash_with_phantoms(rig):
    """The primary dies with 50 commits that no standby has, and that its WAL senders have decoded."""
    primary, info = rig.serving()
    writer = next(WRITERS)
    with contextlib.closing(primary.superuser()) as sql:
        sql.execute("SET synchronous_commit = local")
        send(primary.processes("walsender quorate .* streaming"), signal.SIGSTOP)
        for number in range(50):
            [(end,)] = sql.execute(f"INSERT INTO numbers VALUES ({writer}, {number}) RETURNING pg_current_wal_lsn()")
        behind = "SELECT FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid "
        wait_until(lambda: not sql.execute(f"{behind} WHERE database = 'app' AND sent_lsn < '{end}'").rowcount)
        time.sleep(0.5)  # for what should not arrive
        primary.kill()
    rig.serving(after=info.epoch)
    return writer


def differences(rig, load, consumers):
    """Return for each consumer the rows that it has missed, and those that never committed."""
    load.more()
    with rig.connect() as sql:
        before = set(sql.execute("TABLE numbers"))
        sql.execute("INSERT INTO numbers VALUES (%s, 0)", [writer := next(WRITERS)])
        wait_until(lambda: all((writer, 0) in consumer.rows() for consumer in consumers), "the last row")
        received = [consumer.rows() for consumer in consumers]
        after = set(sql.execute("TABLE numbers"))
    expected = {row for row in before if row[0] in load.acknowledged}
    assert len(expected) >= 20
    return [(expected - rows, rows - after) for rows in received]


@pytest.mark.usefixtures("_with_copies")
def test_consumers_miss_nothing_and_see_no_phantom_through_repeated_failovers(rig, url):
    def crash():
        crash_with_phantoms(rig)

    def switch_over():
        assert "warning" not in rig.cli("quorate postgresql switchover")

    def lose_a_standby_and_switch_over():
        dead, other = rig.others(primary)
        dead.kill()
        assert differences(rig, load, consumers) == [(set(), set())] * 2, "the streams go on"
        assert wait_until(lambda: f"node {dead.node} does not replicate or answer" in primary.problems())
        assert "warning" not in rig.cli(f"quorate postgresql switchover {other.node}")

    def freeze():
        epoch = primary.info().epoch
        send(primary.processes(), signal.SIGSTOP)
        rig.serving(after=epoch, among=rig.others(primary))

    def switch_to_a_clone():
        standby = rig.others(primary)[0]
        standby.kill()
        shutil.rmtree(standby.home / "data")
        wait_until(lambda: not any(slot.would_survive for slot in primary.info().slots))
        wait_until_safe(rig)
        rig.make_primary(standby)

    def crash_all():
        for machine in rig.machines.values():
            machine.kill()

    faults = crash, crash, switch_over, switch_over, lose_a_standby_and_switch_over, freeze, switch_to_a_clone
    with lasting_consumers(rig, url, "held") as consumers, checked_load(rig, is_heavy=False) as load:
        for fault in (*faults, crash_all, crash):
            primary = wait_until_safe(rig)
            print(fault.__name__)
            fault()
            rig.heal()
            assert differences(rig, load, consumers) == [(set(), set())] * 2, fault.__name__
        assert [slot.loss for slot in wait_until_safe(rig).info().slots] == ["", ""]


@pytest.mark.usefixtures("_with_copies", "url")
def test_past_the_port_the_same_crash_gives_phantoms(rig):
    hosts = ",".join(f"{machine.host.address}:7280" for machine in rig.machines.values())
    past_port = f"postgresql://postgres:{rig.superuser_password}@{hosts}/app?target_session_attrs=primary"
    with (
        lasting_consumers(rig, past_port, "bare", is_past_port=True) as consumers,
        checked_load(rig, is_heavy=False) as load,
    ):
        wait_until_safe(rig)
        writer = crash_with_phantoms(rig)
        for missed, phantoms in differences(rig, load, consumers):
            print(f"{len(missed)} rows are missed, and {len(phantoms)} are phantoms")
            assert phantoms >= {(writer, number) for number in range(50)}


def test_a_slot_without_copies_shows_no_phantom_and_its_loss_is_an_error_until_acknowledged(rig, url, programs):
    if programs is not None:
        pytest.skip("from PostgreSQL 17 on, each logical slot has copies")

    def slots():
        return json.loads(rig.cli("quorate postgresql status --json"))["slots"]

    with contextlib.closing(Receiver(rig, url, "plain")) as receiver, checked_load(rig, is_heavy=False) as load:
        assert differences(rig, load, [receiver]) == [(set(), set())]
        [slot] = wait_until(slots)
        assert (slot["name"], slot["would_survive"], slot["loss"]) == ("plain", False, None)
        assert "slot plain (app): in use" in rig.cli("quorate status --check")
        primary, before = rig.serving()
        for command in (
            "postgresql switchover",
            "postgresql settings max_files_per_process=900",
            "rollout restart",
            f"cluster members remove {primary.node}",
        ):
            assert "--allow-slot-loss" in rig.cli(f"quorate {command}", status=1)
        assert rig.serving()[1].epoch == before.epoch
        writer = crash_with_phantoms(rig)
        assert [row for row in receiver.rows() if row[0] == writer] == []
    primary = rig.heal()[0]
    assert "the replication slot plain is lost" in rig.cli("quorate status --check", status=1)

    create = f"pg_recvlogical --dbname '{url}' --create-slot --slot"
    assert "slots --forget plain" in rig.cli(f"{create} plain", status=1)  # as Debezium does
    rig.cli(f"{create} second")
    wait_until(lambda: len(slots()) == 2)
    rig.cli("quorate postgresql switchover --allow-slot-loss")
    rig.heal()
    rig.cli("quorate postgresql slots --forget second")
    primary = rig.heal()[0]
    assert wait_until(lambda: numbers_of(primary)["slots_lost"]) == 1
    assert "slot plain (app): LOST" in rig.cli("quorate postgresql slots")
    assert "the lost ones are: plain" in rig.cli("quorate postgresql slots --forget other", status=1)

    rig.cli("quorate postgresql slots --forget plain")

    assert slots() == []
    assert "slot" not in primary.problems()


def test_only_a_granted_role_streams_the_wal_through_a_port_and_its_dropped_slot_is_no_loss(rig, url):
    primary, folder = rig.serving()[0], rig.directory / "received-wal"
    folder.mkdir()
    command = [rig.programs.path("pg_receivewal"), "--dbname", url, "--slot=wal", "--no-loop"]
    assert "CREATE ROLE quorate_physical_replication" in rig.cli(f"{shlex.join(command)} --create-slot", status=1)
    assert "replication=true" in rig.cli(f"psql '{url}&replication=database' -c BASE_BACKUP", status=2)
    with primary.superuser() as sql:
        sql.execute("CREATE ROLE quorate_physical_replication; GRANT quorate_physical_replication TO consumer")
    subprocess.run([*command, "--create-slot"], check=True, timeout=WAIT_S)
    wait_until(lambda: "a failover loses the physical replication slots wal" in primary.problems())
    with primary.superuser() as sql:
        [(end,)] = sql.execute("SELECT pg_current_wal_lsn()::text")
    subprocess.run([*command, "--directory", folder, "--endpos", end], check=True, timeout=WAIT_S)
    assert any(folder.glob("*.partial"))

    subprocess.run([*command, "--drop-slot"], check=True, timeout=WAIT_S)

    assert wait_until(lambda: not primary.info().slots)


@pytest.mark.usefixtures("_with_copies")
def test_a_dead_standby_stops_keeping_rows_of_the_catalog_and_gets_a_new_copy_at_its_return(rig, url):
    with contextlib.closing(Receiver(rig, url, "single", "--enable-failover")) as receiver:
        primary = wait_until_safe(rig, 1)
        standby = rig.others(primary)[0]
        horizon = f"SELECT catalog_xmin IS NOT NULL FROM pg_replication_slots WHERE slot_name ~ '_{standby.node}$'"
        with primary.superuser() as sql:
            wait_until(lambda: sql.execute(horizon).fetchone()[0], "a horizon")
            standby.kill()
            sql.execute("CREATE TABLE brief (n int)")
            sql.execute("DROP TABLE brief")  # rows that their own transaction has deleted would conflict with no slot
            wait_until(lambda: not sql.execute(horizon).fetchone()[0], "no horizon", 3 * WAIT_S)
            wait_until_no_slot_keeps_dead_rows(sql)
            sql.execute("VACUUM pg_attribute, pg_class")
        with checked_load(rig, is_heavy=False) as load:
            rig.heal()
            wait_until(lambda: "invalidating obsolete" in (standby.home / "postgresql.log").read_text())
            wait_until_safe(rig, 1)
            rig.make_primary(standby)
            assert differences(rig, load, [receiver]) == [(set(), set())]
