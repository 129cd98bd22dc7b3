"""`quorate sql` on databases: scripts, and the import and export of SQLite files."""

import gzip
import sqlite3
from contextlib import closing, nullcontext

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate import sql
from quorate.cli import app

pytestmark = [pytest.mark.real]

SCHEMA = """
CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT, body TEXT DEFAULT 'a; b' COLLATE NOCASE);
CREATE VIRTUAL TABLE search USING fts5(body);
CREATE TRIGGER copy AFTER INSERT ON notes BEGIN INSERT INTO search VALUES (new.body); END;
INSERT INTO notes (body) VALUES ('green tea'), (hex(zeroblob(9000)));
PRAGMA user_version = 7;
"""


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:", keyspaces={"shop": {"placement": {"by": "range"}}}) as opened:
        yield opened


@pytest.fixture
def shell(db, monkeypatch):
    def run(*args, script=None, name="app"):
        return CliRunner().invoke(app, ["sql", name, *map(str, args)], input=script)

    monkeypatch.setattr("quorate.api.connect_sync", lambda *_args, **_login: nullcontext(db))
    sql.drop(db, "app")
    return run


def make_file(path, *pragmas):
    with closing(sqlite3.connect(path)) as file:
        file.executescript("".join(f"PRAGMA {pragma};" for pragma in pragmas) + SCHEMA)
    return path


def content(path):
    with closing(sqlite3.connect(path)) as file:
        pragmas = [file.execute(f"PRAGMA {name}").fetchall() for name in ("user_version", "integrity_check")]
        return pragmas, list(file.iterdump())


def test_a_script_has_the_whole_dialect(shell):
    shown = shell(script=SCHEMA + "INSERT INTO notes DEFAULT VALUES RETURNING *; SELECT rowid FROM search('tea')")
    assert (shown.stdout, shown.exit_code) == ("id,body\n3,a; b\nrowid\n1\n", 0)
    assert "there is no database 'app' yet" in shown.stderr
    assert shell("SELECT 1").stderr == ""


def test_an_error_in_a_later_row_says_what_took_effect(shell):
    script = "CREATE TABLE t (a);\nBEGIN;\nINSERT INTO t VALUES ('1'), ('x');\nSELECT json(a) FROM t;\nCOMMIT;"
    assert str(shell(script=script).exception) == (
        "standard input, line 4: malformed JSON. Line 1 took effect; the transaction in lines 2 to 4 was rolled back; "
        "nothing else did"
    )
    assert shell("SELECT count(*) AS n FROM t").stdout == "n\n0\n"


def test_rows_that_stay_after_an_error_are_not_denied(shell):
    shell("CREATE TABLE t (a UNIQUE)")
    assert "may have taken effect" in str(shell("INSERT OR FAIL INTO t VALUES (1), (1)").exception)
    assert "Nothing was changed" in str(shell("INSERT INTO t VALUES (2), (2)").exception)


def test_a_keyspace_means_its_tables_unless_another_place_is_given(db, shell):
    assert shell("CREATE TABLE one (a)", "--keyspace", "default", name="shop").exit_code == 0
    assert shell("CREATE TABLE two (a)", "--keyspace", "shop", name="inner").exit_code == 0
    assert "no such table" in str(shell("SELECT * FROM one", name="shop").exception)
    assert (sql.names(db), sql.names(db.ranges("shop"))) == (["shop"], ["inner"])
    assert shell("SELECT a FROM two", name="quorate://127.0.0.1:1/inner?keyspace=shop").stdout == "a\n"


@pytest.mark.parametrize(
    "pragmas",
    [(), ("journal_mode=wal",), ("page_size=512", "auto_vacuum=1"), ("page_size=65536", "encoding='UTF-16be'")],
)
@pytest.mark.parametrize("replaces", [False, True])
def test_a_file_comes_back_with_the_same_content(shell, tmp_path, pragmas, replaces):
    source = make_file(tmp_path / "in?.db", *pragmas)
    if replaces:
        shell("CREATE TABLE old (a)")
    imported = shell("--import", source, *["--replace"] * replaces)
    assert imported.stdout == f"copied {source.stat().st_size:,} bytes from {source} into app\n", imported.exception
    assert shell("--export", tmp_path / "out.db").exit_code == 0
    assert content(tmp_path / "out.db") == content(source)
    assert shell("INSERT INTO notes DEFAULT VALUES RETURNING id").stdout == "id\n3\n"


def test_an_open_connection_imports_the_log_of_a_file_that_is_in_use(db, shell, tmp_path):
    with closing(sqlite3.connect(make_file(tmp_path / "in.db", "journal_mode=wal"))) as user:
        user.create_collation("own", lambda left, right: (left < right) - (left > right))
        user.create_function("is_fine", 1, bool, deterministic=True)
        user.executescript("CREATE TABLE late (a COLLATE own UNIQUE CHECK (is_fine(a))); INSERT INTO late VALUES ('x')")
        with closing(sql.open(db, "app")) as connection:
            sql.import_file(connection, tmp_path / "in.db")
            connection.executescript("DELETE FROM notes")
            assert connection.execute("SELECT a FROM late NOT INDEXED").fetchall() == [("x",)]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda data: b"", "is not an SQLite database"),
        (lambda data: SCHEMA.encode(), "is not an SQLite database"),
        (lambda data: SCHEMA.encode("utf-16"), "is not an SQLite database"),
        (gzip.compress, "is not an SQLite database"),
        (lambda data: bytes(range(256)) * 16, "is not an SQLite database"),
        (lambda data: data[:-100], "not a whole number of pages"),
        (lambda data: data[:-4096], "is damaged"),
        (lambda data: data[:4096] + b"\xff" * 4096 + data[8192:], "is damaged"),
    ],
)
def test_a_bad_file_is_refused_and_the_database_stays(shell, tmp_path, change, message):
    path = make_file(tmp_path / "in.db")
    path.write_bytes(change(path.read_bytes()))
    shell("CREATE TABLE old AS SELECT 1 AS a")
    assert message in str(shell("--import", path, "--replace").exception)
    assert shell("SELECT a FROM old").stdout == "a\n1\n"


