"""A move through failovers, slow writers and the loss of the cluster, and its tasks."""

import concurrent.futures
import contextlib
import time

import pytest

from quorate.postgresql.imports.clients import installed_clients
from quorate.postgresql.imports.source import source_at
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.side import Side
from tests.contract.drill import postgresql_rig as drill
from tests.contract.live_import.sites import SHOP, Load
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def fail_over(rig):
    primary, info = rig.serving()
    primary.kill()
    rig.serving(after=info.epoch)
    rig.heal()


def wait_for_the_look_at_locks(site):
    looks = "SELECT query_start FROM pg_stat_activity WHERE query LIKE '%FROM pg_locks%' AND pid <> pg_backend_pid()"
    with site.source.superuser(site.name) as sql:
        first = wait_until(lambda: sql.execute(looks).fetchall(), "a look at the locks")
        wait_until(lambda: sql.execute(looks).fetchall() != first, "a second one")


def test_both_streams_go_through_failovers(site):
    site.create()
    site.import_live()
    survives = site.rig.serving()[1].version >= 17
    with Load(site.url(), site.new_url) as load:
        fail_over(site.rig)
        load.wait_for_more()
        site.move("switch")
        load.wait_for_more()
        if survives:
            wait_until(lambda: "way back: ready\n" in site.move("status"), "a slot on each standby")
        fail_over(site.rig)
        load.wait_for_more()
        if not survives:
            assert "has lost its slot" in site.wait_for_problem("no longer follows")
            assert "no way back without a dump" in site.move("back", status=1)
            assert site.open_sides()[0] == ["cluster"]
            site.move("finish")
            return
        for command in ("back", "switch"):
            site.move(command)
            load.wait_for_more()
    site.move("finish")
    load.check(site)


def test_a_writer_that_stays_open_ends_the_pause(site):
    site.create()
    site.import_live()
    with contextlib.ExitStack() as stack:
        first, second = stack.enter_context(site.old()), stack.enter_context(site.old())
        first.execute("BEGIN; UPDATE accounts SET n = 1 WHERE id = 1")
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
        switch = pool.submit(site.move, "switch", "--pause-limit 1", status=1)
        wait_for_the_look_at_locks(site)  # it now waits for the first, and not for the second
        second.execute("BEGIN; UPDATE accounts SET n = 2 WHERE id = 2")
        first.execute("COMMIT")
        assert f"that of the process {second.info.backend_pid}. Nothing was switched" in switch.result()
        second.execute("UPDATE accounts SET n = 3 WHERE id = 3; COMMIT")
    assert site.open_sides()[0] == ["source"]
    site.move("switch")
    assert site.rows("SELECT sum(n) FROM accounts") == ([(6,)],) * 2
    site.move("finish")


def test_a_writer_that_is_prepared_in_the_pause_still_counts(site):
    site.create()
    site.import_live()
    with contextlib.closing(Side(Link(installed_clients()[-1], source_at(site.url())))) as side, site.old() as sql:
        sql.execute("BEGIN; UPDATE accounts SET n = 1 WHERE id = 1")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            waiting = pool.submit(side.wait_for_writers, time.monotonic() + 3)
            wait_for_the_look_at_locks(site)
            sql.execute("PREPARE TRANSACTION 'late'")
            assert waiting.result() == [0]
        sql.execute("COMMIT PREPARED 'late'")
    site.move("abandon")


def test_the_rows_are_compared_again_after_a_restart_of_the_follower(site):
    """A restore or an asynchronous failover takes rows away that the stream has passed."""
    site.create()
    site.import_live()
    site.move("switch")
    with site.source.superuser(site.name) as sql:
        sql.execute("SET session_replication_role = replica; DELETE FROM accounts WHERE id = 20")
    site.source.server.stop()
    site.source.start()

    assert "public.accounts has 20 rows in the cluster, and 19 rows in the source" in site.move("back", status=1)
    if site.source.version >= 16:
        assert "GRANT SET ON PARAMETER" in site.move("refresh", "--copy-again accounts", status=1)
        with site.source.superuser(site.name) as sql:
            sql.execute("GRANT SET ON PARAMETER session_replication_role TO customer")
    site.move("refresh", "--copy-again accounts")
    site.move("back")
    site.move("abandon")


