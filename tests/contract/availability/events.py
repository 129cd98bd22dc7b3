"""The events of the trial, each with its bounds.

An action is a generator that gets the rig and the shop. It prepares what is not judged and yields, causes the event and
yields again, and then undoes what `Rig.heal` and `tidy` would not.
"""

import contextlib
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import psutil
import psycopg

from quorate.lab.processes.children import die_with_parent
from quorate.postgresql.host_order import SILENCE_OPTIONS
from tests.bounds import check_bound
from tests.contract.availability.bounds import Bounds
from tests.contract.supervisor.load import HEAVY, TABLES
from tests.contract.supervisor.network import Host
from tests.contract.supervisor.rig import send, wait_until

MEGABIT_COUNT = 100
READ_PORT = 5433
CROWD_COUNT = 8
COMMAND_S = 400
CLONE_MB = 100
CONNECT_TIMEOUT_S = 5
# 16 MB for each standby at this rate are like 2 GB at 1 Gbit/s.
INDEX_MEGABIT_COUNT = 10
INDEXED = """CREATE TABLE events AS SELECT (SELECT string_agg(md5(n || '-' || m), '') FROM generate_series(1, 8) m) AS name
FROM generate_series(1, 50000) n"""


class Event(NamedTuple):
    action: Callable
    bounds: Bounds
    # How long after the action the rates are measured.
    wait_s: float = 0
    # Whether a member is out of action until the event is undone.
    takes_member: bool = False


def tidy(rig):
    """Remove what the events have stored."""
    with rig.serving()[0].superuser() as sql:
        sql.execute("DROP TABLE IF EXISTS events, ballast")
        for name in ("outdated", "wrong"):
            sql.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")


def _fill_segment(rig, size_mb):
    """Begin a segment of WAL with this much in it. The standbys get the last segment again from a new primary."""
    with rig.serving()[0].superuser() as sql:
        sql.execute("SELECT pg_switch_wal()")
        sql.execute("SELECT pg_logical_emit_message(true, 'trial', repeat('x', %s))", [size_mb << 20])


def switch_over(rig, _shop):
    former, _info = rig.serving()
    _fill_segment(rig, 14)
    yield
    rig.cli("quorate postgresql switchover", timeout_s=COMMAND_S)
    assert rig.serving()[0] is not former, "the primary has not moved"
    yield


def switch_over_beside_late_replay(rig, _shop):
    late, prompt = rig.others(rig.serving()[0])
    send(replay := late.processes("startup"), signal.SIGSTOP)
    with rig.connect(**SILENCE_OPTIONS) as sql:
        sql.execute(f"{TABLES}; {'; '.join([HEAVY] * 20)}")
    yield
    rig.cli("quorate postgresql switchover", timeout_s=COMMAND_S)
    assert rig.serving()[0] is prompt, "the standby that replays has not taken over"
    yield
    send(replay, signal.SIGCONT)


def switch_over_without_a_standby(rig, _shop):
    """The first commit of the new primary must wait for the old one."""
    lost, successor = rig.others(rig.serving()[0])
    lost.switch_off()
    time.sleep(SILENCE_S)
    yield
    rig.cli("quorate postgresql switchover", timeout_s=COMMAND_S)
    assert rig.serving()[0] is successor, "the primary has not moved"
    yield


def switch_over_beside_a_second_connection(rig, shop):
    """A transaction opens further connections. One waits for the new primary, so the drain lasts until its deadline."""
    waits_s = []
    with psycopg.connect(shop.timed_url) as first, ThreadPoolExecutor(1) as threads:
        yield
        first.execute("SELECT 1")
        command = threads.submit(rig.cli, "quorate postgresql switchover --wait 0")
        while not command.done():
            began = time.monotonic()
            with psycopg.connect(shop.timed_url) as second:
                waits_s.append(time.monotonic() - began)
                second.execute("SELECT 2")
            time.sleep(0.2)
        first.close()
    print(f"the second connection has waited for {max(waits_s):.1f} s")
    assert "had to end" in command.result(), "the transaction is not named"
    check_bound(max(waits_s) < CONNECT_TIMEOUT_S, "a second connection within the printed timeout")
    yield


def change_settings(rig, shop):
    [count] = shop.column("SHOW max_locks_per_transaction")
    _fill_segment(rig, 6)
    yield
    changes = f"max_locks_per_transaction={int(count) + 1} \"search_path='shop, public'\""
    rig.cli(f"quorate postgresql settings {changes}", timeout_s=COMMAND_S)
    yield


