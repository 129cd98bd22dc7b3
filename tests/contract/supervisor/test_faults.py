"""No fault loses an acknowledged commit, shows a row that vanishes, or gives a stale read. All under heavy writing."""

import contextlib
import json
import select
import shutil
import signal
import threading
import time

import psycopg
import pytest

from quorate.kernel.errors import QuorateError
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.mistakes import kill_at_once
from tests.contract.supervisor.network import NOWHERE, host_of
from tests.contract.supervisor.rig import RELAY_COUNT, WAIT_S, kill, send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Longer than the silence after which the members suspect the primary.
SUSPICION_S = 3.5


def fail_over(rig, load, action, among=None):
    """Do something, wait for commits in a later epoch, and return the new primary."""
    _primary, before = rig.serving()
    action()
    primary, _info = rig.serving(after=before.epoch, among=among)
    load.more()
    return primary


@contextlib.contextmanager
def no_failover(rig):
    _primary, before = rig.serving()
    yield
    assert rig.serving()[1].epoch == before.epoch


def test_the_machine_of_the_primary_dies(rig, primary):
    with checked_load(rig) as load:
        assert fail_over(rig, load, primary.kill) is not primary


def test_the_postmaster_is_killed(rig, primary):
    with checked_load(rig) as load:
        assert fail_over(rig, load, lambda: kill(primary.server()[:1]))


def test_a_backend_is_killed_as_without_memory(rig, primary):
    """The server must not restart by itself as the primary, which would show commits that no standby has."""
    with checked_load(rig) as load:
        assert fail_over(rig, load, lambda: kill(primary.processes(": app app ")[:1]))


@pytest.mark.parametrize("title", ["quorate serve", "postgresql.supervisor"])
def test_no_server_outlives_its_node_or_its_supervisor(rig, primary, title):
    server = primary.server()
    with checked_load(rig) as load:
        fail_over(rig, load, lambda: kill(primary.processes(title)))
        assert wait_until(lambda: not any(process.is_running() and process.status() != "zombie" for process in server))


def test_the_machine_of_the_primary_freezes(rig, primary):
    with checked_load(rig) as load:
        assert fail_over(rig, load, lambda: send(primary.processes(), signal.SIGSTOP), rig.others(primary))


@pytest.mark.parametrize("count", [None, 1], ids=["all", "postmaster"])
def test_the_server_freezes_while_its_supervisor_lives(rig, primary, count):
    with checked_load(rig) as load:
        assert fail_over(rig, load, lambda: send(primary.server()[:count], signal.SIGSTOP))


def test_the_disk_of_the_primary_hangs(rig, primary):
    with checked_load(rig) as load:
        assert fail_over(rig, load, primary.hanging.touch, rig.others(primary))


def test_a_node_whose_disk_hangs_still_answers_and_reports_it(rig, primary):
    """A sync on the event loop would freeze the node, with its probes and the record that its supervisor needs."""
    standby = rig.others(primary)[0]
    for _ in range(50):  # after quick syncs, the log syncs inline
        rig.access(primary).run(lambda db: db.put("order", 1))
    standby.hanging.touch()
    rig.access(primary).run(lambda db: db.put("order", 2))

    def is_reported():
        with contextlib.suppress(QuorateError):
            return json.loads(rig.access(standby).ask(b"STATUS", timeout=2.5))["counters"]["disk_is_slow"]

    assert wait_until(is_reported, "the report of the node", timeout_s=30)


def test_the_primary_is_cut_off_and_is_rewound_afterwards(rig, primary):
    counts = [primary.count_in_log(word) for word in ("rewinding", "cloning")]
    with checked_load(rig) as load, primary.superuser() as sql:
        sql.execute("CHECKPOINT")
        fail_over(rig, load, lambda: primary.cut(*rig.others(primary)), rig.others(primary))

    assert [primary.count_in_log(word) for word in ("rewinding", "cloning")] == [counts[0] + 1, counts[1]]