def test_a_follower_that_is_behind_commits_without_waiting(site):
    site.create(f"{SHOP}; CREATE TABLE notes (id serial PRIMARY KEY, text text)")
    site.import_live()
    with site.old() as old, site.rig.serving()[0].superuser(site.name) as new:

        def mode():
            return new.execute("SELECT subsynccommit FROM pg_subscription WHERE subdbid = %s::oid", [oid]).fetchone()[0]

        [(oid,)] = new.execute("SELECT oid FROM pg_database WHERE datname = current_database()")
        with new.transaction():
            new.execute("LOCK notes IN SHARE MODE")
            old.execute("INSERT INTO notes (text) VALUES ('the stream waits here')")
            old.execute("INSERT INTO notes (text) SELECT repeat(md5(n::text), 50) FROM generate_series(1, 25000) AS n")
            wait_until(lambda: mode() == "off", "commits that do not wait")
        wait_until(lambda: mode() == "on", "commits that wait again")
    assert "equal on both sides" in site.move("compare")
    site.move("abandon")


def test_the_source_opens_without_the_cluster(site):
    site.create()
    site.import_live()
    site.move("switch")
    assert "move back" in site.force_back(status=1)
    with site.new() as sql:
        sql.execute("INSERT INTO orders (token) SELECT generate_series(1, 50)")
        wait_until(lambda: site.rows("SELECT count(*) FROM orders")[0] == [(50,)], "the stream")
        site.cut_way_back()
        [(missing_id,)] = sql.execute("INSERT INTO orders (token) VALUES (51) RETURNING id")
    for machine in site.rig.machines.values():
        machine.kill()

    assert "may lack any later commit" in site.force_back(status=1)
    site.force_back("--cluster-is-stopped --skip-ids 1000")

    with site.old() as sql:
        assert sql.execute("INSERT INTO orders (token) VALUES (52) RETURNING id").fetchone()[0] == 1051 > missing_id
        assert sql.execute("SELECT FROM pg_replication_slots WHERE database = current_database()").fetchall() == []
    site.rig.heal()
    wait_until(lambda: site.open_sides()[0] == ["source"], "the cluster to shut its side")
    assert "opened by force" in site.move("switch", status=1)
    assert "opened by force" in site.move("abandon", status=1)
    site.move("finish")
    assert site.rows("SELECT max(token) FROM orders") == ([(52,)], [(51,)])
    assert site.traces() == []


@pytest.mark.parametrize("new_name", ["", "renamed"])
def test_no_task_is_lost_or_writes_twice(site, new_name, tmp_path):
    """Each side has a producer and a worker all the time, as during a deployment that never ends."""
    rig, log = site.rig, tmp_path / "shop.log"
    site.name += new_name[:1]
    site.create("SELECT")
    at = ",".join(f"{machine.name}:6380" for machine in rig.machines.values())
    old = drill.Site(at, site.url(), (rig.directory / "password").read_text(), str(rig.directory / "ca.pem"))
    with old.client() as db:
        db.delete("relay")
    old.shop("create")
    with site.old() as sql:
        sql.execute("ALTER TABLE effects REPLICA IDENTITY FULL; ALTER TABLE relay REPLICA IDENTITY FULL")

    def wait_for_orders():
        count = len(drill.acknowledged(log))
        wait_until(lambda: len(drill.acknowledged(log)) > count + 20, "further orders")

    with old.load(log):
        wait_for_orders()
        site.import_live(f"--name {new_name or site.name}")
        new, site.name = old._replace(database=site.new_url), new_name or site.name
        with new.load(log):
            for command in ("switch", "back", "switch"):
                site.move(command)
                wait_for_orders()

    drill.compare(new, drill.acknowledged(log), is_exact=False)
    site.move("compare")
    assert "two servers" not in rig.cli("quorate status")
    site.move("finish")
