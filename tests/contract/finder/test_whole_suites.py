"""`--find-races` pairs requests, follows limits and tasks, and runs with each client, runner and database."""

import re
from pathlib import Path

import pytest

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
long = pytest.mark.long
# ruff: noqa: F811

PAIR = "race POST /cancel/<int:pk> + POST /edit/<int:pk> -> shop_booking"
NO_USER = "\n1 request not searched for races: a rival cannot be made (another user)"


def entries(report):
    return set(re.findall(r"^  (?:listed as| {9}) (race .* -> .*) \| in ", report, re.MULTILINE))


FINDINGS = [
    ("Pairs Secret", {PAIR, "race POST /enter/<key> -> response"}, "One after the other, the second request gets 404"),
    ("Apart", {PAIR, "race POST /edit/<int:pk> + POST /purge/<int:pk> -> shop_booking"}, "2 pairs from different"),
    ("TwoUsers", {"race POST /use/<key> -> shop_booking"}, "request=2, earlier_request=1"),
    ("Command", {"race POST /like/<int:pk> + command age -> shop_booking"}, "command=1, earlier_request=1"),
    (
        "JobsApart",
        {f"race POST /like/<int:pk> + {job} -> shop_booking" for job in ("command age", "task shop.bookings.age_all")},
        "2 pairs from different",
    ),
    ("OneView", {"race POST /amend -> shop_booking"}, "'copies': {'body.id': 'body.id'}"),
    ("Refused", {"race POST /close/<int:pk> + POST /pay/<int:pk> -> shop_booking"}, "2 of 2"),
    (
        "Tasks",
        {"race POST /edit/<int:pk> + task shop.bookings.expire -> shop_booking", "race POST /book -> task"},
        "fails with DoesNotExist.",
    ),
    ("LimitInOneTest", {"race POST /claim -> shop_gift"}, "request=3)"),
    ("LimitInFixtures", {"race POST /claim -> shop_gift"}, "test_b_last"),
    ("Trigger", {"race POST /give -> shop_gift"}, "does not see uncommitted rows"),
    ("Factory", {"race POST shop.bookings.claim -> shop_gift", "race POST shop.views.api -> shop_order"}, NO_USER),
    ("Login", {"race POST /new_key -> shop_token"}, "the second request gets 401"),
    (
        "OwnSave",
        {"race POST /spend -> shop_wallet", "race POST /rename + POST /spend -> shop_wallet"},
        "2 by 2 searches",
    ),
    ("CurrentRequest", {"race POST shop.bookings.claim_as_current -> shop_gift"}, "1 of 1"),
    ("Asynchronous", {"race POST /redeem/<int:shop> -> shop_order"}, "1 of 1"),
]


@pytest.mark.parametrize("case", search(FINDINGS, quick_count=3), ids=lambda case: case[0])
def test_each_kind_of_race_is_found(project, case):
    tests, expected, words = case

    report = project.find_in(tests, status=1)

    assert entries(report) == expected, report
    assert words in report, report
    assert ("not covered" in report) == (words == NO_USER), report


@long
@pytest.mark.parametrize(
    "tests",
    [
        "Pairs",
        "Apart",
        "Factory::test_rest_framework",
        "Tasks::test_the_test_starts_a_task",
        "Command",
        "JobsApart",
        "OneView",
    ],
)
def test_the_printed_test_of_a_pair_or_a_call_fails(project, tests):
    project.paste_tests(project.find_in(tests, status=1))

    assert "AssertionError: Race: " in project.django("printed.py", "-k", "test_race", status=1)


@long
@pytest.mark.parametrize("client", ["flask", "starlette", "httpx-wsgi", "httpx-asgi"])
def test_each_client_borrows_a_request_and_its_printed_test_fails(project, client):
    variables = {"CLIENT": client, "DRIVER": "psycopg"}
    number = "<int:number>" if client in ("flask", "httpx-wsgi") else "{number}"

    report = project.run("apart_suite.py", "--find-races", status=1, **variables)
    project.paste_tests(report)

    assert entries(report) == {f"race POST /close/{number} + POST /rename/{number} -> member"}, report
    assert "other_request=" in report
    assert "state='open' instead of state='closed'" in project.run("printed.py", status=1, **variables)