def test_a_primary_that_is_cut_off_sends_its_clients_to_the_other_ports(rig, primary):
    count = primary.count_in_log("has ended sessions, because this node reaches too few members")
    with contextlib.closing(psycopg.connect(primary.url(), autocommit=True)) as sql:
        primary.cut(*rig.others(primary))
        with pytest.raises(psycopg.OperationalError):
            sql.execute("SELECT pg_logical_emit_message(true, 'a commit', '')")

    wait_until(lambda: primary.count_in_log("has ended sessions, because this node reaches too few members") > count)


@pytest.mark.parametrize("was_acknowledged", [False, True], ids=["sent-later", "waiting"])
def test_with_the_printed_settings_a_session_ends_when_its_machine_falls_silent(rig, primary, was_acknowledged):
    printed = rig.cli(f"quorate postgresql create silent_{was_acknowledged:d}")
    exec(printed[printed.index("DATABASES") : printed.index("# SQLAlchemy")], settings := {})
    options = settings["DATABASES"]["default"]["OPTIONS"]
    with contextlib.closing(psycopg.connect(primary.url(), **options)) as sql:
        if was_acknowledged:
            sql.pgconn.send_query(b"SELECT pg_sleep(600)")
            time.sleep(0.5)
        primary.host.run("ip", "neigh", "replace", host_of(100), "lladdr", NOWHERE, "dev", "eth0", "nud", "permanent")
        if not was_acknowledged:
            sql.pgconn.send_query(b"SELECT 1")

        assert select.select([sql.fileno()], [], [], WAIT_S)[0]
        with pytest.raises(psycopg.OperationalError, match="timed out"):
            sql.pgconn.consume_input()


def test_a_new_primary_soon_has_a_checkpoint_of_its_own(rig, primary):
    """Left alone, PostgreSQL writes ten changed pages a second, so these would take minutes."""
    with rig.connect() as sql:
        sql.execute("CREATE TABLE changed AS SELECT n, repeat('x', 1000) FROM generate_series(1, 20000) AS n")
    epoch = primary.info().epoch
    primary.kill()

    successor, info = rig.serving(after=epoch)

    with successor.superuser() as sql:
        query = "SELECT timeline_id FROM pg_control_checkpoint()"
        assert wait_until(lambda: sql.execute(query).fetchone() == (info.epoch,))
        sql.execute("DROP TABLE changed")


def test_one_broken_link_causes_no_failover(rig, primary):
    with no_failover(rig), checked_load(rig):
        primary.cut(rig.others(primary)[0])
        time.sleep(SUSPICION_S)


def test_a_lost_standby_causes_no_failover(rig, primary):
    with no_failover(rig), checked_load(rig):
        rig.others(primary)[0].kill()
        time.sleep(SUSPICION_S)


def test_commits_go_on_while_all_nodes_are_busy(rig):
    with no_failover(rig), checked_load(rig) as load:
        send([process for machine in rig.running() for process in machine.processes("quorate serve")], signal.SIGSTOP)
        time.sleep(SUSPICION_S)
        load.more()


def test_a_frozen_port_is_replaced_without_a_failover(rig, primary):
    with no_failover(rig), checked_load(rig):
        send(port := primary.processes("postgresql.port"), signal.SIGSTOP)
        assert wait_until(lambda: not any(process.is_running() and process.status() != "zombie" for process in port))


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "frozen"])
def test_a_relay_is_replaced_without_its_port_and_status_shows_that(rig, primary, number):
    def relays():
        nodes = json.loads(rig.cli("quorate postgresql status --json"))["nodes"]
        return {relay["pid"] for node in nodes if node["node"] == primary.node for relay in node["relays"]}

    owner, lost, *others = primary.processes("postgresql.port")
    assert relays() == {relay.pid for relay in (lost, *others)}
    with no_failover(rig), checked_load(rig) as load:
        send([lost], number)
        wait_until(lambda: len(relays() - {lost.pid}) == RELAY_COUNT)
        load.more()
    assert all(process.is_running() for process in (owner, *others))


