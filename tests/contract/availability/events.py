"""The events of the trial, each with its bounds.

An action is a generator that gets the rig and the shop. It prepares what is not judged and yields, causes the event and
yields again, and then undoes what `Rig.heal` would not.
"""

import contextlib
import signal
import subprocess
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import psycopg

from quorate.lab.processes.children import die_with_parent
from tests.contract.availability.bounds import Bounds
from tests.contract.supervisor.load import HEAVY, TABLES
from tests.contract.supervisor.network import Host
from tests.contract.supervisor.rig import send, wait_until

MEGABIT_COUNT = 100
COMMAND_S = 400
# 16 MB for each standby at this rate are like 2 GB at 1 Gbit/s.
INDEX_MEGABIT_COUNT = 10
INDEXED = """CREATE TABLE events AS SELECT (SELECT string_agg(md5(n || '-' || m), '') FROM generate_series(1, 8) m) AS name
FROM generate_series(1, 50000) n"""


class Event(NamedTuple):
    action: Callable
    bounds: Bounds
    # How long after the action the rates are measured.
    wait_s: float = 0


def switch_over(rig, _shop):
    former, _info = rig.serving()
    yield
    rig.cli("quorate postgresql switchover")
    assert rig.serving()[0] is not former, "the primary has not moved"
    yield


def switch_over_beside_late_replay(rig, _shop):
    late, prompt = rig.others(rig.serving()[0])
    send(replay := late.processes("startup"), signal.SIGSTOP)
    with rig.connect() as sql:
        sql.execute(f"{TABLES}; {'; '.join([HEAVY] * 20)}")
    yield
    rig.cli("quorate postgresql switchover")
    assert rig.serving()[0] is prompt, "the standby that replays has not taken over"
    yield
    send(replay, signal.SIGCONT)


def change_settings(rig, shop):
    [count] = shop.column("SHOW max_locks_per_transaction")
    yield
    changes = f"max_locks_per_transaction={int(count) + 1} \"search_path='shop, public'\""
    rig.cli(f"quorate postgresql settings {changes}", timeout_s=COMMAND_S)
    yield


def restart_all(rig, _shop):
    yield
    rig.cli("quorate rollout restart", timeout_s=COMMAND_S)
    yield


def lose_first_machine(end, rig, _shop, *, is_primary):
    rig.make_primary(rig.machines[1 if is_primary else 2])
    yield
    getattr(rig.machines[1], end)()
    yield


def crash_server(rig, _shop):
    primary, _info = rig.serving()
    yield
    send(primary.server(), signal.SIGKILL)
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
    """Each node must find its peers at the addresses that it has stored."""
    yield
    with _delayed_names(rig, None):
        rig.cli("quorate rollout restart", timeout_s=COMMAND_S)
        yield


def slow_down_standbys(rig, _shop, *, count, sync_ms):
    """A disk with 0 ms hangs."""
    standbys = rig.others(rig.serving()[0])[:count]
    yield
    for standby in standbys:
        standby.hanging.write_bytes(bytes(sync_ms))
    yield


def build_large_index(rig, _shop):
    primary, _info = rig.serving()
    with rig.connect() as sql:
        sql.execute(INDEXED)
        sql.execute("VACUUM events")
        yield
        primary.host.limit_rate(INDEX_MEGABIT_COUNT)
        try:
            sql.execute("CREATE INDEX ON events (name)")
            yield
        finally:
            primary.host.limit_rate(MEGABIT_COUNT)
        sql.execute("DROP TABLE events")


def lose_web_server(rig, shop):
    """It is switched off while a reply is on its way, which keepalives do not notice."""
    statements = ["-c", "BEGIN; SELECT pg_advisory_xact_lock(1), pg_sleep(3)", "-c", "SELECT pg_sleep(600)"]
    with contextlib.closing(Host(9)) as host, psycopg.connect(shop.url, autocommit=True) as sql:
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
    with rig.connect() as sql:
        sql.execute("CREATE DATABASE outdated")
        sql.execute("CREATE DATABASE wrong TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C' COLLATION_VERSION '1'")
    with rig.serving()[0].superuser("outdated") as sql:
        sql.execute("CREATE COLLATION german (provider = icu, locale = 'de', version = '1.0')")
        sql.execute("CREATE TABLE words (word text COLLATE german PRIMARY KEY)")
    yield
    with rig.serving()[0].superuser() as sql:
        for name in ("outdated", "wrong"):
            sql.execute(f"DROP DATABASE {name} WITH (FORCE)")


UNNOTICED = Bounds()
PLANNED = Bounds(read_s=4.5, write_s=4.5, election_count=1)
# The five customers and the two children of the worker may each lose the call that they have in progress.
CRASH = Bounds(failed_request_count=5, failed_task_count=2, read_s=10, write_s=10, election_count=1)
# A driver needs 10 s to give up an open connection, and 5 s for a new one.
SILENCE_S = 10 + 5 + 2

EVENTS = {
    "switchover": Event(switch_over, PLANNED),
    "switchover-beside-late-replay": Event(switch_over_beside_late_replay, PLANNED),
    "settings": Event(change_settings, PLANNED),
    "rollout": Event(restart_all, PLANNED),
    "primary-stops": Event(partial(lose_first_machine, "stop", is_primary=True), PLANNED),
    "standby-stops": Event(partial(lose_first_machine, "stop", is_primary=False), PLANNED._replace(election_count=0)),
    "server-crashes": Event(crash_server, CRASH, wait_s=CRASH.write_s),
    "primary-stays-off": Event(
        partial(lose_first_machine, "switch_off", is_primary=True),
        CRASH._replace(read_s=SILENCE_S, write_s=SILENCE_S),
        wait_s=SILENCE_S + 5,
    ),
    # The cluster may have to elect its own leader, and the worker to find it.
    "standby-stays-off": Event(
        partial(lose_first_machine, "switch_off", is_primary=False), Bounds(write_s=7), wait_s=12
    ),
    "names-silent": Event(partial(delay_names, None), UNNOTICED, wait_s=22),
    "names-slow": Event(partial(delay_names, 4), UNNOTICED, wait_s=14),
    "rollout-without-names": Event(restart_without_names, PLANNED),
    "standby-disk-hangs": Event(partial(slow_down_standbys, count=1, sync_ms=0), Bounds(write_s=7), wait_s=14),
    # The orders share a row, so each waits for the sync of the one before it, and for that of its ticket.
    "standby-disks-slow": Event(
        partial(slow_down_standbys, count=2, sync_ms=200), Bounds(write_s=5, write_share=0.2), wait_s=10
    ),
    # A commit waits for all WAL before it, as with any synchronous standby.
    "large-index": Event(build_large_index, Bounds(write_s=60), wait_s=5),
    "web-server-off": Event(lose_web_server, UNNOTICED),
    # A primary looks at its collations every 30 s.
    "spoiled-databases": Event(spoil_other_databases, UNNOTICED, wait_s=32),
}
