"""The read-only login and the printed alias for reports, on a plain server."""

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.cli.postgresql_access import print_reader_settings
from quorate.cli.postgresql_reader import _grants
from tests.contract.tickets import test_django_tickets

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

site = test_django_tickets.site


class Rows:
    def __init__(self, sql):
        self.sql = sql

    def rows(self, statements):
        cursor = self.sql.execute(statements)
        return [list(row) for row in cursor] if cursor.description else []


@pytest.fixture
def reader(site, capsys):
    """Yield the options of a login, which the project has as its alias "reports"."""
    options = conninfo_to_dict(site.environment["ROWS"]) | {"user": "its_reader"}
    site.sql.execute("CREATE ROLE its_reader LOGIN")
    for statements in _grants(Rows(site.sql), options["dbname"], "its_reader"):
        site.sql.execute(statements)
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
        print([source.alias for source in tickets.registry.sources])""")

    assert output.splitlines() == ["new ['its_reader']", "['default']"]


@pytest.mark.usefixtures("reader")
@pytest.mark.parametrize("options", [[], ["--parallel", "2"]], ids=["serial", "parallel"])
def test_the_tests_of_a_project_see_their_rows_through_the_alias(site, options):
    site.cluster.start()

    assert "Ran 7 tests" in site.run("test", "report_tests", "--noinput", *options)
