"""What the command line writes as `exact-csv` comes back unchanged, and a guessed type loses no characters."""

import contextlib
import json
from decimal import Decimal

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from typer.testing import CliRunner

import quorate.sql
import quorate.sync
from quorate.cli import app
from quorate.kernel.errors import UsageError
from quorate.sql.csv_exact import exact_decoder, printable
from quorate.sql.csv_import import import_csv
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

PIECES = ["NULL", "X'00'", "true", "1", " days, ", "sep=;", "😀", *'",;\\{}[] \t\r\n\x1a\ufeff\u2028']
TEXTS = st.lists(st.sampled_from(PIECES), max_size=4).map("".join)
SMALL = st.integers(-40, 40)
INFINITE = st.sampled_from(["infinity", "-infinity"])
DOCUMENTS = (st.none() | TEXTS | st.lists(SMALL, max_size=2) | st.dictionaries(TEXTS, SMALL, max_size=2)).map(
    json.dumps
)
INPUTS = {
    "bool": st.booleans(),
    "int2": SMALL,
    "int8": st.integers(-(2**63), 2**63 - 1),
    "numeric": st.builds("{}e{}".format, st.integers(), SMALL),
    "numeric(8,2)": st.decimals(-99, 99, places=2),
    "float4": st.floats(allow_nan=False, width=32),
    "float8": st.floats(allow_nan=False),
    "text": TEXTS,
    "char(30)": TEXTS,
    "bytea": st.binary(max_size=3).map(lambda data: "\\x" + data.hex()),
    "date": st.dates() | INFINITE,
    "time": st.times() | st.just("24:00"),
    "timestamp": st.datetimes() | INFINITE,
    "timestamptz": st.datetimes() | INFINITE,
    "interval": st.builds("{} months {} days {}.5 hours".format, st.just(0) | SMALL, SMALL, SMALL),
    "uuid": st.uuids(),
    "inet": st.ip_addresses(),
    "json": DOCUMENTS,
    "jsonb": DOCUMENTS,
    "tsvector": st.just("'a b':1A c"),
    "mood": st.sampled_from(["NULL", ""]),
}


class Files:
    def __init__(self, sql, path):
        self.sql = sql
        self.path = path

    def rows(self, text):
        return self.sql.execute(text).fetchall()

    def written(self, table, notation="exact-csv"):
        cursor = self.sql.execute(f"SELECT * FROM {table}")
        return "".join(quorate.sql.OUTPUT_FORMATS[notation]([one[0] for one in cursor.description], cursor))

    def load(self, text, table="fresh", **options):
        self.rows("DROP TABLE IF EXISTS fresh")
        self.path.write_bytes(text.encode())
        import_csv(self.sql, self.path, table, replace=True, **options)
        return self.rows(f"SELECT * FROM {table}")


@contextlib.contextmanager
def files(directories, dialect):
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect=dialect, isolation_level=None)) as sql,
    ):
        yield Files(sql, directories.mktemp("csv") / "file.csv")


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with files(tmp_path_factory, "sqlite") as found:
        found.rows('CREATE TABLE loose (" a,""", b text, c real, d numeric, e datetime)')
        yield found


@pytest.fixture(scope="module")
def typed(tmp_path_factory):
    with files(tmp_path_factory, "postgresql") as found:
        found.sql._typed.own_decoder = exact_decoder
        columns = ", ".join(f'"{kind}" {kind}, "{kind}s" {kind}[]' for kind in INPUTS)
        found.rows(f"CREATE TYPE mood AS ENUM ('NULL', ''); CREATE TABLE kinds ({columns})")
        found.rows("CREATE TABLE people (name text, age int)")
        yield found


@settings(max_examples=sized(quick=20, soak=300), deadline=None, phases=[Phase.generate])  # shrinking takes minutes
@given(st.data())
def test_every_type_and_its_array_come_back(typed, data):
    row = []
    for inputs in INPUTS.values():
        first, second = data.draw(st.tuples(inputs.map(str), inputs.map(str) | st.none()))
        row += [second, data.draw(st.sampled_from([[first, second], [[first], [second]], [], None]))]
    typed.rows("DELETE FROM kinds")
    typed.sql.execute(f"INSERT INTO kinds VALUES ({', '.join('?' * len(row))})", row)
    query = "SELECT " + ", ".join(f'"{kind}"::text, "{kind}s"::text' for kind in INPUTS) + " FROM kinds"
    expected = typed.rows(query)
    text = typed.written("kinds")
    typed.load(text, "kinds", is_exact=True)
    assert typed.rows(query) == expected
    typed.load(text, is_exact=True)
    assert typed.written("fresh") == text


@settings(max_examples=sized(quick=20, soak=300), deadline=None)
@given(st.lists(st.none() | TEXTS | st.text() | st.binary() | INPUTS["int8"] | INPUTS["float8"]))
def test_every_value_of_sqlite_comes_back(plain, values):
    plain.rows("DELETE FROM loose")
    plain.sql.executemany("INSERT INTO loose VALUES (?1, ?1, ?1, ?1, ?1)", zip(values))
    text = plain.written("loose")
    for table in ("loose", "fresh"):
        plain.load(text, table, is_exact=True)
        assert plain.written(table) == text


