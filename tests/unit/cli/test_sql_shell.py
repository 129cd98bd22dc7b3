"""`quorate sql`: scripts as people save them, what an error says about their effects, and the output formats."""

import csv
import io
import json
import sqlite3
from contextlib import closing, nullcontext

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate import sql
from quorate.cli import app
from quorate.sql.tables import work

pytestmark = [pytest.mark.real]

PEOPLE = """-- People of the shop
CREATE TABLE people (id INT PRIMARY KEY, name TEXT, note TEXT);
INSERT INTO people VALUES (1, 'Ann Lee', 'first line
second line');
INSERT INTO people VALUES (2, 'Bob Ray', 'a; b');
SELECT id, name, length(note) FROM people;
"""


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:", keyspaces={"shop": {"placement": {"by": "range"}}}) as opened:
        yield opened


@pytest.fixture
def shell(db, monkeypatch):
    def run(*args, script=None):
        return CliRunner().invoke(app, ["sql", "shop", *args], input=script)

    monkeypatch.setattr("quorate.api.connect_sync", lambda *_args, **_login: nullcontext(db))
    assert (
        run("DROP TABLE IF EXISTS people; DROP TABLE IF EXISTS t; CREATE TABLE t (id INT PRIMARY KEY)").exit_code == 0
    )
    return run


def ids(shell):
    return " ".join(shell("SELECT id FROM t").stdout.split()[1:])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_marks_and_line_ends_give_the_same_rows(shell, encoding, end):
    shown = shell(script=PEOPLE.replace("\n", end).encode(encoding))
    assert shown.stdout_bytes == b"id,name,length(note)\n1,Ann Lee,22\n2,Bob Ray,4\n"


def test_other_line_ends_than_those_of_the_script_are_data(shell):
    """Python's `iterdump` writes them like this."""
    shown = shell(script=b"SELECT hex('\r\n') AS a;\n\xef\xbb\xbfSELECT hex('\r\n\n\r') AS b;\n")
    assert shown.stdout.split() == ["a", "0D0A", "b", "0D0A0A0D"]


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 5001), ("utf-16", 1)])
def test_nothing_runs_from_a_file_in_another_encoding(shell, encoding, line):
    script = "INSERT INTO t VALUES (1);\n" + "-- more than one piece of the input\n" * 4999 + "SELECT 'Zoë';\n"
    message = str(shell(script=script.encode(encoding)).exception)
    assert message.startswith(f"standard input, line {line}: the file is not UTF-8")
    assert (message.endswith("Nothing was changed"), ids(shell)) == (True, "")


@pytest.mark.parametrize(
    ("script", "place", "outcome", "kept"),
    [
        ("+1;\n+2;\nINSRT INTO t VALUES (3);\n+4;", "line 3", "Lines 1 and 2 took effect; nothing else did", "1 2"),
        ("-- a\n\n/* b;\n*/ SELECT\nx;", "line 4", "Nothing was changed", ""),
        ("+1; +2; +2; +3", "line 1, statement 3", "Statements 1 and 2 took effect; nothing else did", "1 2"),
        (
            "BEGIN;\n+1;\n+1;\nCOMMIT;",
            "line 3",
            "The transaction in lines 1 to 3 was rolled back; nothing was changed",
            "",
        ),
        (
            "+1;\nBEGIN;\n+2;\n",
            "line 2",
            "Line 1 took effect; the transaction in lines 2 and 3 was rolled back; nothing else did",
            "1",
        ),
        (
            "+1;\nBEGIN;\n+2;\nROLLBACK;\nx;",
            "line 5",
            "Lines 1 to 4 took effect, except what the script rolled back itself; nothing else did",
            "1",
        ),
        ("+1;\nSELECT 'open;\n+2;\n", "line 2", "Line 1 took effect; nothing else did", "1"),
        ("+1;\n/* open\n+2;\n", "line 2", "Line 1 took effect; nothing else did", "1"),
        ("+1;\nINSERT INTO t VALUES (2), (", "line 2", "Line 1 took effect; nothing else did", "1"),
        ("+1;\n+2\0;\n", "line 2", "Line 1 took effect; nothing else did", "1"),
    ],
)
def test_an_error_names_its_line_and_what_took_effect(shell, script, place, outcome, kept):
    for number in "1234":
        script = script.replace(f"+{number}", f"INSERT INTO t VALUES ({number})")
    shown = shell(script=script)
    assert str(shown.exception).startswith(f"standard input, {place}: ")
    assert str(shown.exception).endswith(f". {outcome}")
    assert ("nothing was changed" in str(shown.exception).lower()) == (not kept)
    assert (shown.exit_code, ids(shell)) == (1, kept)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (sql.CommitUnknown("no answer"), "lines 2 and 3 may have taken effect"),
        (KeyboardInterrupt(), "lines 2 and 3 may have taken effect"),
        (sql.SerializationFailure("conflict"), "the transaction in lines 2 and 3 was rolled back"),
    ],
)
def test_a_commit_without_an_answer_is_not_called_rolled_back(shell, monkeypatch, error, words):
    def commit(_connection):
        raise error

    monkeypatch.setattr(sql.Connection, "commit", commit)
    shown = shell(script="SELECT 1;\nBEGIN;\nCOMMIT;\n")
    assert f"Line 1 took effect; {words}" in f"{shown.exception}{shown.stderr}"


