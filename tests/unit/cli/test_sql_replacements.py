"""`quorate sql --import --replace` gives no id twice, because waiting jobs may refer to the replaced rows."""

import pytest

from tests.unit.cli.test_sql_databases import db, shell  # noqa: F401  (fixtures)
from tests.unit.sql.test_files import SCHEMAS, make_file

# ruff: noqa: F811

pytestmark = pytest.mark.real

INSERT = "INSERT INTO t (name) VALUES ('x') RETURNING id"
KEYS = [
    ("sqlite", "INTEGER PRIMARY KEY"),
    ("sqlite", "INTEGER PRIMARY KEY AUTOINCREMENT"),
    ("postgresql", "bigserial PRIMARY KEY"),
    ("postgresql", "serial"),
]


def output(result):
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout.split()


@pytest.mark.parametrize(("dialect", "key"), KEYS)
@pytest.mark.parametrize(("csv", "next_id"), [("", "4"), ("id,name\n1,x\n", "4"), ("name\nx\n", "5")])
def test_ids_continue(shell, tmp_path, dialect, key, csv, next_id):
    output(shell(f"CREATE TABLE t (id {key}, name text); {INSERT}", "--dialect", dialect))
    if csv:
        (path := tmp_path / "t.csv").write_text(csv)
    else:
        output(shell("--export", path := tmp_path / "t.db"))
    output(shell(f"{INSERT}; {INSERT}"))
    output(shell("--import", path, "--replace"))
    assert output(shell(INSERT))[-1] == next_id
    assert output(shell("SELECT count(*) FROM t"))[-1] == "2"


def test_a_typed_key_without_a_sequence_gets_none(shell, tmp_path):
    output(shell("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (5)", "--dialect", "postgresql"))
    (path := tmp_path / "t.csv").write_text("id\n1\n")
    output(shell("--import", path, "--replace"))
    assert shell("INSERT INTO t DEFAULT VALUES").exit_code != 0


@pytest.mark.parametrize(
    "schema", [*SCHEMAS, "PRAGMA encoding = utf16le; PRAGMA page_size = 512; CREATE TABLE t (a)"], ids=lambda _: ""
)
def test_a_file_that_needs_code_of_its_application_replaces_and_is_replaced(shell, tmp_path, schema):
    output(shell("CREATE TABLE t (a)"))
    for path in (make_file(tmp_path / "own.db", schema), make_file(tmp_path / "plain.db")):
        output(shell("--import", path, "--replace"))
    assert output(shell("SELECT a FROM t")) == ["a", "x", "é"]
