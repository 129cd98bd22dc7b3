"""A major upgrade from the system's PostgreSQL to that of NEWER_POSTGRESQL. The tests are the history of one cluster."""

import contextlib
import json
import os
import signal

import psycopg
import pytest

from quorate.lab.processes.programs import NotInstalled
from quorate.postgresql.moves.stream import unsubscribe_statements
from tests.contract.drill.postgresql_rig import private_copy, quorate_command
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import new_rig, send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

CONVERSION_S = 400
SHOP = """CREATE EXTENSION pg_trgm; CREATE TABLE words (id serial, word text COLLATE "en-x-icu" UNIQUE);
INSERT INTO words (word) SELECT md5(n::text) FROM generate_series(1, 500) AS n"""
TITLES = """CREATE EXTENSION unaccent;
CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT public.unaccent($1)';
CREATE TABLE titles (title text DEFAULT plain('é'), plain text GENERATED ALWAYS AS (plain(title)) STORED,
  size int GENERATED ALWAYS AS (length(title)) STORED)"""
STAMPED = """ALTER TABLE numbers ALTER version SET DEFAULT current_setting('server_version_num')::int / 10000,
ALTER at SET DEFAULT clock_timestamp()"""
ORDER = """SELECT pg_relation_filenode('words_word_key'), pg_collation_actual_version(oid), collversion
FROM pg_collation WHERE collname = 'en-x-icu'"""


@contextlib.contextmanager
def upgradable_rig(prepare=lambda _rig: None, *, node_count=3, schema=SHOP):
    if "NEWER_POSTGRESQL" not in os.environ:
        raise NotInstalled("NEWER_POSTGRESQL is not set", package="a second PostgreSQL")
    with new_rig(node_count) as rig:
        prepare(rig)
        for machine in rig.machines.values():
            # The newer programs appear after the founding, as if they were installed then.
            machine.configure(programs=f"{rig.programs.directory}:{rig.directory}/newer", suspect_after_ms=6_000)
        rig.heal()
        (rig.directory / "newer").symlink_to(os.environ["NEWER_POSTGRESQL"])
        with rig.connect() as sql:
            sql.execute(schema)
        rig.old = ask(rig)["version"]
        rig.new = wait_until(lambda: max({0, *ask(rig)["versions"][str(min(2, node_count))]} - {rig.old}))
        yield rig


@pytest.fixture(scope="module")
def module_rig():
    with upgradable_rig() as rig:
        yield rig


def ask(rig, *words):
    return json.loads(rig.access().ask(b"POSTGRESQL", b"UPGRADE", *words))


def begin_conversion(rig):
    assert "The rehearsal passed" in rig.cli(f"quorate postgresql upgrade {rig.new} --rehearse", timeout_s=CONVERSION_S)
    primary = rig.serving()[0]
    wait_until(lambda: not (primary.home / "upgrade").exists())
    ask(rig, b"PERFORM", b"%d" % rig.new)
    wait_until((primary.home / "upgrade/new/pg_upgrade_output.d").exists, timeout_s=CONVERSION_S)
    return primary


def version_in(machine, folder="data"):
    file = machine.home / folder / "PG_VERSION"
    return int(file.read_text()) if file.exists() else 0


def supervisors(*machines):
    return [process for machine in machines for process in machine.processes("quorate.postgresql.supervisor$")]


def assert_old_version_serves(rig):
    assert rig.heal()[1].version == rig.old
    assert ask(rig)["upgrade"]["stage"] == "failed"
    assert [version_in(machine) for machine in rig.running()] == [rig.old] * 3
    folders = ("kept/*", "upgrade")
    wait_until(lambda: not [path for machine in rig.running() for name in folders for path in machine.home.glob(name)])
    with rig.connect() as sql:
        assert sql.execute("SELECT count(*) FROM words").fetchone() == (500,)


def test_a_rehearsal_names_what_the_new_version_refuses_and_ends_no_session(rig):
    with rig.connect() as sql:
        sql.execute("CREATE TABLE calls (name regproc)")

        printed = rig.cli(f"quorate postgresql upgrade {rig.new}", status=1, timeout_s=CONVERSION_S)

        sql.execute("DROP TABLE calls")
    assert "the rehearsal has failed" in printed
    assert "reg* data types" in printed
    assert "public.calls.name" in printed


