"""CSV files as spreadsheets save them."""

import contextlib
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from typer.testing import CliRunner

import quorate.sql
import quorate.sync
from quorate.cli import app
from quorate.kernel.errors import UsageError
from quorate.sql.csv_import import import_csv

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def load(tmp_path_factory):
    def run(text, table="bills", **options):
        path.write_bytes(text.encode())
        import_csv(sql, path, table, replace=True, **options)
        return sql.execute(f"SELECT * FROM {table}").fetchall()

    path = tmp_path_factory.mktemp("csv") / "file.csv"
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql")) as sql,
    ):
        sql.execute("CREATE TABLE bills (name varchar(9) UNIQUE, net_sum numeric(8, 2), due date, paid bool)")
        run.sql = sql
        yield run


@pytest.mark.parametrize(
    "text",
    [
        'name,net_sum,due,paid\n"Zoë,\n""b""",1234.5,2024-02-01,true\n007,,2024-02-13,false',
        '\ufeffsep=;\r\nName;Net sum;Due;Paid;\r\n"Zoë,\r\n""b""";1.234,50;01.02.2024;TRUE;\r\n007;;13.02.2024;FALSE;\r\n;;;;\r\n',
        'Bills\n\npaid\tname\tnet_sum\tdue\nyes\t"Zoë,\n""b"""\t1,234.50\t2/1/2024\nno\t007\t\t2/13/2024 12:00 AM\n',
    ],
)
def test_each_notation_gives_the_same_rows(load, text):
    assert load(text) == [
        ('Zoë,\n"b"', Decimal("1234.50"), date(2024, 2, 1), True),
        ("007", None, date(2024, 2, 13), False),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("net_sum\n1.234\n", "line 2: '1.234' .* --decimal"),
        ("due\n01/02/2024\n", "line 2: .* --dates"),
        ("due\n13/02/2024\n02/13/2024\n", "line 3: '02/13/2024' is not a value of 'due'"),
        ("name,colour\na,b\n", "line 1: .*'colour'"),
        ("name,net_sum\na,1,50\n", "line 2: the row has 3 cells"),
        ('name\n"a\nb\n', "line 2: the quotes"),
        ("name\na\n\na\n", "line 4: duplicate key"),
        ("name\na\nfar too long\n", "line 3: value too long"),
    ],
)
def test_a_doubtful_or_wrong_cell_is_named_and_changes_nothing(load, text, message):
    before = load("name\nkept\n")
    with pytest.raises(UsageError, match=message):
        load(text)
    assert load.sql.execute("SELECT * FROM bills").fetchall() == before


def test_a_new_table_gets_the_types_of_its_cells(load):
    rows = load("n;zip;price;at;note\n1;01234;1,234;1.2.2024 10:00+01:00;\n", "fresh", decimal=",", dates="dmy")
    assert rows == [(1, "01234", Decimal("1.234"), datetime(2024, 2, 1, 9, tzinfo=UTC), None)]


def test_addresses_are_not_numbers_with_groups(load):
    assert load("host\n192.168.100.200\n", "hosts") == [("192.168.100.200",)]


def test_the_command_names_the_table_after_the_file(tmp_path):
    (path := tmp_path / "Sales.CSV").write_text("item;price\ntea;1,50\ncup;2\n")
    for arguments in (["--import", str(path)], ["SELECT sum(price) FROM sales"]):
        done = CliRunner().invoke(
            app, ["sql", f"quorate:///app?directory={tmp_path}/data", *arguments], catch_exceptions=False
        )
    assert done.stdout.split() == ["sum(price)", "3.5"]


def test_a_row_without_an_id_gets_one(load):
    load.sql.execute("CREATE TABLE notes (id serial PRIMARY KEY, note text DEFAULT 'none')")
    assert load("id,note\n7,\n,new\n", "notes") == [(7, None), (8, "new")]


def test_a_float_may_be_infinite_as_the_shell_and_postgresql_print_it(load, tmp_path):
    load.sql.execute("CREATE TABLE bounds (wide float8, narrow real)")
    infinity = float("inf")

    assert load("wide;narrow\ninf;-Infinity\n1,5;2", "bounds") == [(infinity, -infinity), (1.5, 2)]
    (tmp_path / "bounds.csv").write_text("wide\n-inf")
    with quorate.sync.open(":memory:") as db, contextlib.closing(quorate.sql.open(db, "app")) as plain:
        plain.execute("CREATE TABLE bounds (wide real)")
        import_csv(plain, tmp_path / "bounds.csv", "bounds")
        assert plain.execute("SELECT * FROM bounds").fetchall() == [(-infinity,)]


def test_the_cell_that_keeps_a_column_of_numbers_as_text_is_named(load):
    notes = []
    load("item,price\ntea,4.50\n7,12.00\nbun,n/a\n", "offers", report=notes.append)
    assert notes[:-1] == ["note: 'price' stays text, because 'n/a' in line 4 is not a number"]
