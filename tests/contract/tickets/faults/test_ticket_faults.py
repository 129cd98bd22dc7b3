"""No job or step is lost, doubled or run without its cause when real processes and servers fail."""

import contextlib
import functools
import os
import shutil
import signal

import psycopg
import pytest

from tests.contract.test_django import wait_until
from tests.contract.tickets.faults.rig import JOBS, Rig, end, has_ended
from tests.releases.trees import PREVIOUS, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

on_each_stack = pytest.mark.parametrize(
    "stack", ["django", "django-pgbouncer", "psycopg2", "psycopg-pgbouncer", "psycopg_async", "asyncpg-pgbouncer"]
)


@pytest.fixture
def make_rig(make_cluster, tmp_path):
    with contextlib.ExitStack() as cleanup:

        def make(stack, node_count=1, **options):
            driver, _, pool = stack.partition("-")
            return Rig(cleanup, tmp_path, make_cluster(node_count), driver, is_pooled=bool(pool), **options)

        yield make


def kill_at(rig, producer_places, worker_places):
    for place in producer_places:
        with rig.held(place) as producer:
            end(producer)
    for place in worker_places:
        rig.start(["work"])
        with rig.held(place) as worker:
            end(worker)
    rig.start(["work"])


def kill_after_commits(rig):
    kill_at(rig, ["before offer"], ["job after commit"])
    rig.pay()


@pytest.mark.promise("If and only if", "Rows once")
def test_a_producer_and_a_worker_die_after_their_commits(make_rig):
    rig = make_rig("django")
    kill_after_commits(rig)
    rig.settle()

    assert len(rig.orders()) == 3
    assert rig.faults() == {}


@pytest.mark.long
@on_each_stack
def test_producers_workers_nodes_and_postgresql_are_killed(make_rig, stack):
    rig = make_rig(stack, node_count=3)
    commits = ["job before commit", "job after commit", "step before commit", "step after commit"]
    kill_at(rig, ["order", "before offer", "after offer"], ["notify", *commits])
    for place in ("job before commit", "step before commit"):
        with rig.held(place):
            rig.postgres.kill()
            rig.start_postgres()
        rig.wait_for_effects()
    for place in ("job after commit", "step after commit"):
        with rig.held(place):
            leader = rig.cluster.wait_for_leader()
            leader.end(signal.SIGKILL)
        leader.start()
    rig.pay()
    rig.settle()

    assert len(rig.orders()) >= 15
    assert rig.faults() == {}


@pytest.mark.long
@on_each_stack
def test_others_finish_the_work_of_a_paused_worker_and_it_adds_nothing_when_it_wakes(make_rig, stack):
    rig = make_rig(stack)
    rig.start(["work"])
    for place in ("invoice", "job before commit", "job after commit", "step before commit"):
        with rig.held(place) as worker:
            os.kill(worker, signal.SIGSTOP)
        rig.start(["work"])
        rig.pay()
        rig.settle()
        os.kill(worker, signal.SIGCONT)
        end(worker, signal.SIGTERM)

    assert len(rig.orders()) == 8
    assert rig.faults() == {}


def replace_primary(rig, copy):
    """Give the data of a copy to the server that the shop knows. Return where the former data is."""
    rig.postgres.kill()
    former = shutil.move(rig.postgres.data, rig.postgres.host / "former")
    shutil.move(copy.data, rig.postgres.data)
    copy.data.mkdir()
    return former


@contextlib.contextmanager
def failover(rig):
    """Lose the commits of a block, by promoting a standby that has not received them."""
    standby = rig.new_postgres("standby")
    standby.programs.run("pg_basebackup", "-d", rig.address(), "-D", standby.data, "-c", "fast", "-N", "-R")
    standby.start("--fsync=off")
    wait_until(lambda: rig.sql("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'", user="postgres"))
    standby.kill()
    yield
    replace_primary(rig, standby)
    rig.start_postgres("--primary_conninfo=")
    rig.start(["work"])  # it reaches the standby before the promotion
    wait_until(lambda: "is read-only" in rig.log.read_text())
    assert rig.sql("SELECT pg_promote()", user="postgres") == [(True,)]


@contextlib.contextmanager
def restore(rig):
    """Lose the commits of a block, by a recovery to the point before it."""
    backup = rig.new_postgres("backup")
    backup.programs.run("pg_basebackup", "-d", rig.address(), "-D", backup.data, "-c", "fast", "-N")
    rig.sql("SELECT pg_create_restore_point('before')", user="postgres")
    yield
    former = replace_primary(rig, backup)
    (rig.postgres.data / "recovery.signal").touch()
    target = ("--recovery_target_name=before", "--recovery_target_action=promote", "--hot_standby=off")
    rig.start_postgres(f"--restore_command=cp {former}/pg_wal/%f %p", *target)


def lose_commits(rig, loss):
    """Return the orders whose steps are lost, and those that are lost themselves."""

    def wait_for_charges():
        rig.wait_for_effects()
        wait_until(lambda: all(len(rig.run_of(order).steps()) == 2 for order in rig.orders()))

    worker = rig.start(["work"])
    rig.order("done")
    wait_for_charges()
    end(worker, signal.SIGTERM)
    rig.order("waiting")
    with loss(rig):
        worker = rig.start(["work"])
        rig.order("lost-done")
        wait_for_charges()
        os.kill(worker, signal.SIGSTOP)
        rig.start(["order", "lost-waiting", 3], ["stay"])
        wait_until(lambda: len(rig.runs("running")) == 12)
        lost = rig.orders("lost")
    os.kill(worker, signal.SIGCONT)
    rig.order("later")
    for order in lost:
        rig.run_of(order).signal("paid")
    rig.pay()
    return rig.orders("waiting"), lost


