"""The action of each kind of incident. It gets the scene and its victims, and expects nothing of the cluster."""

import contextlib
import itertools
import shutil
import signal
import time
from functools import partial

import psycopg

from quorate.postgresql.server import Server
from tests.contract.supervisor import mistakes
from tests.contract.supervisor.load import HEAVY
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import WAIT_S, kill, send, wait_until

NUMBERS = itertools.count(1)
# The manual gives the primary a second to change a subscription. A busy machine needs more.
SUBSCRIPTION_S = 5
# A primary looks at its collations every 30 s.
COLLATION_S = 45
PUBLISHER_SETTINGS = f"listen_addresses = '{host_of(100)}'\nwal_level = logical\nwal_sender_timeout = 5s\nfsync = off\n"
# Cancelling the commits of applications is a stated limit.
CANCEL = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'quorate' AND wait_event = 'SyncRep'"


def kill_machines(scene, *machines):
    if len(machines) > 1:
        mistakes.kill_at_once(scene.rig)
    else:
        machines[0].kill()


def kill_process(title, _scene, machine):
    kill(wait_until(lambda: machine.processes(title), title)[:1])


def kill_node(_scene, machine):
    machine.process.kill()
    machine.process.wait()


def freeze(_scene, machine):
    send(machine.processes(), signal.SIGSTOP)


def signal_server(number, count, _scene, machine):
    send(machine.server()[:count], number)


def cut(scene, machine):
    scene.cut_off(machine)


def start_without_record(scene, machine):
    """Its supervisor runs before its node can read the record, which arrives at the return."""
    machine.kill()
    scene.cut_off(machine)
    machine.start()
    wait_until(lambda: machine.processes("postgresql.supervisor"), "a supervisor")


def cancel_barriers(scene, primary):
    """A script cancels slow statements on a primary that is deposed unawares."""
    sql = scene.during_round.enter_context(contextlib.closing(primary.superuser()))
    mistakes.pause_supervisor(primary)
    scene.cut_off(primary)
    scene.repeat(lambda: sql.execute(CANCEL))


def take_lock(scene, machine):
    sql = scene.during_round.enter_context(contextlib.closing(psycopg.connect(machine.url(), autocommit=True)))
    sql.execute("SELECT pg_advisory_lock(%s)", [key := next(NUMBERS)])
    scene.judge.dead_locks.append(key)
    scene.afterwards.callback(scene.judge.dead_locks.remove, key)


def freeze_with_lock(scene, machine):
    take_lock(scene, machine)
    freeze(scene, machine)


def vanish_with_lock(scene, machine):
    take_lock(scene, machine)
    scene.cut_off(machine)  # so that its kernel cannot close the connections
    machine.kill()


def promote_by_hand(_scene, standby):
    mistakes.promote_by_hand(standby)
    standby.kill()


def stop_and(mistake, _scene, machine):
    machine.stop()
    mistake(machine)


def run_beside_node(_scene, standby):
    """The operator is faster than the supervisor, which would start the server again."""
    supervisor = mistakes.pause_supervisor(standby)
    send(standby.server()[:1], signal.SIGINT)
    wait_until(lambda: not (standby.home / "data/postmaster.pid").exists(), "the shutdown")
    mistakes.run_single_user(standby)
    send(supervisor, signal.SIGCONT)


def put_older_copy_back(end, scene, machine):
    mistakes.save_copy(machine, scene.load)
    getattr(machine, end)()
    mistakes.put_copy_back(machine)


def delete_data(_scene, machine):
    machine.kill()
    shutil.rmtree(machine.home / "data")


def delete_wal_of_standby(_scene, standby):
    mistakes.delete_wal(standby)
    standby.kill()


def delete_wal_of_running_standby(_scene, standby):
    """If it goes on as if nothing had happened, a later round lacks its vote."""
    mistakes.delete_wal(standby)


def delete_wal_of_primary(scene, primary):
    with scene.judge.deleting_wal(scene.load) if scene.may_lose_commits else contextlib.nullcontext():
        mistakes.delete_wal(primary)