@long
def test_cures_and_harmless_responses_do_not_fail(project):
    report = project.find_in("Harmless", "-vv", status=0)

    assert "races: 3 of 3 writing requests covered, 0 new findings" in report
    assert entries(report) == {"race POST /like/<int:pk> -> response", "race POST /remove/<int:pk> -> response"}


@long
def test_questions_do_not_fail_and_do_not_hide_a_token_that_works_twice(project):
    serious, harmless = project.find_in("Incidental", "-vv", status=1).split("differences that are probably harmless")

    # The mock that has run out of answers is reported, and its StopIteration is not.
    expected = {"race POST /settle/<int:pk> -> mock bank.get_receipt"}
    expected |= {"race POST /approve/<key> -> response", "race POST /set_up_otp/<key> -> response"}
    expected |= {"race POST /reopen/<int:pk> -> shop_change", "race POST /sign_in/<key> -> shop_change"}
    expected |= {f"race POST /reopen/<int:pk> + POST /settle/<int:pk> -> shop_{name}" for name in ("booking", "change")}
    assert (
        "both requests get 200, and shop_change has 1 row too many. One after the other, the second request" in serious
    )
    assert entries(serious) == {*expected, "race POST /remind/<int:pk> -> mail"}, serious
    assert entries(harmless) == {
        "race POST /reopen/<int:pk> -> mock bank.get_rate",
        "race POST /reopen/<int:pk> + POST /settle/<int:pk> -> mock bank.get_receipt",
        "race POST /sign_in/<key> -> mock bank.verify",
        "race POST /withdraw/<int:pk> -> mail",
        "race POST /withdraw/<int:pk> -> response",
    }


@long
def test_a_session_merges_no_routes_and_the_keys_of_one_line_are_one_finding(project):
    report = project.find_in("SharedLines", status=1)

    assert entries(report) == {
        "race POST /last_step_of_gift -> shop_gift",
        "race POST /last_step_of_booking -> shop_booking",
        "race POST /resend -> mail",
        "race POST /visit -> cache :#:visits",
        "race POST /visit -> cache :#:posts",
    }, report
    assert "races: 5 of 5 writing requests covered, 4 new findings" in report, report


@long
def test_a_second_session_of_a_user_who_was_signed_in_is_harmless(project):
    assert "race POST /new_key -> shop_token" in entries(project.find_in("RenewedLogin", "-vv", status=0))


@long
def test_a_crash_that_loses_only_the_time_of_a_login_is_harmless(project):
    serious, harmless = project.find_in("Stamps", "-vv", status=1).split("differences that are probably harmless")

    crashes = re.compile(r"(?m)^  listed as crash POST (\S+)")
    assert (crashes.findall(serious), crashes.findall(harmless)) == (["/join"], ["/arrive"]), serious + harmless


@long
def test_equal_requests_need_one_search(project):
    report = project.find_in("Repeated", status=0, PYTHONPYCACHEPREFIX="bytecode", PYTHONDONTWRITEBYTECODE="")

    assert "races: 60 of 60 writing requests covered, 0 new findings\n  30 by 1 search; 30 without need" in report


@long
def test_a_serialization_failure_is_a_finding_and_its_printed_test_fails(project):
    report = project.find("in_a_fixture", status=1, VERSION="repeatable read")
    project.paste_tests(report)

    assert "fails with a serialization failure, and nothing retries it" in report
    assert "race POST /redeem/<int:shop> -> error" in entries(report)
    assert "serialization failure" in project.django("printed.py", status=1, VERSION="repeatable read")


@long
def test_a_finding_that_was_accepted_for_another_route_of_the_same_code_stays_accepted(project):
    for route in ("/api", "/redeem/<int:shop>"):
        lines = [f"{kind} POST {route} -> shop_order" for kind in ("race", "crash")]
        text = "\n".join(["# Findings that pytest --find-races accepts, format 1", *lines])
        (project.path / "accepted-races.txt").write_text(text)

        assert project.find("test_more", status=0).count("; 1 accepted finding") == 2