def test_an_upgrade_stops_at_the_columns_in_which_a_search_would_miss_words(rig):
    """The stemmers change in every locale. With the option, the command goes on to a rehearsal, which fails here."""
    if not rig.old < 18 <= rig.new:
        pytest.skip("only version 18 changes the words of text search")
    tables = """CREATE TABLE streets (id int, name regproc, words tsvector) PARTITION BY HASH (id);
        CREATE TABLE first PARTITION OF streets FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE MATERIALIZED VIEW alerts AS SELECT ARRAY['a'::tsquery] AS queries"""
    primary, command = rig.serving()[0], f"quorate postgresql upgrade {rig.new}"
    with primary.superuser() as server:
        server.execute("CREATE DATABASE city TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'el'")
        server.execute("CREATE DATABASE village")
        for database in ("city", "village"):
            with primary.superuser(database) as sql:
                sql.execute(tables)
        before = ask(rig)["upgrade"]

        refused = rig.cli(command, status=1)
        assert ask(rig)["upgrade"] == before
        accepted = rig.cli(f"{command} --stale-search", status=1, timeout_s=CONVERSION_S)

        for database in ("city", "village"):
            server.execute(f"DROP DATABASE {database} WITH (FORCE)")
    for printed in (refused, accepted):
        assert "searches in city.public.alerts.queries, city.public.streets.words, village.public." in printed
        assert "village.public.alerts.queries, village.public.streets.words miss some words" in printed
    assert "the rehearsal has failed" in accepted


def test_a_subscription_is_refused_before_any_copy_is_made(rig, primary):
    before = ask(rig)["upgrade"]
    with primary.superuser() as sql:
        sql.execute("CREATE SUBSCRIPTION feed CONNECTION 'host=/absent' PUBLICATION news WITH (connect = false)")
        sql.execute("ALTER SUBSCRIPTION feed ENABLE")

        printed = rig.cli(f"quorate postgresql upgrade {rig.new}", status=1)

        for statement in unsubscribe_statements("feed"):
            sql.execute(statement)
    assert "the subscriptions feed are enabled" in printed
    assert ask(rig)["upgrade"] == before


def test_no_job_past_the_port_writes_what_the_new_copy_would_lack(rig):
    """By default, pg_cron connects to the server itself."""
    with begin_conversion(rig).superuser() as sql, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        sql.execute("DELETE FROM words WHERE false")

    ask(rig, b"CANCEL")

    with rig.connect() as sql:  # the first session that is served may write again
        sql.execute("DELETE FROM words WHERE false")
    assert_old_version_serves(rig)


def test_the_old_version_goes_on_if_the_primary_dies_during_pg_upgrade(rig):
    begin_conversion(rig).kill()

    assert_old_version_serves(rig)


def is_primary_of(version, machine):
    """Ask the server, because the node's last report may be from before the exchange of the copies."""
    with contextlib.suppress(psycopg.OperationalError), machine.superuser() as sql:
        is_promoted = not sql.execute("SELECT pg_is_in_recovery()").fetchone()[0]
        return is_promoted and sql.info.server_version // 10_000 == version
    return False


def test_the_old_version_goes_on_if_all_die_when_a_majority_has_the_new_copy_but_has_not_served(rig):
    primary = begin_conversion(rig)
    standbys = rig.others(primary)
    wait_until(lambda: not (primary.home / "upgrade/old").exists(), timeout_s=CONVERSION_S)
    send(supervisors(*standbys), signal.SIGSTOP)
    wait_until(lambda: is_primary_of(rig.new, primary) and primary.info().activity == "primary", timeout_s=CONVERSION_S)
    assert not primary.info().is_serving
    send(supervisors(primary), signal.SIGSTOP)
    send(supervisors(*standbys), signal.SIGCONT)
    wait_until(lambda: rig.new in map(version_in, standbys))
    assert ask(rig)["upgrade"]["stage"] == "spreading"

    for machine in rig.running():
        machine.kill()

    assert_old_version_serves(rig)