def delete_wal_and_connect(scene, primary):
    """The first commit of a session creates the file again. If it has several pages, the standbys get WAL with a hole."""
    with contextlib.closing(psycopg.connect(primary.url(), autocommit=True)) as sql:
        delete_wal_of_primary(scene, primary)
        sql.pgconn.send_query(HEAVY.encode())
        time.sleep(0.2)


def delete_shared_memory(scene, primary):
    def clean_up():
        scene.judge.databases.remove(name)
        mistakes.drop_fillers(scene.rig)
        scene.execute(f"DROP DATABASE {name} WITH (FORCE)")

    mistakes.create_late_database(scene.rig, name := f"late_{next(NUMBERS)}")
    scene.judge.databases.append(name)
    scene.afterwards.callback(clean_up)
    mistakes.delete_shared_memory(primary)


def make_group_writable(scene, *machines):
    kill_machines(scene, *machines)
    for machine in machines:
        mistakes.make_group_writable(machine)


def expect_sum(scene, table, total):
    """The table is dropped after the round, with any damage that nothing has read."""
    scene.judge.results[query := f"SELECT sum(n) FROM {table}"] = str(total)
    scene.afterwards.callback(scene.execute, f"DROP TABLE {table}")
    scene.afterwards.callback(scene.judge.results.pop, query)
    return query


def damage_page(scene, primary):
    mistakes.create_damaged_table(scene.rig, table := f"damaged_{next(NUMBERS)}", [primary])
    query = expect_sum(scene, table, 500_500)
    with scene.rig.connect() as sql, contextlib.suppress(psycopg.errors.DataCorrupted):
        sql.execute(query)


def use_outdated_collation(scene, primary):
    """A migration begins to use a collation whose version in the catalog is from before an upgrade of ICU."""
    name = f"outdated_{next(NUMBERS)}"
    scene.execute(f"CREATE COLLATION {name} (provider = icu, locale = 'de', version = '1.0')")
    scene.execute(f"CREATE TABLE {name} (word text COLLATE {name})")
    scene.afterwards.callback(scene.execute, f"DROP TABLE {name}; DROP COLLATION {name}")
    with primary.superuser() as sql, contextlib.suppress(TimeoutError, psycopg.OperationalError):
        is_recorded = "SELECT collversion <> '1.0' FROM pg_collation WHERE collname = %s"
        wait_until(lambda: sql.execute(is_recorded, [name]).fetchone()[0], timeout_s=COLLATION_S)


def create_unlogged_and_kill(scene, primary):
    """A standby has the new table, its index and its sequence only from the WAL."""
    table = f"scratch_{next(NUMBERS)}"
    with primary.superuser() as sql:
        sql.execute(f"CREATE UNLOGGED TABLE {table} (id serial PRIMARY KEY); ALTER TABLE {table} OWNER TO app")
    query = f"WITH new AS (INSERT INTO {table} DEFAULT VALUES RETURNING id) SELECT id > 0 FROM new"
    scene.judge.results[query] = "t"
    scene.afterwards.callback(scene.execute, f"DROP TABLE {table}")
    scene.afterwards.callback(scene.judge.results.pop, query)
    primary.kill()


def change_superusers(statements, scene, primary, *others):
    mistakes.change_superusers_unnoticed(primary, statements)
    kill_machines(scene, primary, *others)


def start_publisher(scene):
    """Return a session of a server outside of the cluster, which no cut separates from a node."""
    programs, folder = scene.rig.programs, scene.rig.directory / f"publisher-{next(NUMBERS)}"
    folder.mkdir()
    programs.give(folder)
    programs.create_throwaway(folder / "data", PUBLISHER_SETTINGS)
    (folder / "data/pg_hba.conf").write_text("host all all samenet trust\n")
    server = Server(programs, folder / "data", folder / "log")
    scene.servers.callback(server.kill)
    server.start("-k", folder)
    server.wait_until_ready(WAIT_S)
    return scene.servers.enter_context(psycopg.connect(host=host_of(100), user="postgres", autocommit=True))