def test_nothing_is_overwritten_without_replace(shell, tmp_path):
    path = make_file(tmp_path / "in.db")
    before = path.read_bytes()
    assert "there is no database" in str(shell("--export", path, "--replace").exception)
    shell("CREATE TABLE old (a)")
    assert "not empty" in str(shell("--import", path).exception)
    assert "exists" in str(shell("--export", path).exception)
    assert (path.read_bytes(), shell("SELECT a FROM old").stdout) == (before, "a\n")


def test_an_interrupted_copy_changes_nothing_and_an_export_is_one_snapshot(db, shell, tmp_path, monkeypatch):
    def interrupt(done_bytes, _total_bytes):
        if done_bytes > 8192:
            raise KeyboardInterrupt

    monkeypatch.setattr("quorate.sql.files._STEP_PAGE_COUNT", 2)
    path = make_file(tmp_path / "in.db")
    with closing(sql.open(db, "app")) as connection, closing(sql.open(db, "app")) as other:
        with pytest.raises(KeyboardInterrupt):
            sql.import_file(connection, path, progress=interrupt)
        assert other.execute("SELECT name FROM sqlite_schema").fetchall() == []
        sql.import_file(connection, path)
        with pytest.raises(KeyboardInterrupt):
            sql.export_file(connection, tmp_path / "out.db", progress=interrupt)
        assert list(tmp_path.iterdir()) == [path]
        write = "INSERT INTO notes DEFAULT VALUES"
        sql.export_file(connection, tmp_path / "out.db", progress=lambda *_: other.executescript(write))
    assert content(tmp_path / "out.db") == content(path)


def test_an_upgrade_reports_what_it_has_changed_and_left(shell):
    assert "there is no database" in str(shell("--upgrade").exception)
    shell("CREATE TABLE t (name varchar(5), span bigint); INSERT INTO t VALUES ('B', 1), ('a', 2)")
    first, second = shell("--upgrade"), shell("--upgrade")
    assert first.stdout == second.stdout.replace("none", "t") == "app has SQL format 2; upgraded tables: t\n"
    assert "t.span" in first.stderr
    assert shell("SELECT name FROM t ORDER BY 1").stdout.split() == ["name", "a", "B"]


TYPED = "CREATE TABLE t (a numeric(20, 8), b bool, c date[]); INSERT INTO t VALUES (0, true, '{2024-01-02}')"


def test_a_typed_database_has_its_dialect_in_every_format(shell):
    assert shell(TYPED, "--dialect", "postgresql").exit_code == 0
    assert shell("SELECT (a + 10) / 4 AS n FROM t").stdout == "n\n2.5000000000000000\n"
    assert shell("SELECT b FROM t", "--dialect", "sqlite").stdout == "b\n1\n"
    for notation in ("csv", "exact-csv", "spreadsheet"):
        assert shell("SELECT * FROM t", "--format", notation).stdout.split()[1] == '0.00000000,true,"[""2024-01-02""]"'
    assert shell("SELECT * FROM t", "--format", "jsonl").stdout == '{"a": 0.00000000, "b": true, "c": ["2024-01-02"]}\n'


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        ("UPDATE t SET a = 1", "edit both"),
        ("ALTER TABLE t ADD d", "columns of t were changed"),
        ("CREATE TABLE u (a)", "u was added"),
        ("UPDATE _quorate_schema SET definition = 'VACUUM'", "is damaged"),
        ("UPDATE t SET b = 'yes'", "quorate_fits bool"),
    ],
)
def test_an_edit_of_an_exported_typed_database_is_not_lost_silently(shell, tmp_path, edit, message):
    shell(TYPED, "--dialect", "postgresql")
    shell("--export", path := tmp_path / "copy.db")
    with closing(sqlite3.connect(path)) as file:
        file.executescript(edit)
    assert message in str(shell("--import", path, "--replace").exception)


def test_a_mirror_overwrites_only_a_mirror(shell, tmp_path):
    before = content(path := make_file(tmp_path / "own.db"))
    assert "there is no database" in str(shell("--mirror", path, "--replace").exception)
    shell(TYPED + "; CREATE VIEW v AS SELECT sqrt(a) FROM t", "--dialect", "postgresql")
    assert "exists; give --replace" in str(shell("--mirror", path).exception)
    assert content(path) == before
    assert "the view v is left out" in shell("--mirror", path, "--once", "--replace").stderr
    assert shell("--mirror", path, "--once").stdout == f"{path} is current\n"
    assert "is a mirror" in str(shell("--import", path, "--replace").exception)