@pytest.mark.promise("A deposed primary does not answer")
def test_a_primary_that_is_deposed_unawares_acknowledges_nothing(rig, primary):
    """Its server and its port work, and its clients reach it."""

    def hide():
        send(primary.processes("postgresql.supervisor"), signal.SIGSTOP)
        primary.cut(*rig.others(primary))

    with checked_load(rig) as load:
        assert fail_over(rig, load, hide, rig.others(primary))
        for machine in rig.running():
            machine.host.mend()
        time.sleep(1)


@pytest.mark.long
def test_a_deposed_primary_that_still_asks_its_former_standbys_gets_no_lease(rig, primary):
    """Its supervisor reaches their servers again, but its node is frozen, so it does not learn of the election."""
    with checked_load(rig) as load, psycopg.connect(rig.url("app", primary), autocommit=True) as stale:

        def hide():
            send(primary.processes("quorate serve"), signal.SIGSTOP)
            primary.cut(*rig.others(primary))

        fail_over(rig, load, hide, rig.others(primary))
        for machine in rig.running():
            machine.host.mend()
        stale.pgconn.send_query(b"SELECT 1")
        time.sleep(6)  # it has connected to them again
        with contextlib.suppress(psycopg.OperationalError):  # the port may have given the session up
            stale.pgconn.consume_input()
            assert stale.pgconn.is_busy()
        stale.close()
        send(primary.processes(), signal.SIGCONT)


def test_the_second_primary_dies_while_the_first_starts(rig, primary):
    with checked_load(rig) as load:
        second = fail_over(rig, load, primary.kill)
        assert fail_over(rig, load, lambda: (primary.start(), second.kill()))


def test_a_former_primary_with_the_longest_wal_does_not_win(rig, primary):
    with checked_load(rig) as load, primary.superuser() as sql:

        def write_alone():
            primary.cut(*rig.others(primary))
            sql.execute("SET synchronous_commit = local")
            sql.execute("INSERT INTO ballast SELECT n, repeat('x', 1000) FROM generate_series(1, 40000) AS n")
            primary.kill()
            for machine in rig.machines.values():
                machine.host.mend()

        second = fail_over(rig, load, write_alone, rig.others(primary))
        assert fail_over(rig, load, lambda: (second.kill(), primary.start())) is not primary


def test_the_winner_dies_between_its_promotion_and_its_first_commit(rig, primary):
    with checked_load(rig):
        epoch = primary.info().epoch + 1
        primary.kill()
        deadline = time.monotonic() + 60
        while not (
            promoted := [machine for machine in rig.running() if machine.count_in_log(f"epoch {epoch}: claimed")]
        ):
            assert time.monotonic() < deadline
            time.sleep(0.005)
        [winner], [third] = promoted, rig.others(primary, *promoted)
        send(supervisor := third.processes("postgresql.supervisor"), signal.SIGSTOP)  # so that it does not follow
        wait_until((winner.home / f"data/pg_wal/{epoch:08X}.history").exists)
        winner.kill()
        send(supervisor, signal.SIGCONT)
        primary.start()
        assert rig.serving(after=epoch)[0] is not winner


def kill_all(rig):
    kill_at_once(rig)
    rig.start()


def test_all_machines_die(rig):
    with checked_load(rig) as load:
        assert fail_over(rig, load, lambda: kill_all(rig))

    assert not any(machine.count_in_log("is older than") for machine in rig.running())


