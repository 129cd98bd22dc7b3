"""A search never reaches the database of its suite, whatever is imported first, and does not repeat an obstacle."""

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
