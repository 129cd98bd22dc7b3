"""The repair of a plain server whose collation has got another order. test_machines.py has the command."""

import tempfile
from pathlib import Path

import psycopg
import pytest

from quorate.base.env import Address
from quorate.base.runtime import free_address
from quorate.postgresql.collations import outdated_collations, repair_collations
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.postgresql.session import Login, Session

pytestmark = [pytest.mark.real, pytest.mark.slow]

# In German, ä comes before m. In Swedish it comes after z.
NAMES = """CREATE COLLATION local (provider = icu, locale = 'de');
CREATE TABLE names (name text, year int) PARTITION BY RANGE (name COLLATE local);
CREATE TABLE early PARTITION OF names FOR VALUES FROM (MINVALUE) TO ('m') PARTITION BY LIST (year);
CREATE TABLE "early's" PARTITION OF early DEFAULT;
CREATE TABLE late PARTITION OF names DEFAULT;
INSERT INTO names VALUES ('anna', 1), ('Bo', 1), ('ärla', 1), ('Zoe', 1);
UPDATE pg_collation SET {locale} = 'sv', collversion = 'former' WHERE collname = 'local'"""


@pytest.fixture
def login(programs):
    programs = Programs(programs and Path(programs))
    with tempfile.TemporaryDirectory(prefix="quorate-collations-") as name:
        directory, port = Path(name), free_address().port
        programs.give(directory)
        programs.create_throwaway(directory / "data", "")
        password = b"ALTER ROLE postgres PASSWORD 'secret'\n"
        programs.run("postgres", "--single", "-D", directory / "data", "postgres", given=password)
        (directory / "data/pg_hba.conf").write_text("host all all 127.0.0.1/32 scram-sha-256\n")
        server = Server(programs, directory / "data", directory / "log")
        server.start("-c", "listen_addresses=127.0.0.1", "-p", str(port), "-k", name, "-c", "fsync=off")
        try:
            server.wait_until_ready(60)
            yield Login(Address("127.0.0.1", port), "postgres", "secret", "postgres")
        finally:
            server.kill()


def connect(login):
    return psycopg.connect(
        host="127.0.0.1", port=login.address.port, user="postgres", password="secret", autocommit=True
    )


def test_a_database_stays_closed_while_a_partition_has_rows_that_no_query_finds(login):
    def outdated():
        with Session(login, None) as session:
            return outdated_collations(session)

    def repair():
        return repair_collations(login, list(outdated()), job_count=1, report=print)

    with connect(login) as sql:
        sql.execute(NAMES.format(locale="colllocale" if sql.info.server_version >= 170000 else "colliculocale"))
    with connect(login) as sql:
        search = "SELECT count(*) FROM names WHERE name = 'ärla' COLLATE local"
        assert sql.execute(search).fetchone() == (0,)

        (failure,) = repair()

        assert failure.startswith("""public."early's": some of its rows now belong to another partition""")
        assert outdated()
        sql.execute(failure.partition("run ")[2].replace("PARENT", "names").replace("KEY", "name"))
        assert (repair(), outdated()) == ([], {})
        assert sql.execute(search).fetchone() == (1,)
        assert sql.execute("SELECT count(*) FROM pg_indexes WHERE schemaname = 'public'").fetchone() == (0,)


def test_an_index_with_a_built_in_collation_is_found_and_rebuilt(login):
    """`unicode` is one from version 16 on. In version 15, a collation without its dependencies stands for it."""
    with connect(login) as sql:
        sql.execute("CREATE COLLATION IF NOT EXISTS pg_catalog.unicode (provider = icu, locale = 'und')")
        sql.execute('CREATE TABLE names (name text); CREATE INDEX ordered ON names (name COLLATE "unicode")')
        sql.execute("DELETE FROM pg_depend WHERE refclassid = 'pg_collation'::regclass")
        sql.execute("UPDATE pg_collation SET collversion = 'former' WHERE collname = 'unicode'")
    report = []

    with Session(login, None) as session:
        outdated = outdated_collations(session)
        failures = repair_collations(login, list(outdated), job_count=1, report=report.append)

        assert (list(outdated.values()), report, failures) == (["unicode"], ["rebuilding 1 indexes"], [])
        assert outdated_collations(session) == {}