def subscribe_and(fault, scene, primary):
    """The subscription has its default `synchronous_commit`. Its publisher writes until the nodes have returned."""
    publisher, table = start_publisher(scene), f"feed_{next(NUMBERS)}"
    publisher.execute(f"CREATE TABLE {table} (n int); CREATE PUBLICATION feed FOR ALL TABLES")
    scene.execute(f"CREATE TABLE {table} (n int); GRANT SELECT ON {table} TO app")
    source = f"host={host_of(100)} user=postgres dbname=postgres"
    scene.execute(f"CREATE SUBSCRIPTION feed CONNECTION '{source}' PUBLICATION feed WITH (copy_data = false)")
    with primary.superuser() as sql, contextlib.suppress(TimeoutError):
        is_changed = "SELECT subsynccommit = 'on' FROM pg_subscription"
        wait_until(lambda: sql.execute(is_changed).fetchone()[0], timeout_s=SUBSCRIPTION_S)

    def expect_all_rows():
        expect_sum(scene, table, publisher.execute(f"SELECT sum(n) FROM {table}").fetchone()[0])
        for statement in ("DROP SUBSCRIPTION feed", "ALTER SUBSCRIPTION feed SET (slot_name = NONE)"):
            scene.afterwards.callback(scene.execute, statement)
        scene.afterwards.callback(scene.execute, "ALTER SUBSCRIPTION feed DISABLE")

    scene.during_round.callback(expect_all_rows)
    scene.repeat(lambda: publisher.execute(f"INSERT INTO {table} VALUES (1)"))
    scene.load.more()
    fault(scene, primary)


ACTIONS = {
    "kill-machine": kill_machines,
    "kill-all": kill_machines,
    "kill-node": kill_node,
    "kill-supervisor": partial(kill_process, "postgresql.supervisor"),
    "kill-port": partial(kill_process, "postgresql.port"),
    "kill-postmaster": partial(kill_process, "bin/postgres -D"),
    "kill-backend": partial(kill_process, ": app app "),
    "freeze-machine": freeze,
    "freeze-server": partial(signal_server, signal.SIGSTOP, None),
    "cut": cut,
    "stop": lambda _scene, machine: machine.stop(),
    "start-without-record": start_without_record,
    "cancel-barriers": cancel_barriers,
    "shutdown-smart": partial(signal_server, signal.SIGTERM, 1),
    "shutdown-fast": partial(signal_server, signal.SIGINT, 1),
    "shutdown-immediate": partial(signal_server, signal.SIGQUIT, 1),
    "locks-of-frozen-port": freeze_with_lock,
    "locks-of-lost-port": vanish_with_lock,
    "by-hand-promotion": promote_by_hand,
    "by-hand-reset": partial(stop_and, mistakes.reset_wal),
    "by-hand-single-user": partial(stop_and, mistakes.run_single_user),
    "by-hand-beside-node": run_beside_node,
    "older-copy-after-stop": partial(put_older_copy_back, "stop"),
    "older-copy-after-crash": partial(put_older_copy_back, "kill"),
    "delete-data": delete_data,
    "delete-wal-of-standby": delete_wal_of_standby,
    "delete-wal-of-running-standby": delete_wal_of_running_standby,
    "delete-wal-of-primary": delete_wal_of_primary,
    "delete-wal-and-connect": delete_wal_and_connect,
    "delete-shared-memory": delete_shared_memory,
    "group-writable": make_group_writable,
    "damaged-page": damage_page,
    "outdated-collation": use_outdated_collation,
    "unlogged-and-kill": create_unlogged_and_kill,
    "superuser-password": partial(
        change_superusers, "ALTER ROLE quorate PASSWORD 'a'; ALTER ROLE postgres PASSWORD 'b'"
    ),
    "superuser-nologin": partial(change_superusers, "ALTER ROLE quorate NOLOGIN; ALTER ROLE postgres NOLOGIN"),
    "superuser-demoted": partial(change_superusers, "ALTER ROLE quorate NOSUPERUSER"),
    "superuser-dropped": partial(change_superusers, "DROP OWNED BY quorate; DROP ROLE quorate"),
    "subscription-and-cut": partial(subscribe_and, cut),
    "subscription-and-kill": partial(subscribe_and, kill_machines),
}
