"""A cluster with PostgreSQL and backups is upgraded from the previous release, and rolled back, under load."""

import contextlib
import json

import psycopg
import pytest

import quorate
from quorate.kernel import FORMAT
from tests.contract.drill.postgresql_rig import PATIENCE_S, private_copy, quorate_command, wait_for_archive
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import new_rig, wait_until
from tests.contract.supervisor.test_maintenance import visitors
from tests.releases.trees import PREVIOUS, PREVIOUS_VERSION, ROOT, SIXTH, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_each_version_follows_and_replaces_a_primary_of_the_other_and_the_backups_continue(programs):
    def install(tree, *machines):
        for machine in machines:
            machine.stop()
            machine.environment = environment_of(tree)
            rig.heal()
            load.more()

    def switch_to(machine):
        if rig.heal()[0] is not machine:
            rig.cli(f"quorate postgresql switchover {machine.node}")
        assert rig.heal()[0] is machine
        load.more()

    def lose(machine):
        switch_to(machine)
        machine.kill()
        load.more()
        rig.heal()

    def versions():
        return [node["version"] for node in json.loads(rig.cli("quorate status --json"))["nodes"]]

    def archive():
        """Return a time that can be restored, and rows that were acknowledged before it."""
        rows = {(writer, number) for writer, done in load.acknowledged.items() for _, number in list(done)}
        return wait_for_archive(status), rows

    def status():
        return json.loads(rig.access().ask(b"STATUS"))

    old = source_tree(PREVIOUS)
    with new_rig(3, programs) as rig:
        first, second, third = rig.machines.values()
        for machine in (first, second, third):
            machine.environment = environment_of(old)
            machine.edit('repository = ""', f'repository = "{rig.directory}/backups"')
        rig.heal()
        with checked_load(rig, is_heavy=False) as load:
            wait_until(lambda: "with PostgreSQL" in status()["backups"], "a backup", PATIENCE_S)
            moments = [archive()]
            install(ROOT, first)
            assert versions() == [quorate.__version__, PREVIOUS_VERSION, PREVIOUS_VERSION]
            lose(first)
            install(ROOT, second, third)
            moments.append(archive())
            install(old, first)
            assert versions() == [PREVIOUS_VERSION, quorate.__version__, quorate.__version__]
            lose(first)
            install(old, second, third)
            assert versions() == [PREVIOUS_VERSION] * 3
            install(ROOT, first, second, third)
            rig.cli("quorate rollout finalize")
            load.more()
            moments.append(archive())

        for time_us, rows in moments:
            command = quorate_command(
                "backup", "open", rig.directory / "backups", "--database=app", "--before", time_us
            )
            script = f'. {rig.directory}/env && QUORATE_POSTGRESQL_PROGRAMS={rig.programs.directory} exec "$@"'
            with private_copy(["bash", "-c", script, "bash", *command]) as url, psycopg.connect(url) as sql:
                assert rows <= set(sql.execute("SELECT writer, n FROM numbers"))


@pytest.mark.long
def test_a_new_primary_also_drains_the_sessions_that_come_through_ports_of_the_previous_release(programs):
    """The slow statement makes it look for cancels."""
    with new_rig(3, programs) as rig:
        first = rig.machines[1]
        for machine in rig.machines.values():
            machine.environment = environment_of(source_tree(PREVIOUS))
        rig.heal()
        first.stop()
        first.environment = environment_of(ROOT)
        rig.make_primary(first)

        with visitors(rig), contextlib.closing(rig.connect()) as report:
            report.pgconn.send_query(b"SELECT pg_sleep(100)")
            printed = rig.cli("quorate postgresql switchover")

        assert printed.count("had to end") == 1
        assert rig.serving()[0] is not first


@pytest.mark.long
def test_an_older_cluster_stops_finalizes_itself_and_can_begin_to_count_statements(programs):
    def statements():
        return json.loads(rig.access(first).ask(b"POSTGRESQL", b"ACTIVITY", b"STATEMENTS"))

    def has_counted():
        with rig.connect() as sql:
            assert sql.execute("SELECT n FROM kept").fetchall() == [(7,)]
        return "SELECT n FROM kept" in [statement["text"] for statement in statements()["statements"]]

    with new_rig(3, programs) as rig:
        first = rig.machines[1]
        for machine in rig.machines.values():
            machine.environment = environment_of(source_tree(SIXTH))
        rig.heal()
        with rig.connect() as sql:
            sql.execute("CREATE TABLE kept AS SELECT 7 AS n")
        for machine in rig.machines.values():
            machine.stop()
            machine.environment = environment_of(ROOT)
        rig.make_primary(first)

        wait_until(
            lambda: {node["format"] for node in json.loads(rig.cli("quorate status --json"))["nodes"]} == {FORMAT}
        )
        [note] = wait_until(lambda: statements()["notes"])
        rig.cli(note.rpartition("run: ")[2], timeout_s=300)
        rig.make_primary(first)
        assert wait_until(has_counted)