def test_all_machines_die_during_a_transaction_with_many_savepoints(rig, primary):
    """Afterwards no server accepts a connection as a standby."""
    with checked_load(rig) as load, contextlib.closing(primary.superuser()) as sql:
        sql.execute("BEGIN;" + "SAVEPOINT s; INSERT INTO ballast VALUES (1); RELEASE s;" * 100)
        for machine in (primary, *rig.others(primary)):
            with machine.superuser() as other:
                other.execute("CHECKPOINT")
            load.more()
        assert fail_over(rig, load, lambda: kill_all(rig))


@pytest.mark.parametrize("folder", ["data", "data/postgresql/data"])
def test_the_primary_returns_at_once_without_its_data(rig, primary, folder):
    with checked_load(rig) as load:
        wipe = lambda: (primary.kill(), shutil.rmtree(primary.disk / folder), primary.start())  # noqa: E731
        assert fail_over(rig, load, wipe) is not primary


@pytest.mark.parametrize("is_primary", [True, False], ids=["primary", "standby"])
def test_the_files_are_deleted_under_a_running_server(rig, primary, is_primary):
    machine = primary if is_primary else rig.others(primary)[0]
    clone_count = machine.count_in_log("cloning")
    with checked_load(rig):
        shutil.rmtree(machine.home.rename(machine.home.with_name("deleted")), ignore_errors=True)
        assert wait_until(lambda: machine.count_in_log("cloning") > clone_count)


def test_no_node_serves_while_the_last_commits_may_be_only_on_a_dead_one(rig, primary):
    behind, wiped = rig.others(primary)
    with checked_load(rig) as load:
        behind.cut(primary, wiped)
        load.more(50)
        primary.kill()
        wiped.kill()
        shutil.rmtree(wiped.home / "data")
        wiped.start()
        for machine in rig.machines.values():
            machine.host.mend()
        wait_until(lambda: f"the members {sorted([primary.node, wiped.node])} have not voted" in behind.problems())
        time.sleep(SUSPICION_S)
        assert behind.info().primary == 0
        primary.start()


def test_a_switchover_needs_no_repair(rig, primary):
    wanted, counts = rig.others(primary)[-1], [primary.count_in_log(word) for word in ("rewinding", "cloning")]
    with checked_load(rig):
        *notes, outcome = rig.cli(f"quorate postgresql switchover {wanted.node}").splitlines()

    assert outcome == f"node {wanted.node} is now the primary"
    assert all(note.startswith("the drain ") for note in notes)  # the load is never silent, and has no health checks
    assert [primary.count_in_log(word) for word in ("rewinding", "cloning")] == counts


@pytest.mark.long
def test_a_switchover_avoids_a_standby_that_has_not_replayed_its_wal(rig, primary):
    late, current = rig.others(primary)
    with checked_load(rig, is_heavy=False):
        send(late.processes(": startup"), signal.SIGSTOP)
        with primary.superuser() as sql:
            sql.execute("SELECT pg_logical_emit_message(true, 'test', repeat('x', 5 << 20))")
        time.sleep(SUSPICION_S)
        with no_failover(rig):
            assert "MiB to replay" in rig.cli(f"quorate postgresql switchover {late.node}", status=1)

        assert f"node {current.node} is now the primary" in rig.cli("quorate postgresql switchover")


@pytest.mark.long
def test_a_failover_avoids_a_standby_whose_replay_stands_still(rig, primary):
    """Both have the same WAL, and little to replay. The lower number would win."""
    late, current = sorted(rig.others(primary), key=lambda machine: machine.node)
    epoch = rig.serving()[1].epoch
    send(replay := late.processes(": startup"), signal.SIGSTOP)
    with primary.superuser() as sql:
        sql.execute("SELECT pg_logical_emit_message(true, 'test', 'unreplayed')")
        flushed = "SELECT count(*) = 2 FROM pg_stat_replication WHERE flush_lsn = pg_current_wal_flush_lsn()"
        wait_until(lambda: sql.execute(flushed).fetchone()[0])

    primary.kill()

    successor, info = rig.serving(after=epoch)
    send(replay, signal.SIGCONT)
    assert (successor.node, info.epoch) == (current.node, epoch + 1)


