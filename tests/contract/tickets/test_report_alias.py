"""The read-only login and the printed alias for reports, on a plain server."""

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.cli import postgresql_reader
from quorate.cli.postgresql_access import print_reader_settings
from quorate.cli.postgresql_reader import _grant_all
from quorate.kernel.errors import Refused
from quorate.postgresql.session import SqlFailed
from tests.contract.tickets import test_django_tickets

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

site = test_django_tickets.site


class Rows:
    def __init__(self, sql):
        self.sql = sql

    def rows(self, statements):
        try:
            cursor = self.sql.execute(statements)
        except psycopg.Error as error:
            raise SqlFailed(str(error), error.sqlstate) from error
        return [list(row) for row in cursor] if cursor.description else []


@pytest.fixture
def reader(site, capsys):
    """Yield the options of a login, which the project has as its alias "reports"."""
    options = conninfo_to_dict(site.environment["ROWS"]) | {"user": "its_reader"}
    site.sql.execute("CREATE ROLE its_reader LOGIN")
    _grant_all(Rows(site.sql), options["dbname"], "its_reader")
    print_reader_settings([f"HOST_OF_TEST:{options['port']}"], options["dbname"], "its_reader", "secret", "")
    printed = capsys.readouterr().out.partition("\n")[2].replace("HOST_OF_TEST", options["host"])
    site.environment |= {"PRINTED": printed, "DJANGO_SETTINGS_MODULE": "report_settings"}
    yield options
    site.sql.execute("DROP OWNED BY its_reader; DROP ROLE its_reader")


def test_the_login_reads_later_tables_sequences_and_schemas_and_nothing_else(site, reader):
    site.sql.execute(
        "CREATE SCHEMA later; CREATE TABLE later.orders (id serial); INSERT INTO later.orders DEFAULT VALUES"
    )
    with psycopg.connect(**reader, autocommit=True) as sql:
        for relation, count in (("notes", 0), ("later.orders", 1), ("later.orders_id_seq", 1)):
            assert sql.execute(f"SELECT count(*) FROM {relation}").fetchone() == (count,)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            sql.execute("DELETE FROM notes")
        sql.execute("SET default_transaction_read_only = off")
        for statement in ("DELETE FROM notes", "SELECT nextval('later.orders_id_seq')", "TABLE pg_authid"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                sql.execute(statement)


def test_the_grants_for_many_tables_outlast_a_migration_or_name_the_remedy(site, reader, monkeypatch):
    def readable_count():
        tables = "SELECT count(*) FROM pg_class WHERE relname ~ '^many_' AND has_table_privilege('its_reader', oid, 'SELECT')"
        return site.sql.execute(tables).fetchone()[0]

    site.sql.execute("; ".join(f"CREATE TABLE many_{number} ()" for number in range(450)))
    site.sql.execute("REVOKE ALL ON ALL TABLES IN SCHEMA public FROM its_reader")
    monkeypatch.setattr(postgresql_reader, "_LOCK_TIMEOUT", "20ms")
    with psycopg.connect(site.environment["ROWS"]) as migration:
        migration.execute("ALTER TABLE many_449 ADD note text")
        with pytest.raises(Refused, match="run the command again"):
            _grant_all(Rows(site.sql), reader["dbname"], "its_reader")
        assert 0 < readable_count() < 450
    _grant_all(Rows(site.sql), reader["dbname"], "its_reader")
    assert readable_count() == 450


@pytest.mark.usefixtures("reader")
def test_the_alias_gets_no_tickets_no_migrations_and_no_warning(site):
    site.cluster.start()
    site.run("migrate")
    assert "No migrations to apply" in site.run("migrate", "--database", "reports")
    assert "no issues" in site.run("check", "--database", "default", "--database", "reports")
    output = site.shell("""if True:
        from django.contrib.auth.models import Group
        from quorate.services import tickets
        from shop import *
        Group.objects.create(name="new")
        with transaction.atomic("reports"):
            print(Group.objects.using("reports").get().name, sql("SELECT user", using="reports"))
            plain.enqueue("beside a report")
            with transaction.atomic():
                plain.enqueue("in both")
        print([source.alias for source in tickets.registry.sources])
        try:
            Group.objects.using("reports").get().save()
        except Exception as error:
            print(type(error).__name__, str(error).partition("; ")[2])""")

    advice = "InternalError DATABASES['reports'] is for reports, so write with using='default'"
    assert output.splitlines() == ["new ['its_reader']", "['default']", advice]


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize("options", [[], ["--parallel", "2"]], ids=["serial", "parallel"])
def test_the_tests_of_a_project_see_their_rows_through_the_alias(site, options):
    site.cluster.start()

    assert "Ran 9 tests" in site.run("test", "report_tests", "--noinput", *options)
