"""Which differences `--find-races` calls probably harmless, and the real bugs that look like them."""

from collections import Counter

import pytest

from quorate.races.finder.harmless import (
    is_harmless,
    lists_further_session,
    mixes_up_answers,
    renews_login,
    repeats_oauth_code,
    signs_in,
)
from quorate.races.finder.secrets import is_about_secret
from quorate.races.interleaving import Event
from quorate.races.outcomes import Record
from quorate.races.points import Point

CODE = {"grant_type": "authorization_code", "code": "a"}


def statement(text, table=""):
    return Point("statement", text, verb=text.split()[0].lower(), subjects={table})


def has_harmless_row(table, row, *verbs):
    points = [statement(verb, table) for verb in verbs]
    return is_harmless(table, Counter({Record.of(table, row): 2}), Counter({Record.of(table, row): 1}), points)


@pytest.mark.parametrize(
    ("table", "row", "verbs"),
    [
        ("blog_entry", {}, ["insert"]),
        ("django_admin_log", {"action_flag": 2}, ["insert"]),
        ("shop_historicalorder", {"name": "tea"}, ["insert"]),
        ("shop_change", {"old_state": "a", "new_state": "b"}, ["insert"]),
        ("api_notification", {}, ["delete", "insert", "update"]),
    ],
)
def test_no_name_excuses_a_row_too_many(table, row, verbs):
    assert not has_harmless_row(table, {"id": 1, **row}, *verbs)


def calls_of(*bodies, mock="mock it"):
    return Counter(Record.of(mock, {"call": "post", "args": {"data": body}}) for body in bodies)


@pytest.mark.parametrize(
    ("found", "expected", "is_refused"),
    [
        ([CODE, CODE], [CODE], True),
        (["code=a&grant_type=authorization_code"], [], True),
        ([{"grantType": "authorization_code"}] * 2, [{"grantType": "authorization_code"}], True),
        (["configuration", CODE, "configuration"], ["configuration", CODE], True),
        ([CODE, CODE, "charge"], [CODE, CODE], False),
        ([CODE], [CODE], False),
        ([{"grant_type": "refresh_token"}], [], False),
    ],
)
def test_a_provider_refuses_only_a_second_use_of_an_oauth_code(found, expected, is_refused):
    assert repeats_oauth_code(calls_of(*found), calls_of(*expected)) == is_refused


def test_an_oauth_code_does_not_excuse_the_calls_of_another_mock():
    assert not repeats_oauth_code(calls_of(CODE) + calls_of("charge", mock="mock bank"), calls_of(CODE))


@pytest.mark.parametrize(
    ("steps", "error", "is_mixed_up"),
    [
        ("1:mock 2:mock 2:end 1:mock", "KeyError: 'token'", True),
        ("1:mock 2:mock 2:end 1:mock", "AlreadyCharged", False),
        ("1:mock 2:mock 2:query 2:end 1:mock", "KeyError: 'token'", False),
        ("1:mock 1:mock 2:mock 2:end", "KeyError: 'token'", False),
        ("2:mock 2:end 1:mock", "KeyError: 'token'", False),
    ],
)
def test_an_error_is_due_to_a_mock_only_right_after_an_answer_that_was_meant_for_the_other(steps, error, is_mixed_up):
    kinds = {"mock": Point("outside", "", is_scripted=True), "query": statement("select"), "end": Point("end", "")}
    events = [Event(step[0], kinds[step[2:]], "") for step in steps.split()]

    assert mixes_up_answers(events, {"2": error}) == is_mixed_up


def test_a_mock_that_only_asks_is_reported_if_it_has_no_further_answer():
    found = Counter([Record.of("mock it", {"call": "get_receipt"})])

    assert not is_harmless("mock it", found, Counter(), [Point("outside", "", exhausted_mock="mock it")])


@pytest.mark.parametrize(
    ("steps", "is_notice"),
    [
        ("delete mail void mail", True),
        ("delete void mail mail", True),
        ("mail delete mail void", False),
        ("delete mail mail void", False),
        ("delete mail other mail", False),
        ("mail mail", False),
    ],
)
def test_a_mail_too_many_is_harmless_only_as_the_notice_of_a_repeated_delete(steps, is_notice):
    kinds = {
        "mail": Point("outside", "", verb="mail"),
        "delete": Point("statement", "", verb="delete", bound_text="row 1"),
        "void": Point("statement", "", verb="delete", bound_text="row 1", is_void=True),
        "other": Point("statement", "", verb="delete", bound_text="row 2", is_void=True),
    }
    points = [kinds[name] for name in steps.split()]
    once, twice = (Counter({Record.of("mail", "gone"): count}) for count in (1, 2))

    assert is_harmless("mail", twice, once, points) == is_notice
    assert not is_harmless("mail", once, twice, points)


@pytest.mark.parametrize(
    ("lost", "is_stamp"),
    [
        (["last_login"], True),
        (["last_seen_at", "updated_at"], True),
        (["last_login", "is_active"], False),
        (["last_used_at"], False),
        (["last_login_attempts"], False),
    ],
)
def test_a_lost_update_is_harmless_only_for_the_time_of_the_last_visit_or_change(lost, is_stamp):
    found, expected = (Counter([Record.of("user", {"id": 1} | dict.fromkeys(lost, value))]) for value in (None, 1))

    assert is_harmless("user", found, expected, [statement("update", "user")]) == is_stamp


def sessions(*keys, user=1):
    data = {"_auth_user_id": user} if user else {"step": 2}
    return Counter(Record.of("django_session", {"session_key": key, "session_data": data}) for key in keys)


def test_a_login_is_renewed_only_if_the_user_was_signed_in_and_the_key_changes():
    assert renews_login(sessions("old", "other"), sessions("a", "b", "other"))
    assert not renews_login(sessions("old", user=None) + sessions("other"), sessions("a", "b", "other"))
    assert not renews_login(sessions("old"), sessions("old", user=2))


def test_a_user_signs_in_only_if_a_further_session_has_one():
    assert signs_in(sessions("old", user=None), sessions("a", "b"))
    assert not signs_in(sessions("old"), sessions("old") + sessions("a", user=None))


@pytest.mark.parametrize(("values", "is_list"), [("ab", True), ("ac", False), ("", False)])
def test_a_list_of_sessions_is_told_from_other_rows_too_many(values, is_list):
    found = sessions("a", "b") + Counter(Record.of("device", {"key": value}) for value in values)
    expected = sessions("a") + Counter([Record.of("device", {"key": "a"})])

    assert lists_further_session("device", found, expected) == is_list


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
    ("route", "verb", "is_secret"), [("/join", "insert", False), ("/join", "update", True), ("/otp", "insert", True)]
)
def test_a_403_is_no_sign_of_a_secret_if_an_insert_causes_it(route, verb, is_secret):
    assert is_about_secret(f"POST {route}", statement("select", "member"), {200, 403}, statement(verb)) == is_secret