@pytest.mark.long
def test_a_rewind_needs_neither_a_session_nor_wal_that_a_slot_has_kept(rig, primary):
    """Both servers refuse sessions as standbys, because of the savepoints. The last checkpoint is far before the fork."""
    counts = [primary.count_in_log(word) for word in ("rewinding", "cloning")]
    savepoints = "BEGIN;" + "SAVEPOINT one; INSERT INTO ballast VALUES (0); RELEASE one;" * 100
    with checked_load(rig, is_heavy=False) as load, contextlib.ExitStack() as stack:
        old, other = (stack.enter_context(contextlib.closing(primary.superuser())) for _ in range(2))
        old.execute(savepoints)
        other.execute("CHECKPOINT")
        for _ in range(6):
            other.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
        load.more()
        send(primary.processes("walsender .* streaming"), signal.SIGSTOP)
        other.execute("SET synchronous_commit = local; CREATE TABLE only_here AS SELECT generate_series(1, 9999)")
        successor = fail_over(rig, load, primary.kill)
        stack.enter_context(contextlib.closing(successor.superuser())).execute(savepoints)
        with successor.superuser() as sql:
            sql.execute("CHECKPOINT; CHECKPOINT")
        rig.heal()

    assert [primary.count_in_log(word) for word in ("rewinding", "cloning")] == [counts[0] + 1, counts[1]]
    with rig.serving()[0].superuser() as sql:
        wait_until(lambda: sql.execute("SHOW wal_keep_size").fetchone() == ("48MB",))


def test_a_node_that_stops_hands_over_first(rig, primary):
    traceback_count = primary.count_in_log("Traceback")  # an earlier test may have killed its supervisor
    with checked_load(rig) as load:
        assert fail_over(rig, load, primary.stop) is not primary

    assert primary.count_in_log("Traceback") == traceback_count


def test_a_cancelled_commit_on_a_primary_that_is_cut_off_is_no_success(rig, primary):
    with checked_load(rig) as load, contextlib.closing(psycopg.connect(primary.url(), autocommit=True)) as sql:
        writer = load.new_writer()

        def insert():
            with contextlib.suppress(psycopg.Error):
                sql.execute("INSERT INTO numbers VALUES (%s, 1)", [writer])
                load.acknowledged[writer].append((time.monotonic(), 1))

        def cancel_in_partition():
            primary.cut(*rig.others(primary))
            thread.start()
            time.sleep(0.2)
            with contextlib.suppress(psycopg.Error):
                sql.cancel_safe(timeout=1)

        thread = threading.Thread(target=insert)
        fail_over(rig, load, cancel_in_partition, rig.others(primary))
        rig.heal()
        thread.join()

        assert load.acknowledged[writer] == []


def test_a_long_recovery_of_the_winner_is_not_interrupted(rig, primary):
    """Its recovery gets so little of a processor that it takes longer than any timeout."""
    winner, behind = rig.others(primary)
    with checked_load(rig) as load:
        behind.cut(primary)
        [recovery] = winner.processes(": startup")
        send([recovery], signal.SIGSTOP)
        with primary.superuser() as sql:
            sql.execute("INSERT INTO ballast SELECT n FROM generate_series(1, 2000000) AS n")
        load.more()
        epoch = primary.info().epoch + 1
        primary.kill()
        wait_until(lambda: winner.info().primary == winner.node)
        for _ in range(8):
            used_s = sum(recovery.cpu_times()[:2])
            send([recovery], signal.SIGCONT)
            while sum(recovery.cpu_times()[:2]) == used_s:
                time.sleep(0.002)
            send([recovery], signal.SIGSTOP)
            time.sleep(2)
        assert not winner.info().is_serving
        send([recovery], signal.SIGCONT)

        assert rig.serving()[1].epoch == epoch