def test_a_dump_of_sqlite_loads_and_a_large_one_in_batches(shell, monkeypatch):
    rows = [(number, f"it's; {number}\r\n", b"\0\xff" if number % 2 else None) for number in range(12)]
    with closing(sqlite3.connect(":memory:")) as source:
        source.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, note BLOB)")
        source.executemany("INSERT INTO people VALUES (?, ?, ?)", rows)
        source.executescript("CREATE INDEX by_name ON people (name); ANALYZE")
        dump = "\n".join(["PRAGMA foreign_keys=OFF;", *source.iterdump()])

    def loaded():
        found = [json.loads(line) for line in shell("SELECT * FROM people", "--format", "jsonl").stdout.splitlines()]
        assert shell("DROP TABLE IF EXISTS people").exit_code == 0
        return [(row["id"], row["name"], row["note"] and bytes.fromhex(row["note"]["hex"])) for row in found]

    assert (shell(script=dump).exit_code, loaded()) == (0, rows)
    monkeypatch.setattr(work, "KEY_COUNT_MAX", 10)
    monkeypatch.setattr("quorate.sql.tables.migration.STEP_ROW_COUNT", 2)
    assert ("--batch" in str(shell(script=dump).exception), loaded()) == (True, [])
    assert (shell("--batch", "5", script=dump).exit_code, loaded()) == (0, rows)
    cut = shell("--batch", "5", script=dump[: dump.index('INSERT INTO "people" VALUES(7')])
    assert "without COMMIT for this transaction. Lines 1 to 13 took effect" in str(cut.exception)
    assert loaded() == rows[:5]
    assert isinstance(shell("PRAGMA foreign_keys=ON").exception, sql.NotSupportedError)


VALUES = (
    """SELECT NULL AS a, '' AS a, 'x' || char(13) || '"y' AS "=c", x'00ff' AS d, -1 AS e, '-1+é' AS f, 9e999 AS g"""
)


@pytest.mark.parametrize(
    ("notation", "expected"),
    [
        ("csv", 'a,a,=c,d,e,f,g\n,,"x\r""y",b\'\\x00\\xff\',-1,-1+é,inf\n'),
        ("exact-csv", '"a","a","=c","d","e","f","g"\nNULL,"","x\r""y",X\'00FF\',-1,"-1+é",inf\n'),
        ("spreadsheet", '\ufeff"a","a","\'=c","d","e","f","g"\r\n,"","x\r""y",X\'00FF\',-1,"\'-1+é",inf\r\n'),
        (
            "jsonl",
            '{"a": null, "a:1": "", "=c": "x\\r\\"y", "d": {"hex": "00ff"}, "e": -1, "f": "-1+é", "g": 9e999}\n',
        ),
    ],
)
def test_each_format_prints_each_kind_of_value(shell, notation, expected):
    assert shell(VALUES, "--format", notation).stdout_bytes.decode() == expected


@pytest.mark.parametrize("notation", ["csv", "exact-csv", "spreadsheet"])
def test_a_reader_of_csv_sees_every_row_whole(shell, notation):
    shown = shell("VALUES (NULL), (''), ('a' || char(13)), ('a' || char(13, 10)), ('a,b')", "--format", notation)
    rows = list(csv.reader(io.StringIO(shown.stdout_bytes.decode("utf-8-sig"), newline="")))
    assert rows[1:] == [["NULL" * (notation == "exact-csv")], [""], ["a\r"], ["a\r\n"], ["a,b"]]


def test_a_spreadsheet_gets_no_formula(shell):
    shown = shell("VALUES ('=1', '+1', '-1', '@a', ' =1', char(9) || 'a', 'a=1')", "--format", "spreadsheet")
    assert next(csv.reader(shown.stdout.splitlines()[1:])) == ["'=1", "'+1", "'-1", "'@a", "' =1", "'\ta", "a=1"]
