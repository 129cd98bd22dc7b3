"""Which differences `--find-races` shows only with -v, and the real bugs that look like them."""

from collections import Counter

import pytest

from quorate.races.finder.harmless import is_harmless
from quorate.races.finder.secrets import is_about_secret, only_sets_status, only_stores_secret
from quorate.races.outcomes import Record
from quorate.races.points import Point

APPROVE = "UPDATE request SET status = 'approved' WHERE id = 1"


def statement(text, table=""):
    return Point("statement", text, verb=text.split()[0].lower(), subjects={table})


def has_harmless_row(table, row, *verbs):
    points = [statement(verb, table) for verb in verbs]
    return is_harmless(table, Counter({Record.of(table, row): 2}), Counter({Record.of(table, row): 1}), points)


@pytest.mark.parametrize(
    ("table", "row", "is_log"),
    [
        ("django_admin_log", {"action_flag": 2}, True),
        ("shop_auditlog", {}, True),
        ("shop_historicalorder", {"name": "tea"}, True),
        ("shop_change", {"old_state": "a", "new_state": "b", "processed": "2020-01-01"}, True),
        ("shop_change", {"old_state": "a", "new_state": "b", "processed": None}, False),
        ("shop_change", {"old_balance": 2, "new_balance": 1}, False),
        ("mail_log", {"is_sent": False}, False),
        ("payment_history", {"amount": 5}, False),
        ("shop_order", {"coupon_id": 1}, False),
        ("site_blog", {}, False),
        ("shop_catalog", {}, False),
    ],
)
def test_a_log_is_told_from_a_ledger_a_queue_and_other_tables(table, row, is_log):
    assert has_harmless_row(table, {"id": 1, **row}, "insert") == is_log


@pytest.mark.parametrize("verb", ["select", "update", "delete"])
def test_a_log_that_the_requests_also_use_is_not_harmless(verb):
    """A limit on logins may count its rows."""
    assert not has_harmless_row("login_log", {"id": 1}, verb, "insert")


@pytest.mark.parametrize(
    ("table", "row", "verbs", "is_left_over"),
    [
        ("api_notification", {}, ["delete", "insert", "update"], True),
        ("api_notification", {}, ["insert"], False),
        ("api_notification", {}, ["select", "delete", "insert"], False),
        ("api_notification", {"sent": None}, ["delete", "insert"], False),
        ("api_token", {}, ["delete", "insert"], False),
    ],
)
def test_a_notification_is_harmless_only_if_the_next_request_clears_it(table, row, verbs, is_left_over):
    assert has_harmless_row(table, {"id": 1, **row}, *verbs) == is_left_over


def test_a_notification_that_is_cleared_too_soon_is_not_harmless():
    expected = Counter([Record.of("notifications", {"id": 1})])

    assert not is_harmless("notifications", Counter(), expected, [statement("delete", "notifications")])


@pytest.mark.parametrize(
    ("name", "body", "is_refused"),
    [
        ("post", {"grant_type": "authorization_code", "code": "a"}, True),
        ("POST /token", "code=a&grant_type=authorization_code", True),
        ("post", {"grant_type": "refresh_token"}, False),
        ("get_receipt", {}, False),
    ],
)
def test_a_mock_without_a_further_answer_is_harmless_only_for_an_oauth_code(name, body, is_refused):
    found = Counter([Record.of("mock it", {"call": name, "args": {"data": body}})])

    assert is_harmless("mock it", found, Counter(), [Point("outside", "", exhausted_mock="mock it")]) == is_refused


@pytest.mark.parametrize(
    ("calls", "url", "only_asks"),
    [
        (["Code", "Code().verify"], "", True),
        (["bank.get_rate"], "", True),
        (["did_recently_log_in"], "", True),
        (["bank.cancel"], "", False),
        (["post"], "https://login.example/introspect/?a=b", True),
        (["POST /v1/tokens/validate"], "", True),
        (["post"], "https://bank.example/verify/charges", False),
        (["Bank"], "", False),
        (["Bank", "Bank().get", "Bank().charge"], "", False),
        (["bank.get_or_create_customer"], "", False),
        (["bank.issue"], "", False),
        (["sms.verify.create"], "", False),
    ],
)
def test_a_mock_is_harmless_only_if_all_its_further_calls_ask(calls, url, only_asks):
    found = Counter(Record.of("mock it", {"call": name, "args": {0: url}}) for name in calls)

    assert is_harmless("mock it", found, Counter(), []) == only_asks


@pytest.mark.parametrize(
    ("answers", "texts", "gains_nothing"),
    [
        ([{}, {}], [APPROVE], True),
        ([{"status": 200}] * 2, [APPROVE], False),
        ([{"cookies": {"session": "a"}}] * 2, [APPROVE], False),
        ([{"location": "/?code=a"}, {"location": "/?code=b"}], [APPROVE], False),
        ([{}, {}], [APPROVE, "UPDATE django_session SET session_data = 'a'"], False),
        ([{}, {}], ["UPDATE account SET status = 'active', password = 'a'"], False),
        ([{}, {}], ["DELETE FROM token"], False),
    ],
)
def test_a_second_click_that_only_sets_a_status_uses_no_secret(answers, texts, gains_nothing):
    results = [Record.of("result", {"status": 302, "location": "/"} | answer) for answer in answers]

    assert only_sets_status(results, [statement(text) for text in ["SELECT 1", *texts]]) == gains_nothing


@pytest.mark.parametrize(
    ("route", "verb", "is_secret"), [("/join", "insert", False), ("/join", "update", True), ("/otp", "insert", True)]
)
def test_a_403_is_no_sign_of_a_secret_if_an_insert_causes_it(route, verb, is_secret):
    assert is_about_secret(f"POST {route}", statement("select", "member"), {200, 403}, statement(verb)) == is_secret


@pytest.mark.parametrize(
    ("old", "new", "is_setup"),
    [
        ({"totp": None, "since": None}, {"totp": "abc", "since": "today"}, True),
        ({"otp_secret": ""}, {"otp_secret": "abc"}, True),
        ({"secret": "abc"}, {"secret": ""}, False),
        ({"totp": "abc", "used_at": None}, {"totp": "abc", "used_at": "today"}, False),
        ({"totp": None, "invitation": "abc"}, {"totp": "abc", "invitation": None}, False),
    ],
)
def test_to_store_a_secret_is_told_from_its_use(old, new, is_setup):
    before = Counter([Record.of("profile", old), Record.of("django_session", "old")])
    after = Counter([Record.of("profile", new), Record.of("django_session", "new"), Record.of("result 1", 302)])

    assert only_stores_secret(before, after) == is_setup
    assert not only_stores_secret(before + Counter([Record.of("token", "abc")]), after)
