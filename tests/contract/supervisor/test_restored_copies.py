"""A restore is a harmless copy until it replaces production, and then gives no number twice."""

import asyncio
import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest

import quorate
from tests.contract.drill.postgresql_rig import LocalNode, quorate_command
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.test_backups import PASSWORD, new_original

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

TABLES = """CREATE TABLE invoices_given (id bigserial); CREATE TABLE countries (id smallserial);
CREATE SEQUENCE wide; CREATE TABLE narrow (id smallint DEFAULT nextval('wide'));
CREATE SEQUENCE falling INCREMENT -1; CREATE SEQUENCE wheel CYCLE; SELECT nextval('wheel')"""
USES = """SELECT setval('invoices_given_id_seq', 500000), setval('falling', -70000), setval('wide', 30000);
INSERT INTO invoices_given SELECT FROM generate_series(1, 100)"""
NEXT = "SELECT " + ", ".join(
    f"nextval('{name}')" for name in ("invoices_given_id_seq", "falling", "wide", "countries_id_seq", "wheel")
)


async def put(at):
    async with quorate.connect(f"quorate://{at}") as db:
        await db.queue("payments").put("charge")


async def jobs_within(at, span_s):
    async with quorate.connect(f"quorate://{at}") as db:
        ran = []

        @db.queue("payments").worker()
        async def charge(job):
            ran.append(job.payload)

        await asyncio.sleep(span_s)
        await charge.stop()
        return ran


def test_a_copy_runs_no_job_until_it_is_promoted_and_then_continues_beyond_the_old_numbers(programs, caplog):
    with new_original(programs, test_every="") as original:
        asyncio.run(put(original.site.at))
        with original.site.sql() as sql:
            sql.execute(TABLES)
            time_us = original.archived_us()
            sql.execute(USES)
        original.archived_us()
        node = LocalNode(original.directory, original.programs, PASSWORD)
        printed = original.backup("restore", "--before", time_us + 1_000, "--config", node.config)
        assert "is a restored copy, so it gives no job" in printed
        with node.running() as site:
            assert asyncio.run(jobs_within(site.at, 1)) == []
            assert "is a restored copy" in caplog.text
            assert "gives no job" in node.ask(b"STATUS", b"PROBLEMS").decode()

            printed = original.backup("promote", "--at", site.at)

            assert "now tells the old nodes to stop" in printed
            assert [line.split()[3] for line in printed.splitlines() if "too little room" in line] == ["public.wide"]
            assert asyncio.run(jobs_within(site.at, 1)) == ["charge"]
            assert "restored copy" not in node.ask(b"STATUS", b"PROBLEMS").decode()
            with site.sql() as sql:
                invoice, falling, *small = sql.execute(NEXT).fetchone()
            assert (invoice > 501_100, falling < -71_000, small) == (
                True,
                True,
                [3_278, 1_002, 34],
            )  # any recovery skips 32
            assert "not a restored copy" in original.backup("release-jobs", "--at", site.at, status=1)


def test_a_promotion_moves_the_sequences_of_a_closed_database_which_stays_closed(programs):
    with new_original(programs, test_every="") as original:
        with original.site.sql() as sql:
            sql.execute("CREATE DATABASE closed")
            with psycopg.connect(original.site.database, dbname="closed") as inside:
                inside.execute("CREATE SEQUENCE invoices; SELECT setval('invoices', 77)")
            sql.execute("ALTER DATABASE closed ALLOW_CONNECTIONS false")
        original.archived_us()
        node = LocalNode(original.directory, original.programs, PASSWORD)
        original.backup("restore", "--config", node.config)
        with node.running() as site, site.sql() as sql:
            original.backup("promote", "--at", site.at)

            assert sql.execute("SELECT datallowconn FROM pg_database WHERE datname = 'closed'").fetchone() == (False,)
            sql.execute("ALTER DATABASE closed ALLOW_CONNECTIONS true")
            with psycopg.connect(site.database, dbname="closed") as inside:
                assert inside.execute("SELECT nextval('invoices')").fetchone()[0] > 1_077


def test_a_copy_runs_no_pg_cron_until_it_is_released_or_its_backup_replaces_production(programs):
    """Another library stands in for pg_cron, which only reads the setting."""

    def is_off(site):
        with site.sql() as sql:
            return sql.execute("SELECT current_setting('cron.launch_active_jobs', true) = 'off'").fetchone()[0]

    with new_original(programs, test_every="") as original:
        with original.superuser() as superuser:
            folder = superuser.value("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
        library = shutil.copy(Path(folder, "auto_explain.so"), original.directory / "pg_cron.so")
        command = quorate_command("postgresql", "settings", f"shared_preload_libraries={library}")
        subprocess.run(command, env=original.variables, timeout=120, check=True)
        original.site.shop("order", "later")
        original.archived_us()
        node = LocalNode(original.directory, original.programs, PASSWORD)
        original.backup("restore", "--config", node.config)
        with node.running() as site:
            assert is_off(site)
            original.backup("create", own := original.directory / "of-the-copy", "--at", site.at)
            original.backup("release-jobs", "--at", site.at)
            wait_until(lambda: not is_off(site))
            assert "restored copy that runs its jobs" in node.status()["restored_copy"]
        node = LocalNode(original.directory, original.programs, PASSWORD)
        original.backup("restore", own, "--config", node.config, "--stop-old-nodes")
        with node.running() as site:
            assert (bool(is_off(site)), node.status()["restored_copy"]) == (False, "")
