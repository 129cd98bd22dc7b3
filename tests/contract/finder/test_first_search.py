"""A search never reaches the database of its suite, whatever is imported first, and does not repeat an obstacle."""

import contextlib
import sqlite3

import psycopg
import pytest

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.finder.test_whole_suites import entries
from tests.contract.races.conftest import url  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

VISIT = "CREATE TABLE IF NOT EXISTS visit (id int); INSERT INTO visit VALUES (1)"
WRITERS = {
    "psycopg": f"from psycopg import connect\nwith connect(ROWS) as own:\n    own.execute({VISIT!r})",
    "psycopg2": f"from psycopg2 import connect\nwith connect(ROWS) as own:\n    own.cursor().execute({VISIT!r})",
    "asyncpg": (
        "import asyncio, asyncpg\nasync def write():\n    own = await asyncpg.connect(ROWS)\n"
        f"    await own.execute({VISIT!r})\n    await own.close()\nasyncio.run(write())"
    ),
}


def find(project, *args, status):
    return project.run("alchemy_suite.py::test_flask", "--find-races", *args, status=status, DRIVER="psycopg")


@pytest.mark.parametrize("driver", WRITERS)
def test_a_connection_that_is_not_redirected_is_refused(project, driver):
    lines = ["import os", "ROWS = os.environ['ROWS']", WRITERS[driver]]
    (project.path / "conftest.py").write_text("\n".join(lines))

    report = find(project, status=3)

    assert "because it is not a copy" in report, report
    assert project.query("SELECT count(*) FROM visit") == [(1,)]


def test_a_file_of_sqlite_is_refused_unless_the_search_has_made_it_or_only_reads_it(project):
    def visit(path):
        return f"own = sqlite3.connect({path})\nown.executescript({VISIT!r})\n"

    conftest = project.path / "conftest.py"
    conftest.write_text("import sqlite3\n" + visit("'own.db'"))
    assert "own.db, because it is not a copy" in find(project, status=3)
    with contextlib.closing(sqlite3.connect(project.path / "own.db")) as connection:
        assert connection.execute("SELECT count(*) FROM visit").fetchall() == [(1,)]

    reading = "import os, shutil, sqlite3\nsqlite3.connect('file:own.db?mode=ro', uri=True)\n"
    conftest.write_text(
        reading + visit("shutil.copy('own.db', f'{os.getpid()}.db')") + visit("'new%d' % os.getpid()") * 2
    )
    assert entries(find(project, status=1))


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_suite_that_drops_and_creates_its_database_gets_another_one(project, driver):
    name = f"made_{project.rows.partition('?')[0].rpartition('/')[2].replace('test', '')}"
    lines = [
        f"import os, sqlalchemy, {driver} as driver",
        "def pytest_sessionstart():",
        "    control = driver.connect(os.environ['ROWS'], dbname='postgres')",
        "    control.autocommit = True",
        f"    control.cursor().execute('DROP DATABASE IF EXISTS {name}')",
        f"    control.cursor().execute('CREATE DATABASE {name} TEMPLATE template0')",
        "def pytest_collection_modifyitems(items):",
        f"    items[0].module.engine = sqlalchemy.create_engine(items[0].module.engine.url.set(database='{name}'))",
    ]
    (project.path / "conftest.py").write_text("\n".join(lines))

    report = find(project, status=1)

    with psycopg.connect(project.rows, dbname=name) as connection:
        balances = connection.execute("SELECT balance FROM account").fetchall()
    with psycopg.connect(project.rows, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE {name}")
    assert entries(report) == {"race POST /bank/<int:number> -> account"}, report
    assert balances == [(5,)]


def test_an_engine_that_a_plugin_uses_during_its_import_gets_the_copy(project):
    lines = ["from alchemy_suite import engine", "with engine.begin() as own:", f"    own.exec_driver_sql({VISIT!r})"]
    (project.path / "early.py").write_text("\n".join(lines))

    report = find(project, "-p", "early", status=1)

    assert entries(report) == {"race POST /bank/<int:number> -> account"}, report
    assert project.query("SELECT count(*) FROM visit") == [(1,)]


def test_a_suite_that_connects_to_postgres_gets_an_empty_database_instead(project):
    lines = [
        "import os, psycopg",
        "with psycopg.connect(os.environ['ROWS'], dbname='postgres') as own, open('names', 'a') as file:",
        "    print(own.info.dbname, file=file)",
    ]
    (project.path / "conftest.py").write_text("\n".join(lines))

    assert entries(find(project, status=1))
    assert [name.partition("_")[0] for name in (project.path / "names").read_text().split()] == ["postgres", "empty"]


def test_asyncpg_is_replaced_although_a_plugin_has_imported_sqlalchemy(project):
    report = project.run("async_suite.py", "--find-races", "-p", "sqlalchemy.ext.asyncio", status=1, DRIVER="asyncpg")

    assert entries(report) == {"race POST /bank/{number} -> account"}, report


def test_a_second_engine_for_the_throwaway_server_ignores_a_pragma_too(project):
    lines = [
        "from sqlalchemy import create_engine",
        "def test_pragma():",
        "    with create_engine(create_engine('sqlite:///a.db').url).connect() as own:",
        "        own.exec_driver_sql('PRAGMA foreign_keys=ON')",
    ]
    (project.path / "plain.py").write_text("\n".join(lines))

    assert "1 passed" in project.run("plain.py", "--races-postgresql", status=0)


def test_the_search_stops_after_three_equal_failures_with_their_traceback(project):
    lines = [
        "import os, pytest",
        "@pytest.fixture(autouse=True)",
        "def only_once():",
        "    assert 'QUORATE_RACES_PROCESS' not in os.environ, 'the port is taken'",
    ]
    (project.path / "conftest.py").write_text("\n".join(lines))

    report = project.find_in("Incidental", status=1)

    assert "FAILED: the search has stopped after 3 equal failures: run alone" in report, report
    assert "conftest.py:4: in only_once" in report