@long
def test_an_accepted_finding_accepts_no_other_operation_of_its_route(project):
    project.find_in("Operations::test_count", "--races-accept", status=0)

    report = project.find_in("Operations", status=1)

    assert (
        "race POST /operate -> shop_booking | in operate | changes version"
        in (project.path / "accepted-races.txt").read_text()
    )
    assert set(re.findall("listed as race POST /operate -> shop_booking . (.*)", report)) == {
        "in operate | changes note | wrong: note",
        "in operate | wrong: note, version",
    }


@long
def test_a_process_that_an_import_starts_is_no_effect_of_the_first_request(project):
    views = project.path / "shop/views.py"
    views.write_text(f"{views.read_text()}\nimport subprocess\nsubprocess.run(['true'])\n")

    assert "races: 2 of 2 writing requests covered, 1 new finding" in project.find("Basic", status=1)


@long
def test_an_error_of_the_search_fails_the_session(project):
    (project.path / "conftest.py").write_text("import quorate.races.requests\nquorate.races.requests.StandIns = None\n")

    report = project.find_in("Repeated", status=3)

    assert "races: 30 of 60 writing requests covered" in report
    assert "30 requests not searched for races: an error of Quorate has ended their search: TypeError" in report


def test_manage_py_searches_a_suite_for_sqlite_on_a_throwaway_server(project):
    project.rows = "sqlite://"
    command = "-m django test --settings=settings --testrunner quorate.races.runner.Runner booking_suite.Pairs"

    report = project.python(*command.split(), "--find-races", "--races-postgresql", status=1)

    assert entries(report) == {PAIR}, report
    assert "races: 2 of 2 writing requests covered, 1 new finding" in report
    assert "manage.py test booking_suite.Pairs.test_the_earlier_request_hides_the_race --testrunner" in report


@long
def test_the_workers_of_xdist_share_the_throwaway_server(project):
    project.rows = "sqlite://"

    report = project.find_in("Pairs Secret", "--races-postgresql", "-p", "xdist.plugin", "-n2", status=1)

    assert "races: 3 of 3 writing requests covered, 2 new findings" in report, report


@long
@pytest.mark.parametrize("rows", [None, "sqlite://", "sqlite:///bank.db"])
def test_sqlalchemy_pairs_requests_whose_templates_have_a_cache(project, rows):
    project.rows = rows or project.rows
    test = "alchemy_suite.py::test_two_routes_and_a_template"

    report = project.run(test, "--find-races", "--races-postgresql", status=1, DRIVER="psycopg")

    assert entries(report) == {"race POST /close + POST /round -> account"}, report
    assert "races: 2 of 2 writing requests covered" in report


@long
@pytest.mark.parametrize(
    ("driver", "variables"), [("psycopg", {}), ("asyncpg", {}), ("asyncpg", {"KEEPS_POOL": "1"}), ("aiosqlite", {})]
)
def test_asynchronous_clients_and_engines_are_searched(project, driver, variables):
    args = []
    if driver == "aiosqlite":
        project.rows = "sqlite://"
        args = ["--races-postgresql"]

    report = project.run("async_suite.py", "--find-races", *args, status=1, DRIVER=driver, **variables)

    assert entries(report) == {"race POST /bank/{number} -> account"}, report
    assert "-> account | in deposit | changes balance" in report
    assert re.search(r"read +async_suite.py:\d+ .*SELECT balance", report), report


@long
def test_the_first_commands_of_the_tutorial_reach_a_finding(project):
    root = Path(__file__).parents[3]
    [command] = re.findall(r"^pytest (CHECKOUT.*)", (root / "docs/start/find-races.md").read_text(), re.MULTILINE)
    args = command.replace("CHECKOUT", str(root)).split()

    report = project.run("-p", "pytest_django.plugin", "-p", "no:cacheprovider", *args, status=1)

    assert "Race: both requests get 200, and shop_order has 1 row too many." in report
    assert report.index("<-- stale read") < report.index("<-- makes that read stale")
    for misleading in ("update_fields", "waits:", "django/test"):
        assert misleading not in report, report
