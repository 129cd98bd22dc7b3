"""`--find-races` in a project whose tasks already commit with its rows."""

import re

import pytest

from tests.contract.finder.test_find_races import project, url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

# A run with a simulated node is the cost of a search, and each further step of a ticket multiplies the orders.
RUN_COUNTS_MAX = {"race POST /locked": 24, "race POST /racy": 34, "crash POST /locked": 9, "crash POST /racy": 9}


@pytest.mark.parametrize("library", search(["django", "callback", "celery"], quick_count=1))
def test_a_race_of_two_tasks_is_found_and_its_cure_passes(project, make_cluster, library):  # noqa: F811
    """Both routes start their task through one line. No task runs in the suite, so only the search tells them apart."""
    (cluster := make_cluster(1)).start()
    options = [
        "--ds=settings_with_tickets",
        "ticket_suite.py",
        "-k",
        f"{library}-",
        "--find-races",
        "--races-budget=inf",
    ]

    report = project.django(*options, status=1, CLUSTER=f"{cluster.url}/shop")

    assert f"race POST /{library}/racy -> shop_gift" in report
    assert "races: 2 of 2 writing requests covered, 1 new finding\n" in report


@pytest.mark.parametrize("library", search(["queue", "celery", "queue without tickets"], quick_count=1))
def test_the_same_holds_with_sqlalchemy(project, make_cluster, library):  # noqa: F811
    (cluster := make_cluster(1)).start()
    variables = {"CLUSTER": cluster.url, "DRIVER": "psycopg", "LIBRARY": library}

    report = project.run("alchemy_ticket_suite.py", "--find-races", "--races-budget=inf", "-vv", status=1, **variables)

    assert "race POST /racy -> account" in report, report
    assert "races: 2 of 2 writing requests covered, 1 new finding\n" in report, report
    if library == "queue":
        counts = dict(re.findall(r"(?m)^(\w+ POST /\w+) in .*, in (\d+) runs$", report))
        assert counts.keys() == RUN_COUNTS_MAX.keys(), report
        assert all(int(counts[search]) <= count_max for search, count_max in RUN_COUNTS_MAX.items()), counts


def test_a_request_that_awaits_its_job_is_not_called_covered(project, make_cluster):  # noqa: F811
    """Its only statement is a plain insert, which alone would need no search."""
    (cluster := make_cluster(1)).start()
    variables = {"CLUSTER": cluster.url, "DRIVER": "psycopg", "LIBRARY": "awaited queue"}

    report = project.run("alchemy_ticket_suite.py", "-k", "racy", "--find-races", status=1, **variables)

    assert "races: 0 of 1 writing request covered" in report, report
    assert "1 passed" in report, report