def repair_runs(rig):
    """Do what the manual tells a person to do."""
    for order in rig.runs("paused"):
        run = rig.run_of(order)
        if order in rig.orders():
            run.restart(run.steps()[0].path)
        else:
            run.cancel(undo=False)


@pytest.mark.long
@on_each_stack
@pytest.mark.parametrize("loss", [failover, restore])
@pytest.mark.promise("The history that survives")
def test_after_lost_commits_jobs_follow_the_history_that_survives_and_runs_pause(make_rig, stack, loss):
    rig = make_rig(stack)
    uncharged, lost = lose_commits(rig, loss)

    errors = {order: info.error.type for order, info in rig.runs("paused").items()}
    assert errors == dict.fromkeys(uncharged | lost, "LostCommit")
    repair_runs(rig)
    rig.settle()
    assert len(rig.orders()) == 9
    assert rig.faults() == {}


@pytest.mark.long
@on_each_stack
def test_open_tickets_run_on_a_wiped_cluster_once_it_has_adopted_them(make_rig, stack):
    rig = make_rig(stack)
    node = rig.cluster.nodes[1]
    rig.start(["work"])
    with rig.held("job after commit") as worker:
        end(worker)
    rig.order("offered")
    node.end(signal.SIGKILL)
    shutil.rmtree(node.data)
    node.path.with_suffix(".toml.founded").unlink(missing_ok=True)
    rig.order("new", role="order")
    rig.start_cluster()
    rig.start(["work"])
    wait_until(lambda: "--adopt" in rig.log.read_text())
    assert rig.sql("SELECT * FROM effects WHERE NOT starts_with(id, 'held')") == []

    rig.adopt()
    rig.pay()
    rig.settle()

    assert rig.faults(JOBS) == {}
    assert rig.runs("succeeded").keys() >= rig.orders("new")  # runs that had started are lost
    assert rig.faults().keys() <= {"lost"}


@pytest.mark.long
@on_each_stack
def test_orders_go_on_without_the_cluster_and_failed_and_cancelled_jobs_stay_so(make_rig, stack):
    """If each order waited for the timeout of a request, the wait for 15 of them would fail."""
    rig = make_rig(stack)
    node = rig.cluster.nodes[1]
    hopeless = rig.db.queue("hopeless")
    unwanted = rig.db.queue("unwanted")
    rig.start(["work"])
    rig.start(["put", "hopeless"], ["put", "unwanted"])
    unwanted.cancel(wait_until(lambda: unwanted.id_of("only")))
    wait_until(lambda: hopeless.counts().failed)

    node.tell(signal.SIGSTOP)
    rig.order("silent", 15, role="order")
    node.end(signal.SIGKILL)
    rig.order("down", 15, role="order")
    rig.start_cluster()
    rig.pay()
    rig.settle()

    assert rig.faults() == {}
    assert (hopeless.counts().failed, unwanted.counts().ready) == (1, 0)
    assert rig.sql("SELECT error LIKE '%never again%' FROM quorate_tickets WHERE state = 'failed'") == [(True,)]


@pytest.mark.parametrize("stack", ["django", pytest.param("django-pgbouncer", marks=pytest.mark.long)])
def test_a_rolling_deployment_and_its_rollback_double_no_task(make_rig, stack):
    rig = make_rig(stack, lease_s=60)
    start_old = rig.new_launcher("plain", **environment_of(source_tree(PREVIOUS)))
    rig.start(["order", "first", 5], ["stay"])  # the site sweeps while only old workers run
    worker = start_old(["work"])
    wait_until(lambda: len(rig.orders()) == 5)
    rig.wait_for_effects()
    for number, start in enumerate([rig.start, start_old, rig.start]):
        with rig.held("invoice"):
            successor = start(["work"])
            rig.order(f"both-{number}", 10)
            os.kill(worker, signal.SIGTERM)
        wait_until(functools.partial(has_ended, worker))
        worker = successor
    rig.pay()
    rig.settle()

    assert rig.faults() == {}
    assert rig.sql("SELECT count(*) FROM effects WHERE kind = 'notify'") == [(41,)]


@pytest.mark.long
def test_a_backlog_of_runs_leaves_connections_for_the_site(make_rig):
    rig = make_rig("django", lease_s=60)
    rig.order("backlog", 60)
    sessions = "SELECT 1 FROM pg_stat_activity WHERE usename = 'shop'"
    charges = f"{sessions} AND wait_event_type = 'Lock' AND query LIKE '%charge%'"
    with psycopg.connect(rig.address()) as report:
        report.execute("LOCK effects")
        rig.start(["work"])
        wait_until(lambda: all(rig.run_of(order).steps() for order in rig.orders()) and len(rig.sql(charges)) >= 16)
        assert len(rig.sql(charges)) == 16
    rig.pay()
    rig.settle()

    assert rig.faults() == {}
    assert len(rig.sql(sessions)) < 60


def kill_producer(rig):
    kill_at(rig, ["before offer"], [])
    rig.pay()


def restore_and_repair(rig):
    lose_commits(rig, restore)
    repair_runs(rig)


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "scenario", "fault"),
    [
        ("the sweep drops tickets", kill_producer, "lost"),
        ("rows commit before their receipt", kill_after_commits, "doubled"),
        ("a job that is offered again keeps its key", restore_and_repair, "lost"),
        ("a job does not need its ticket", restore_and_repair, "phantom"),
        ("a run does not check its commits", restore_and_repair, "phantom"),
    ],
)
def test_a_planted_bug_is_found(make_rig, bug, scenario, fault):
    rig = make_rig("django", bugs=[bug])
    scenario(rig)
    rig.settle()

    assert fault in rig.faults()
