"""In a generated suite, each planted race is reported, or its request is not called covered."""

import re
import signal

import pytest

from tests.contract.finder.planted_actors import write_actors
from tests.contract.finder.planted_suites import generate, generate_subtle, with_more_tests, with_other_names
from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
# ruff: noqa: F811

OPTIONS = ("--find-races", "--races-budget=inf")
MANAGE = "-m django test --settings=planted_settings --testrunner quorate.races.runner.Runner planted_suite"
LISTED = "  (?:listed as| {9}) "
# The first has views that share the session, and others that share the loading and the `save` of a model.
SEEDS = [36, *range(30)]


@pytest.fixture
def _default_interrupt():
    """A background job ignores SIGINT, and a child would inherit that. It does not inherit a handler."""
    former = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, former)


def report_of(project, suite):
    """Each suite has a race, a gap or an interrupt. The oracle judges the report, so any status will do."""
    suite.write(project.path)
    if suite.stack == "django with manage.py":
        return project.python(*MANAGE.split(), *OPTIONS, status=None)
    if suite.stack == "django with pytest":
        return project.run(
            "-p", "pytest_django.plugin", "--ds=planted_settings", "planted_suite.py", *OPTIONS, status=None
        )
    return project.run("planted_suite.py", *OPTIONS, status=None, CLIENT=suite.stack, DRIVER="psycopg")


@pytest.mark.usefixtures("_default_interrupt")
@pytest.mark.parametrize("seed", search(SEEDS, quick_count=1))
def test_a_planted_race_is_reported_or_not_called_covered_and_no_other_is_reported(project, seed):
    suite = generate(seed)

    report = report_of(project, suite)

    context = f"seed {seed}: {suite.describe()}\n{report}"
    totals = re.search(r"(?m)^races: (\d+) of (\d+) writing", report)
    if totals is None:
        assert suite.interrupted_after is not None, context
        assert re.search("KeyboardInterrupt|Nothing was searched", report), context
        return
    entries = re.findall(r"(?m)^  (?:listed as| {9}) race (.*) -> ", report)
    reported = [set(re.findall(r"POST /(\w+)", entry)) for entry in entries]
    missed = [race for race in suite.races if race not in reported]
    covered_count, request_count = map(int, totals.groups())
    assert request_count == len(suite.views), context
    assert len(missed) <= request_count - covered_count, f"{missed} are called covered in {context}"
    # Requests of different tests may race in further ways, so only a double click can be a false alarm.
    assert [race for race in reported if len(race) == 1 and race not in suite.races] == [], context


def double_clicks(pattern, report):
    """Return the views of some lines, by the names that they had at first."""
    return set(re.findall(rf"(?m)^{pattern}race POST /(?:[a-z]+__)?(\w+)/<int:pk> -> ", report))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_more_tests_never_hide_a_race(project, seed):
    suite = with_more_tests(generate_subtle(seed), seed)

    report = report_of(project, suite)

    assert double_clicks(LISTED, report) == set().union(*suite.races), report


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_other_names_of_tables_and_routes_hide_no_race(project, seed):
    suite = with_other_names(generate_subtle(seed), seed)

    report = report_of(project, suite)

    assert double_clicks(LISTED, report) == set().union(*suite.races), report


@pytest.mark.long
@pytest.mark.parametrize("seed", search([2, 1, 0], quick_count=1))
def test_each_race_with_a_second_actor_is_found_and_none_in_its_cure_and_the_printed_tests_fail(project, seed):
    expected = write_actors(project.path, seed)
    project.rows = "sqlite://"  # the server of the tests does not end a deadlock in a new database
    options = ("-p", "pytest_django.plugin", "--ds=planted_settings", "--nomigrations", "--races-postgresql")

    report = project.run(*options, "planted_suite.py", *OPTIONS, status=1)

    titles = re.findall(rf"(?m)^{LISTED}race (.*) -> ", report.replace("/<int:pk>/<int:other>", ""))
    assert set(titles) == expected, report
    assert re.search(r"(?m)^POST /claim_\S+ has met its double click, another user$", report), report
    cures = dict(re.findall(r"(?m)^  in +POST /([a-z]+)_.*\n(?:  .*\n)*?  cure +(.*)", report))
    assert re.match(
        r"checked: lock planted_box_\d+ id=\d+ with select_for_update\(\) at planted/views.py:", cures["add"]
    )
    assert cures["move"].startswith("not checked: lock rows in the same order"), report
    assert re.search(r"(?m)^  planted/views.py:\d+  if box.items.count\(\) < 4:$", report), report
    project.paste_tests(report)
    assert re.search(r"(?m)^\d+ failed in", output := project.run(*options, "printed.py", status=1)), output
    assert output.count("E       AssertionError: Race: ") == (project.path / "printed.py").read_text().count("def "), (
        output
    )
