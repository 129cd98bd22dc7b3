"""A suite that gives the application its own session is searched unchanged, with a session for each request."""

import pytest

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.finder.test_whole_suites import entries
from tests.contract.races.conftest import url  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811


def find(project, tests, *args, **variables):
    return project.run(
        "session_suite.py", "-k", tests, "--find-races", "--races-budget=inf", *args, status=1, **variables
    )


@pytest.mark.parametrize(
    ("way", "driver"),
    [("rollback", "psycopg2"), ("savepoint", "psycopg"), ("flush", "sqlite"), ("no commit", "psycopg")],
)
def test_each_request_gets_its_own_session_and_the_fixtures_are_removed(project, way, driver):
    args = []
    if driver == "sqlite":
        project.rows = "sqlite://"
        args = ["--races-postgresql"]

    report = find(project, "test_api", *args, WAY=way, DRIVER=driver)

    double_clicks = {entry for entry in entries(report) if " + " not in entry}
    assert double_clicks == {"race POST /like/{pk} -> post", "race POST /book/{pk} -> seat", "race POST /mine -> post"}
    assert "races: 4 of 4 writing requests covered" in report, report
    assert "1 failed, 4 passed" in report, report
    assert "stale read" in report, report


@pytest.mark.parametrize(("test", "route"), [("flask", "/like/<int:pk>"), ("async", "/async/{pk}")])
def test_a_scoped_session_on_the_connection_of_the_test_and_an_asynchronous_one_are_searched(project, test, route):
    report = find(project, f"test_{test}", WAY=test)

    assert entries(report) == {f"race POST {route} -> post"}, report


def test_what_cannot_be_separated_names_its_fixture_and_the_lines_that_would_do(project):
    report = find(project, "gap", WAY="rollback")

    assert "races: 0 of 2 writing requests covered" in report, report
    assert "uses the Connection of the fixture `db` (session_suite.py:" in report
    assert "with engine.begin() as connection:" in report
    assert "changes a Post that the session of the fixture `db` (session_suite.py:" in report
    assert "db.get(Post, key)" in report


def test_a_request_that_writes_and_never_commits_is_covered(project):
    test = "alchemy_suite.py::test_a_write_that_is_never_committed"

    assert "races: 1 of 1 writing request covered" in project.run(test, "--find-races", status=0, DRIVER="psycopg")