def restart_all(rig, _shop):
    yield
    rig.cli("quorate rollout restart", timeout_s=COMMAND_S)
    yield


def lose_first_machine(end, rig, _shop, *, is_primary):
    """It also has the cluster's own leader."""
    rig.make_primary(rig.machines[1 if is_primary else 2])
    rig.cli("quorate cluster transfer-leader 1")
    yield
    getattr(rig.machines[1], end)()
    yield


def freeze_primary(rig, _shop):
    """Its machine is paused, and later goes on."""
    primary, _info = rig.serving()
    yield
    primary.host.unplug()
    send(primary.processes(), signal.SIGSTOP)
    yield


def lose_first_machine_under_backlog(rig, shop):
    """The rate of tasks is the highest that the worker reaches, and not that of the customers."""
    rig.make_primary(rig.machines[1])
    began = time.monotonic()
    with shop.backlog():
        wait_until(lambda: sum(call.kind == "task" for call in shop.calls(began)) > 100, "a backlog", interval_s=0.5)
        yield
        rig.machines[1].switch_off()
        yield


def crash_server(rig, _shop):
    primary, _info = rig.serving()
    yield
    send(primary.server(), signal.SIGKILL)
    yield


def crash_port(rig, _shop):
    primary, _info = rig.serving()
    yield
    send(primary.processes(r"quorate\.postgresql\.port"), signal.SIGKILL)
    yield


def cut_off_primary(rig, _shop):
    """The site still reaches it."""
    primary, _info = rig.serving()
    yield
    primary.cut(*rig.others(primary))
    yield


def hang_disk_of_primary(rig, _shop):
    primary, _info = rig.serving()
    yield
    primary.hanging.touch()
    yield


def interrupt_link(rig, _shop):
    primary, _info = rig.serving()
    yield
    primary.host.unplug()
    time.sleep(1)
    primary.host.mend()
    yield


def clone_standby(rig, _shop):
    """The clone takes all of the primary's link for longer than the rates are measured."""
    standby = rig.others(rig.serving()[0])[0]
    with rig.connect(**SILENCE_OPTIONS) as sql:
        sql.execute(TABLES)
        for _ in range(CLONE_MB * 5):
            sql.execute(HEAVY)
        sql.execute("VACUUM")  # during the clone, autovacuum would write each page to the WAL, and commits would wait
    yield
    clone_count = standby.count_in_log("cloning")
    shutil.rmtree(standby.home.rename(standby.home.with_name("deleted")), ignore_errors=True)
    wait_until(lambda: standby.count_in_log("cloning") > clone_count, "a clone")
    yield


def renew_certificates(rig, _shop):
    names = [f"node-{node}" for node in rig.machines]
    yield
    rig.cli(f"quorate security certs postgresql {' '.join(names)} --dir {rig.directory} --renew")
    yield


@contextlib.contextmanager
def _delayed_names(rig, delay_s):
    """Only the nodes are affected. A site that cannot look up names fails beside one plain server too."""
    rig.names.delays_s = {machine.host.address: delay_s for machine in rig.machines.values()}
    try:
        yield
    finally:
        rig.names.delays_s = {}


def delay_names(delay_s, rig, _shop):
    yield
    with _delayed_names(rig, delay_s):
        yield


def restart_without_names(rig, _shop):
    """Each node must find its peers at the addresses that it has stored, and so must the backups."""

    def complaint_count():
        pattern = "PostgreSQL is not archived: .*name resolution"
        return sum(len(re.findall(pattern, machine.log.read_text())) for machine in rig.machines.values())

    former_count = complaint_count()
    yield
    with _delayed_names(rig, None):
        rig.cli("quorate rollout restart", timeout_s=COMMAND_S)
        yield
    assert complaint_count() == former_count, "the backups have needed the name server"


def slow_down_standbys(rig, _shop, *, count, sync_ms):
    """A disk with 0 ms hangs."""
    standbys = rig.others(rig.serving()[0])[:count]
    yield
    for standby in standbys:
        standby.hanging.write_bytes(bytes(sync_ms))
    yield


def build_large_index(rig, _shop):
    primary, _info = rig.serving()
    with rig.connect(**SILENCE_OPTIONS) as sql:
        sql.execute(INDEXED)
        sql.execute("VACUUM events")
        yield
        primary.host.limit_rate(INDEX_MEGABIT_COUNT)
        try:
            sql.execute("CREATE INDEX ON events (name)")
            yield
        finally:
            primary.host.limit_rate(MEGABIT_COUNT)