def test_the_command_copies_typed_values_into_a_new_database(tmp_path):
    def run(name, *arguments):
        url = f"quorate:///{name}?directory={tmp_path}/data"
        return CliRunner().invoke(app, ["sql", url, *arguments, "--format", "exact-csv"], catch_exceptions=False).stdout

    text = run("first", "SELECT 1.10 a, true b, interval '1 month' c, NULL d", "--dialect", "postgresql")
    (tmp_path / "t.csv").write_text(text)
    run("second", "--import", str(tmp_path / "t.csv"))
    assert run("second", "SELECT * FROM t") == text == '"a","b","c","d"\n1.10,true,"1 mon",NULL\n'


def test_ids_generated_columns_and_later_parents_come_back(typed):
    typed.rows("""CREATE TABLE tree (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, up int REFERENCES tree,
        twice int GENERATED ALWAYS AS (up * 2) STORED); INSERT INTO tree (up) VALUES (2), (NULL)""")
    assert typed.load(typed.written("tree"), "tree", is_exact=True) == [(1, 2, 4), (2, None, None)]
    with pytest.raises(quorate.sql.IntegrityError):
        typed.load('"id","up"\n1,3\n', "tree", is_exact=True)
    assert typed.rows("SELECT count(*) FROM tree") == [(2,)]


@pytest.mark.parametrize("row", ["Ann,1", '"Ann",', '"Ann"', '"Ann,1', '"Ann"x,1', '"Ann",1.5', "\"Ann\",X'00'"])
def test_a_row_that_is_not_exact_is_named(typed, row):
    with pytest.raises(UsageError, match="line 4"):
        typed.load(f'"name","age"\n"a\r\nb",1\n{row}\n', "people", is_exact=True)


CELLS = ["007", "-007", "+1", "01.5", "004.60", "1e5", "12E3", "9" * 25, "NULL"]
CELLS += ["0.1234567890123456789", "555 123 456", "2024.1.5", "2024-01-05 10:00:00+02:00", "2024-01-05"]


@pytest.mark.parametrize("dialect", ["plain", "typed"])
def test_a_guessed_type_loses_no_characters(request, dialect):
    header = ",".join(f"c{place}" for place in range(len(CELLS)))
    [row] = request.getfixturevalue(dialect).load(f"{header}\n{','.join(CELLS)}\n")
    assert [str(printable(one)) for one in row] == CELLS


def test_numbers_that_lose_nothing_or_have_a_given_notation_are_numbers(plain):
    assert plain.load("a,b,c\n-5,1.5,1.10\n") == [(-5, 1.5, 1.1)]
    assert plain.load("a,b\n1.10,1e5\n", decimal=".") == [(1.1, 100_000)]


DECIMALS = ["4.50", "12.00", "-4.50", "12", "0.00001", ".5", "+1.5", "-0.00", " 4.50 ", "0.30000000000000004"]


@pytest.mark.parametrize("dialect", ["plain", "typed"])
def test_a_column_of_plain_decimals_is_numeric(request, dialect):
    """As text, 12.00 would be less than 5."""
    site = request.getfixturevalue(dialect)
    rows = site.load("item,price\n" + "".join(f"tea,{cell}\n" for cell in [*DECIMALS, ""]), "prices")
    assert [Decimal(str(price)) for _, price in rows[:-1]] == list(map(Decimal, DECIMALS))
    assert rows[-1] == ("tea", None)
    assert site.rows("SELECT count(*) FROM prices WHERE price > 5") == [(2,)]


def test_a_long_decimal_is_a_number_only_where_it_keeps_its_digits(plain, typed):
    text = "a,b\n1.234567890123456789,12.00\n"
    assert repr(typed.load(text)) == repr([(Decimal("1.234567890123456789"), Decimal("12.00"))])
    assert plain.load(text, decimal=".") == [("1.234567890123456789", 12)]


@pytest.mark.parametrize("last", ["004.60", "12E3", "n/a"])
def test_a_late_code_keeps_the_whole_column_as_it_is(plain, last):
    assert plain.load("a\n" + "4.50\n" * 300 + f"{last}\n") == [("4.50",)] * 300 + [(last,)]


@pytest.mark.parametrize("notation", ["csv", "spreadsheet"])
def test_the_arrays_intervals_and_bytes_of_other_formats_are_read(typed, notation):
    typed.rows(f"CREATE TABLE {notation} AS SELECT ARRAY['a,\"', NULL] a, interval '2 days' b, '\\x00275c'::bytea c")
    assert typed.rows(f"SELECT * FROM {notation}") == typed.load(typed.written(notation, notation), notation)


def test_the_unnamed_column_of_pandas_is_read(typed):
    text = ",name,age\n0,Ann,30\n4,Bob,\n"
    assert typed.load(text) == [(0, "Ann", 30), (4, "Bob", None)]
    assert typed.load(text, "people") == [("Ann", 30), ("Bob", None)]
    with pytest.raises(UsageError, match="line 2: 'Ann' is in a column without a name"):
        typed.load(",age\nAnn,30\n", "people")


@pytest.mark.parametrize("table", ["fresh", "people"])
def test_an_only_column_may_have_separators_and_empty_cells(typed, table):
    rows = typed.load('name\na;b\nc; d\n""\n\ne|f\n"g,h"\n', table)
    assert [row[0] for row in rows] == ["a;b", "c; d", None, "e|f", "g,h"]


def test_a_title_is_not_taken_for_an_only_column(typed):
    text = "Name\nname;age\nAnn;30\n"
    assert typed.load(text, "people") == [("Ann", 30)]
    with pytest.raises(UsageError, match="line 2: the row has 2 cells"):
        typed.load(text)
