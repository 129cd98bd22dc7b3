"""An upgrade in place from the system's PostgreSQL to that of NEWER_POSTGRESQL. The tests are one cluster's history."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import psycopg
import pytest

from tests.contract.drill.postgresql_rig import private_copy, quorate_command
from tests.contract.supervisor.in_place_rig import assert_sound, assert_whole, in_place_rig, upgrade
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.test_upgrade import STAMPED, ask, version_in

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

VALID = "SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = 'people'::regclass AND indisvalid ORDER BY 1"


@pytest.fixture(scope="module")
def module_rig():
    with in_place_rig() as rig:
        yield rig


def test_the_rehearsal_names_an_index_that_could_not_be_rebuilt_and_ends_no_session(rig):
    with rig.connect() as sql:
        sql.execute("""CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
            CREATE FUNCTION next(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n + one(); END';
            ALTER FUNCTION next SET search_path = public; CREATE INDEX nexts ON people (next(id));
            ALTER FUNCTION next RESET search_path""")

        printed = upgrade(rig, status=1)

        sql.execute("DROP FUNCTION next CASCADE")
    assert "the index public.nexts of the database app could not be rebuilt" in printed
    assert_whole(rig, rig.old)


def test_the_way_back_needs_consent_and_loses_only_the_commits_of_the_new_version(rig):
    with rig.connect() as sql:
        sql.execute("CREATE TABLE steps AS SELECT 'before' AS name")
    upgrade(rig, "--keep-old")
    held = rig.machines[ask(rig)["held"]]
    with rig.connect() as sql:
        sql.execute("INSERT INTO steps VALUES ('after'); TRUNCATE people")
    assert version_in(held) == rig.old
    assert not held.processes("bin/postgres -D")
    assert "the loss of any other member stops commits" in rig.cli("quorate postgresql status")

    refused = rig.cli("quorate postgresql upgrade --go-back", status=1)
    assert (ask(rig)["version"], "loses every commit since 20" in refused) == (rig.new, True)
    rig.cli("quorate postgresql upgrade --go-back --yes", timeout_s=120)

    assert_whole(rig, rig.old)
    with rig.connect() as sql:
        assert sql.execute("SELECT name FROM steps").fetchall() == [("before",)]


def test_an_upgrade_under_load_copies_no_row_and_keeps_every_commit_also_in_the_backups(rig):
    def status():
        return json.loads(rig.access().ask(b"STATUS"))

    for machine in rig.running():
        machine.edit('repository = ""', f'repository = "{rig.directory}/backups"')
    rig.cli("quorate cluster reload")
    wait_until(lambda: "with PostgreSQL;" in status()["backups"], timeout_s=120)
    with rig.connect() as sql:
        [path] = sql.execute("SELECT pg_relation_filepath('people')").fetchone()
    inodes = [(machine.home / "data" / path).stat().st_ino for machine in rig.running()]

    with checked_load(rig, is_heavy=False), ThreadPoolExecutor(1) as thread:
        with rig.connect() as sql:
            sql.execute("ALTER TABLE numbers ADD version int, ADD at timestamptz")
            sql.execute(STAMPED)
        rig.gates.close("switched")
        command = thread.submit(upgrade, rig)
        primary = wait_until(lambda: [*rig.gates.folder.glob("switched-*")], timeout_s=240)[0].name[-1]
        with rig.machines[int(primary)].superuser() as sql:
            valid_before_serving = sql.execute(VALID).fetchall()
        rig.gates.open("switched")
        print(printed := command.result())

    assert valid_before_serving == [("emails",), ("people_pkey",)]
    for words in ("Expect a pause of", "app.public.emails of a constraint", "app.public.stems (", "public.scratch are"):
        assert words in printed
    assert "with PostgreSQL; restore tested at" in printed
    assert [(machine.home / "data" / path).stat().st_ino for machine in rig.running()] == inodes
    assert_whole(rig, rig.new)
    with rig.connect() as sql:
        assert sql.execute(VALID).fetchall() == [("emails",), ("people_pkey",), ("stems",)]
        sql.execute("SET enable_seqscan = off")
        assert (
            sql.execute("SELECT FROM people WHERE to_tsvector('english', email) @@ to_tsquery('added')").rowcount == 1
        )
        assert sql.execute("SELECT nextval('people_id_seq') > 2001, count(*) FROM scratch").fetchone() == (True, 0)
        of_old_version = f"FROM numbers WHERE version = {rig.old}"
        [count] = sql.execute(f"SELECT count(*) {of_old_version}").fetchone()
    gap = wait_until(lambda: re.search(r"gap from (\S+) to (\S+)", " ".join(status()["backup_spans"])))
    first, last = map(datetime.fromisoformat, gap.groups())
    in_gap = (first + (last - first) / 2).isoformat()
    refused = rig.cli(f"! quorate backup open {rig.directory}/backups --database=app --before {in_gap}")
    end = re.search(r"can be opened up to (\S+),", refused)[1]
    command = quorate_command("backup", "open", rig.directory / "backups", "--database=app", "--before", end)
    with (
        private_copy(["bash", "-c", f'. {rig.directory}/env && exec "$@"', "bash", *command]) as url,
        psycopg.connect(url) as sql,
    ):
        assert sql.execute(f"SELECT count(*) {of_old_version}").fetchone() == (count,)
    assert_sound(rig)