@pytest.mark.long
def test_a_backup_of_stopped_nodes_leaves_out_the_copy_of_an_abandoned_upgrade(rig):
    primary = begin_conversion(rig)
    standbys = rig.others(primary)
    wait_until(lambda: not (primary.home / "upgrade/old").exists(), timeout_s=CONVERSION_S)
    send(supervisors(*standbys), signal.SIGSTOP)
    wait_until(lambda: version_in(primary) == rig.new, timeout_s=CONVERSION_S)
    wait_until(lambda: json.loads((primary.home / "copy.json").read_text()).get("served_system_id"))
    primary.kill()
    send(supervisors(*standbys), signal.SIGCONT)
    rig.serving()
    for machine in standbys:
        machine.kill()

    sources = " ".join(f"--from {machine.config}" for machine in rig.machines.values())
    assert f"with PostgreSQL {rig.old}" in rig.cli(f"quorate backup create {rig.directory}/rescued {sources}")

    assert_old_version_serves(rig)


def test_an_upgrade_under_load_keeps_every_commit_and_is_backed_up_again(rig):
    for machine in rig.running():
        machine.edit('repository = ""', f'repository = "{rig.directory}/backups"')
    rig.cli("quorate cluster reload")
    with rig.connect() as sql:
        file_before, icu_before, _recorded = sql.execute(ORDER).fetchone()
        sql.execute(TITLES)

    with checked_load(rig, is_heavy=False):
        with rig.connect() as sql:
            sql.execute("ALTER TABLE numbers ADD version int, ADD at timestamptz")
            sql.execute(STAMPED)
        printed = rig.cli(f"quorate postgresql upgrade {rig.new}", timeout_s=2 * CONVERSION_S)

    with rig.connect() as sql:
        of_old_version = f"FROM numbers WHERE version = {rig.old}"
        count, end = sql.execute(f"SELECT count(*), max(at) + interval '1 s' {of_old_version}").fetchone()
    command = quorate_command(
        "backup", "open", rig.directory / "backups", "--database=app", "--before", end.isoformat()
    )
    with (
        private_copy(["bash", "-c", f'. {rig.directory}/env && exec "$@"', "bash", *command]) as url,
        psycopg.connect(url) as sql,
    ):
        assert sql.execute(f"SELECT count(*) {of_old_version}").fetchone() == (count,)
    print(printed)
    assert f"all members have PostgreSQL {rig.new}" in printed
    assert "with PostgreSQL; restore tested at" in printed
    assert "the generated columns app.public.titles.plain use it" in printed
    with rig.connect() as sql:
        assert sql.info.server_version // 10_000 == rig.new
        assert (
            sql.execute("INSERT INTO words (word) VALUES ('a') RETURNING id, similarity(word, 'a')").fetchone()[0] > 500
        )
        assert sql.execute("SELECT count(*) FROM pg_stats WHERE tablename = 'words'").fetchone() == (2,)
        file, icu, recorded = sql.execute(ORDER).fetchone()
    assert (file != file_before, recorded) == (icu != icu_before, icu)


def test_afterwards_an_old_copy_never_starts_and_is_kept_until_the_operator_deletes_it(rig, primary):
    """The standby comes back as if it had been down during the whole upgrade."""
    if version_in(primary) != rig.new:  # the previous test has not run in this process
        rig.cli(f"quorate postgresql upgrade {rig.new}", timeout_s=2 * CONVERSION_S)
        primary, _ = rig.heal()
    late, epoch = rig.others(primary)[0], primary.info().epoch
    late.kill()
    [kept] = late.home.glob("kept/*")
    (late.home / "data").rename(late.home / "lost")
    for name in ("data", "copy.json"):
        (kept / name).rename(late.home / name)
    primary.kill()
    late.start()

    wait_until((kept / "data").exists)
    assert not late.processes("bin/postgres -D")
    assert rig.heal()[1].epoch > epoch
    assert [version_in(machine) for machine in rig.running()] == [rig.new] * 3
    assert [version_in(machine, f"kept/{kept.name}/data") for machine in rig.running()] == [rig.old] * 3
    rig.cli("quorate postgresql upgrade --delete-old", timeout_s=120)
    assert wait_until(lambda: not any(path for machine in rig.running() for path in machine.home.glob("kept/*")))