def lose_web_server(rig, shop):
    """It is switched off while a reply is on its way, which keepalives do not notice."""
    statements = ["-c", "BEGIN; SELECT pg_advisory_xact_lock(1), pg_sleep(3)", "-c", "SELECT pg_sleep(600)"]
    with contextlib.closing(Host(9)) as host, psycopg.connect(shop.timed_url, autocommit=True) as sql:
        yield
        command = [*host.prefix, rig.programs.path("psql"), "-X", shop.url, *statements]
        with subprocess.Popen(command, preexec_fn=die_with_parent, stdout=subprocess.DEVNULL) as client:
            try:
                wait_until(lambda: sql.execute("SELECT FROM pg_locks WHERE locktype = 'advisory'").rowcount, "its lock")
                host.unplug()
            finally:
                client.kill()
        sql.execute("SET lock_timeout = '75s'; SELECT pg_advisory_xact_lock(1)")
        yield


def spoil_other_databases(rig, _shop):
    """An owner creates one with a wrong version of its collation. Another one is as after an update of ICU."""
    yield
    with rig.connect(**SILENCE_OPTIONS) as sql:
        sql.execute("CREATE DATABASE outdated")
        sql.execute("CREATE DATABASE wrong TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C' COLLATION_VERSION '1'")
    with rig.serving()[0].superuser("outdated") as sql:
        sql.execute("CREATE COLLATION german (provider = icu, locale = 'de', version = '1.0')")
        sql.execute("CREATE TABLE words (word text COLLATE german PRIMARY KEY)")
    yield


def kill_report(rig, _shop):
    """Its retry is killed too, wherever it runs, as by a kernel that is out of memory."""
    url = rig.url().replace(":5432", f":{READ_PORT}")
    wait_until(lambda: any(machine.info().read_route == "own standby" for machine in rig.running()), "a spare standby")
    yield
    for _attempt in range(2):
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url) as report:
            [(is_on_standby,)] = report.execute("SELECT pg_is_in_recovery()")
            if is_on_standby:
                psutil.Process(report.info.backend_pid).kill()
        time.sleep(0.5)
    yield


def cancel_stuck_export(_rig, shop):
    """Its client reads nothing."""
    with contextlib.closing(psycopg.connect(shop.timed_url, autocommit=True)) as sql:
        yield
        sql.pgconn.send_query(b"COPY (SELECT generate_series(1, 100000000)) TO STDOUT")
        time.sleep(3)
        sql.cancel_safe()
        yield


def back_up(rig, _shop):
    yield
    rig.cli(f"quorate backup create {rig.directory}/backups --full", timeout_s=COMMAND_S)
    yield


def maintain_under_load(rig, shop):
    """The site gets half of the requests that it can serve."""
    began = time.monotonic()
    with shop.crowd(CROWD_COUNT, 0):
        time.sleep(4)
    order_rate = sum(call.kind == "order" for call in shop.calls(began)) / (time.monotonic() - began)
    print(f"the site can serve {5 * order_rate:.0f} requests a second")
    [count] = shop.column("SHOW max_locks_per_transaction")
    with shop.crowd(CROWD_COUNT, 2 * CROWD_COUNT / order_rate):
        yield
        try:
            rig.cli("quorate postgresql switchover", timeout_s=COMMAND_S)
            rig.cli(f"quorate postgresql settings max_locks_per_transaction={int(count) + 1}", timeout_s=COMMAND_S)
            rig.cli("quorate rollout restart", timeout_s=COMMAND_S)
        finally:  # the rates are compared under the same load, also if a command has refused
            yield


UNNOTICED = Bounds()
PLANNED = Bounds(election_count=1).with_pause(read_s=4.5, write_s=4.5)
# The five customers and the two children of the worker may each lose the call that they have in progress.
CRASH = Bounds(failed_request_count=5, failed_task_count=2, election_count=1).with_pause(read_s=10, write_s=10)
# A driver needs 10 s to give up an open connection, and 5 s for a new one.
SILENCE_S = 10 + 5 + 2
LOSS = CRASH.with_pause(read_s=SILENCE_S, write_s=SILENCE_S)
# With `quorate.django`, a process asks the other ports.
NOTICED_LOSS = CRASH.with_pause(read_s=6, write_s=6)

