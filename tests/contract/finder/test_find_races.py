"""`pytest --find-races` on the suites in `project`, by a user of PostgreSQL that is not a superuser."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

import psycopg
import pytest

from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]


class Project:
    def __init__(self, path, rows):
        self.path = shutil.copytree(Path(__file__).parent / "project", path)
        self.rows = rows
        (path / "pytest.ini").write_text("[pytest]\npython_files = *_suite.py\n")

    def run(self, *args, status, **variables):
        return self.python("-m", "pytest", "-q", "-p", "quorate.pytest_plugin", *args, status=status, **variables)

    def python(self, *args, status, **variables):
        command = [sys.executable, *args]
        variables |= {"ROWS": self.rows, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
        done = subprocess.run(
            command, cwd=self.path, env=os.environ | variables, capture_output=True, text=True, timeout=500
        )
        assert status in (None, done.returncode), done.stdout + done.stderr
        return done.stdout + done.stderr

    def django(self, *args, **options):
        return self.run("-p", "pytest_django.plugin", "--ds=settings", *args, **options)

    def find(self, tests, *args, **options):
        return self.django("django_suite.py", "-k", tests, "--find-races", "--races-budget=inf", *args, **options)

    def find_in(self, cases, *args, **options):
        names = [f"booking_suite.py::{case}" for case in cases.split()]
        return self.django(*names, "--find-races", "--races-budget=inf", *args, **options)

    def paste_tests(self, report):
        (self.path / "printed.py").write_text("\n".join(re.findall(r"^def test_.*\n(?: .*\n)+", report, re.MULTILINE)))

    def query(self, sql):
        with psycopg.connect(self.rows) as connection:
            return connection.execute(sql).fetchall()


@pytest.fixture
def project(tmp_path, url):  # noqa: F811
    made = Project(tmp_path / "project", url)
    yield made
    made.rows = url
    assert not made.query("SELECT datname FROM pg_database WHERE datname ~ 'quorate_races'")


@pytest.mark.promise("Your tests keep their results")
def test_a_race_and_a_crash_are_found_and_the_suite_keeps_its_results(project):
    report = project.find(
        "Basic", "--junitxml=suite.xml", "--races-junitxml=out/races.xml", "--races-html=races.html", status=1
    )

    races, crashes = report.split("new findings of crashes")
    assert "race POST /redeem/<int:shop> -> shop_order" in races
    assert "quorate_replay.race(test, request=3).check()" in races
    assert "crash POST /redeem/<int:shop> -> shop_order" in crashes
    assert "Race: both requests get 200, and shop_order has 1 row too many." in races
    assert "<-- stale read" in races
    assert "races: 2 of 2 writing requests covered, 1 new finding\n" in report
    assert "crashes: 2 of 2 writing requests covered, 1 new finding\n" in report
    assert re.search(r"find-races: \[ *\d+%\] \d+ s, race POST /redeem/<int:shop>: found something", report)
    assert "FAILED find-races" in report
    assert "1 failed, 1 passed" in report
    assert 'errors="0" failures="0" skipped="0"' in (project.path / "suite.xml").read_text()
    [suite] = ET.parse(project.path / "out/races.xml").getroot()
    assert (suite.get("tests"), suite.get("failures")) == ("3", "2")
    assert [failure.get("message")[:5] for failure in suite.iter("failure")] == ["Race:", "Crash"]
    page = (project.path / "races.html").read_text()
    assert "<th>request 1: POST /redeem/&lt;int:shop&gt;</th>" in page
    assert '<a href="#finding-1">1. POST /redeem/&lt;int:shop&gt; (shop/views.py:' in page
    assert "checked: put the whole request into one transaction" in crashes.replace("not checked", "")
    assert "<strong>stale read</strong>" in page
    assert page.index("<h1>1. Race: ") < page.index("The lines of your application") < page.index("The failing run")


@pytest.mark.parametrize("budget", search(["0", "1e-9"], quick_count=1))
def test_a_search_that_the_budget_prevents_or_cuts_fails(project, budget):
    report = project.find("Basic", f"--races-budget={budget}", status=1)

    assert "races: 0 of 2 writing requests covered, 0 new findings" in report
    assert "2 requests not searched for races: the budget has ended" in report


def test_without_its_option_the_finder_is_not_imported(project):
    check = "assert not [name for name in sys.modules if name.startswith(('quorate.lab', 'quorate.sim'))]"
    (project.path / "plain.py").write_text(f"import sys\ndef test_modules():\n    {check}\n")

    assert "find-races" not in project.run("plain.py", status=0)


def test_pytest_does_not_compile_the_package_again(project):
    """It marks every package that has a plugin, as `marker` does here."""
    (project.path / "marker.py").write_text("import pytest\npytest.register_assert_rewrite('quorate')\n")
    check = "assert '@pytest_ar' not in vars(importlib.import_module('quorate.races.templates'))"
    lines = [
        "import importlib, sys",
        "def test_module():",
        "    assert 'quorate.sim' not in sys.modules",
        f"    {check}",
    ]
    (project.path / "plain.py").write_text("\n".join(lines))

    assert "1 passed" in project.python(
        "-m", "pytest", "-p", "marker", "-p", "quorate.pytest_plugin", "plain.py", status=0
    )


@pytest.mark.promise("A search of nothing does not pass")
def test_a_suite_without_requests_fails(project):
    (project.path / "plain.py").write_text("def test_nothing():\n    assert True\n")

    assert "no test has sent a writing request" in project.run("plain.py", "--find-races", status=1)


@pytest.mark.long
def test_printed_tests_fail_until_the_code_is_fixed(project):
    project.paste_tests(project.find("in_a_fixture", status=1))

    output = project.django("printed.py", status=1)

    assert "shop_order: 1 too many" in output
    assert "shop_order: 1 too few" in output
    assert "2 passed" in project.django("printed.py", status=0, VERSION="fixed")


@pytest.mark.long
def test_an_accepted_finding_survives_an_edit_and_does_not_hide_a_new_one(project):
    project.find("webtest", "--races-accept", status=0)
    views = project.path / "shop/views.py"
    views.write_text("\n\n" + views.read_text())

    assert project.find("webtest", status=0).count("; 1 accepted finding") == 2
    project.paste_tests(project.find("webtest", status=1, VERSION="worse"))
    assert "shop_gift: 1 too many" in project.django("printed.py", "-k", "test_race", status=1, VERSION="worse")


@pytest.mark.long
@pytest.mark.parametrize("driver", ["psycopg2", "quorate"])
def test_the_findings_of_all_clients_and_workers_are_merged(project, driver):
    args = ["-p", "xdist.plugin", "-n2"]
    if driver == "quorate":
        project.rows = f"quorate:///app?directory={project.path}/data"
        args = []

    report = project.find("test_more", *args, status=1, DRIVER=driver)

    assert "races: 3 of 4 writing requests covered, 1 new finding" in report, report
    assert "POST /api has met its double click; another user: not made" in report  # it logs in with a gift
    assert "POST /redeem/<int:shop>" in report


@pytest.mark.long
def test_what_cannot_be_searched_is_counted_and_has_no_second_effect(project):
    report = project.find("gap", status=1)

    assert "races: 0 of 5 writing requests covered" in report, report
    for reason in ("writes to exports", "connects to 127.0.0.1", "an earlier request of the test", "test has failed"):
        assert reason in report, report
    assert (project.path / "exports").read_text() == "file\nprocess\n"


def test_a_suite_on_sqlite_fails_and_is_told_the_option(project):
    project.rows = "sqlite://"

    report = project.find("Basic", status=1)

    assert "races: 0 of 2 writing requests covered" in report
    assert "the tests use SQLite; add --races-postgresql" in report


@pytest.mark.long
def test_sqlalchemy_on_our_tables_is_not_run_again(project):
    project.rows = f"postgresql+quorate:///app?directory={project.path}/data"

    assert "write a test with `race`" in project.run("alchemy_suite.py::test_flask", "--find-races", status=1)


@pytest.mark.long
def test_the_end_of_the_second_process_fails_the_session(project):
    report = project.find("test_exit", status=3)

    assert "1 request not searched for races: the process of the search has ended early" in report
    assert "no second time" in report


@pytest.mark.long
@pytest.mark.parametrize(
    ("client", "driver", "route"), [("flask", "psycopg2", "<int:number>"), ("starlette", "psycopg", "{number}")]
)
def test_sqlalchemy_is_searched_in_a_copy_of_its_database(project, client, driver, route):
    report = project.run(f"alchemy_suite.py::test_{client}", "--find-races", status=1, DRIVER=driver)
    project.paste_tests(report)

    assert f"race POST /bank/{route} -> account" in report
    assert "crashes: 1 of 1 writing request covered, 0 new findings" in report
    assert "checked: lock account id=1 with with_for_update() at alchemy_suite.py:19" in report, report
    assert "balance=5 instead of balance=10" in project.run("printed.py", status=1, DRIVER=driver)
    assert project.query("SELECT balance FROM account") == [(5,)]


@pytest.mark.long
def test_a_database_without_test_in_its_name_is_copied_only_with_the_option(project, url):  # noqa: F811
    name = f"app_{os.getpid()}"
    with psycopg.connect(url, autocommit=True) as control:
        control.execute(f"CREATE DATABASE {name}")
        try:
            project.rows = url.replace(control.info.dbname, name)
            args = ("alchemy_suite.py::test_flask", "--find-races")
            assert f"add --races-database={name}" in project.run(*args, status=1, DRIVER="psycopg")

            project.paste_tests(project.run(*args, f"--races-database={name}", status=1, DRIVER="psycopg"))

            assert "balance=5 instead of balance=10" in project.run("printed.py", status=1, DRIVER="psycopg")
        finally:
            control.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.mark.long
@pytest.mark.parametrize("client", ["flask", "webtest", "session"])
def test_a_race_that_shows_only_in_a_cookie_is_listed_with_each_client(project, client):
    report = project.run(
        "client_suite.py", "-k", f"cookie and {client}", "--find-races", "-vv", status=0, DRIVER="psycopg"
    )

    assert "1 harmless difference" in report, report
    assert "cookies." in report


def test_a_call_of_grpc_is_counted_and_not_repeated(project):
    report = project.run("client_suite.py::test_grpc", "--find-races", status=1, DRIVER="psycopg")

    assert "1 request not searched for races: the request uses the network through grpc" in report, report
    assert "1 request not searched for races: an earlier request of the test" in report
    assert (project.path / "charges").read_text() == "charge\n"


@pytest.mark.long
def test_crashes_after_the_commit_of_a_middleware_are_one_finding(project):
    report = project.find("two_routes", status=1, VERSION="generous")

    assert "crashes: 2 of 2 writing requests covered, 1 new finding" in report, report