EVENTS = {
    "switchover": Event(switch_over, PLANNED),
    "switchover-beside-late-replay": Event(switch_over_beside_late_replay, PLANNED, takes_member=True),
    "switchover-without-a-standby": Event(switch_over_without_a_standby, PLANNED, takes_member=True),
    "switchover-beside-a-second-connection": Event(switch_over_beside_a_second_connection, PLANNED),
    "settings": Event(change_settings, PLANNED),
    "rollout": Event(restart_all, PLANNED),
    "primary-stops": Event(partial(lose_first_machine, "stop", is_primary=True), PLANNED, takes_member=True),
    "standby-stops": Event(
        partial(lose_first_machine, "stop", is_primary=False), PLANNED._replace(election_count=0), takes_member=True
    ),
    "server-crashes": Event(crash_server, CRASH, wait_s=CRASH.write_s),
    "port-crashes": Event(crash_port, CRASH._replace(election_count=0), wait_s=CRASH.write_s),
    # Its port must refuse connections, so that the site tries another one.
    "primary-is-cut-off": Event(
        cut_off_primary, CRASH._replace(closed_port_count=1), wait_s=CRASH.write_s, takes_member=True
    ),
    # The members need 10 s to tell a disk that hangs from a slow one.
    "primary-disk-hangs": Event(hang_disk_of_primary, LOSS, wait_s=SILENCE_S, takes_member=True),
    # TCP repeats a segment after 0.2, 0.6, 1.4 and 3 s, and a SYN after 1 and 3 s.
    "link-is-interrupted": Event(interrupt_link, UNNOTICED.with_pause(read_s=3.5, write_s=3.5), wait_s=4),
    "primary-stays-off": Event(
        partial(lose_first_machine, "switch_off", is_primary=True), NOTICED_LOSS, wait_s=11, takes_member=True
    ),
    "primary-stays-off-under-backlog": Event(
        lose_first_machine_under_backlog, NOTICED_LOSS, wait_s=11, takes_member=True
    ),
    "primary-freezes": Event(freeze_primary, NOTICED_LOSS._replace(closed_port_count=1), wait_s=11, takes_member=True),
    # The cluster may have to elect its own leader, and the worker to find it.
    "standby-stays-off": Event(
        partial(lose_first_machine, "switch_off", is_primary=False),
        UNNOTICED.with_pause(write_s=7),
        wait_s=12,
        takes_member=True,
    ),
    "names-silent": Event(partial(delay_names, None), UNNOTICED, wait_s=22),
    "names-slow": Event(partial(delay_names, 4), UNNOTICED, wait_s=14),
    "rollout-without-names": Event(restart_without_names, PLANNED),
    "standby-disk-hangs": Event(
        partial(slow_down_standbys, count=1, sync_ms=0), UNNOTICED.with_pause(write_s=7), wait_s=14, takes_member=True
    ),
    # The orders share a row, so each waits for the sync of the one before it, and for that of its ticket.
    "standby-disks-slow": Event(
        partial(slow_down_standbys, count=2, sync_ms=200), Bounds(write_share=0.2).with_pause(write_s=5), wait_s=10
    ),
    # A commit waits for all WAL before it, as with any synchronous standby.
    "large-index": Event(build_large_index, UNNOTICED.with_pause(write_s=60), wait_s=5),
    # At the end of a clone, PostgreSQL pads a segment of WAL. A commit waits until its 16 MB have reached the other
    # standby, beside the same for the clone. That takes 2.75 s.
    "standby-is-cloned": Event(clone_standby, UNNOTICED.with_pause(write_s=2.75 + 2), wait_s=2, takes_member=True),
    # A node reads them every 10 s.
    "certificates-are-renewed": Event(renew_certificates, UNNOTICED, wait_s=12),
    "web-server-off": Event(lose_web_server, UNNOTICED),
    # A primary looks at its collations every 30 s.
    "spoiled-databases": Event(spoil_other_databases, UNNOTICED, wait_s=32),
    "report-is-killed": Event(kill_report, UNNOTICED, wait_s=2, takes_member=True),
    "stuck-export-is-cancelled": Event(cancel_stuck_export, UNNOTICED),
    "backup": Event(back_up, UNNOTICED.with_pause(write_s=2.75 + 2)),
    "maintenance-under-load": Event(maintain_under_load, PLANNED._replace(election_count=3)),
}
