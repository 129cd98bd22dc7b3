"""What `--find-races` predicts from statements, which targets it chooses, its findings, and its file."""

import httpx
import pytest

from quorate.kernel.errors import UsageError
from quorate.races.finder.accepted import Accepted, add_accepted, line_of, read_accepted
from quorate.races.finder.actions import TASK, Position
from quorate.races.finder.agenda import Agenda, add_limits
from quorate.races.finder.borrowing import pairs_among
from quorate.races.finder.coverage import coverage_of
from quorate.races.finder.findings import Finding, Sighting, merged, sightings_of
from quorate.races.finder.messages import (
    Message,
    environ_with,
    httpx_request_with,
    message_of_environ,
    message_of_httpx,
)
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.prediction import predict
from quorate.races.finder.secrets import is_about_secret
from quorate.races.finder.steps import shape_of
from quorate.races.finder.survey import Failure, SurveyCard
from quorate.races.finder.targets import Recording, Target
from quorate.races.finder.witnesses import Operation
from quorate.races.points import Point
from quorate.races.row_sets import RowFilter
from quorate.races.statement_texts import is_insert_of_arrays, looked_up_columns

HEADER = "# Findings that pytest --find-races accepts, format"
READ = 'SELECT "seat"."id", "seat"."taken" FROM "seat" WHERE "seat"."id" = %s'
TAKE = 'UPDATE "seat" SET "taken" = true WHERE "seat"."id" = %s'
DROP = 'DELETE FROM "seat" WHERE "seat"."id" = %s'
LOG = 'INSERT INTO "log" ("seat_id") VALUES (%s) RETURNING "log"."id"'
COUNT = 'SELECT count(*) FROM "log" WHERE "log"."seat_id" = %s'


def step(sql, *parameters, **fields):
    """Each statement stands for a line of its own."""
    made = shape_of(sql, has_parameters=True).step(sql, parameters)
    vars(made).update(fields)
    return made


def recorded(*actions, test="test", **fields):
    """An action is its name, followed by its steps."""
    recordings = [
        Recording(Position(number), *name.split(), list(steps), **fields)
        for number, (name, *steps) in enumerate(actions, 1)
    ]
    return predict(test, recordings)


def take(seat, name="POST /take"):
    return name, step(READ, seat), step(TAKE, seat)


def titles(test, kind="race"):
    return [target.title for target in test.targets if target.kind == kind]


def searched(*tests, failing=()):
    """Return the results of a search in which every target holds, except in some tests."""
    agenda = Agenda(tests, [target for test in tests for target in test.targets])
    results = []
    while pending := agenda.peek():
        has_verdict = pending[1].test not in failing
        agenda.learn(pending[0], has_verdict=has_verdict)
        results.append(SearchResult(*pending, Ending.HELD if has_verdict else Ending.UNKNOWN, "an upload"))
    return results


def order(results):
    return "".join(result.target.test for result in results)


@pytest.mark.parametrize(
    ("write", "read", "may_change"),
    [
        (step(TAKE, 1), step(READ, 1), True),
        (step(TAKE, 1), step(READ, 2), False),
        (step(TAKE, 1), step(READ, "1"), True),
        (step(TAKE, 1), step(f"{READ} OR taken", 2), True),
        (step(TAKE, 1), step("SELECT * FROM seat s WHERE s.id IN (%s, %s)", 3, 1), True),
        (step(TAKE, 1), step("SELECT count(*) FROM seat WHERE price > 3"), False),
        (step(TAKE, 1), step("SELECT 1 FROM hall WHERE id = 2 AND EXISTS (SELECT * FROM seat)"), True),
        (step(TAKE, 1), step("SELECT taken FROM seat TABLESAMPLE SYSTEM (5)"), True),
        (step("UPDATE seat SET state = 'b' WHERE state = 'a'"), step("SELECT 1 FROM seat WHERE state = 'b'"), True),
        (step("UPDATE seat SET taken = true WHERE id = $1::integer", 1), step(READ, 2), False),
        (step(LOG, 1), step(COUNT, 1), True),
        (step(LOG, 1), step(COUNT, 2), False),
        (step(LOG, 1), step("SELECT * FROM log WHERE id = %s", 1), False),
        (step("INSERT INTO log (id) VALUES (%s)", 1.0), step("SELECT * FROM log WHERE id = %s", 1), True),
    ],
)
def test_a_write_meets_a_read_unless_their_texts_exclude_it(write, read, may_change):
    assert any(map(write.write.may_change, read.reads)) == may_change


def test_named_parameters_have_their_values():
    made = shape_of("SELECT 1 FROM t WHERE a LIKE '%%' AND b = %(x)s", has_parameters=True).step("", {"x": 7})

    assert made.reads[0].equal == {"b": {"7"}}


def test_a_request_that_reads_only_other_rows_or_its_new_ones_needs_no_search():
    test = recorded(
        ("POST /log", step(READ, 1), step(LOG, 1, new_id="8"), step("SELECT * FROM log WHERE id = %s", 8)),
        ("POST /refused", step(READ, 1)),
        ("GET /show", step(COUNT, 1)),
    )

    assert test.targets == []
    assert [request.name for request in test.requests] == ["POST /log", "POST /refused"]


def test_a_request_whose_work_is_not_seen_needs_a_search():
    assert titles(recorded(("POST /raw",), ("POST /log", step(LOG, 1, is_opaque=True)))) == ["POST /raw", "POST /log"]


def test_a_request_that_is_refused_before_its_first_step_needs_no_search():
    assert titles(recorded(("POST /raw",), status=401)) == []
    assert titles(recorded(("POST /raw",), status=500)) == ["POST /raw"]


def test_routes_with_the_same_lines_need_one_search_unless_one_has_a_lock():
    lock = step("SELECT 1 FROM hall FOR UPDATE", transaction=1)
    locked = ("POST /safe", lock, step(READ, 1, transaction=1), step(TAKE, 1, transaction=1))

    results = searched(
        recorded(take(1), test="a"), recorded(take(2, "PUT /seat"), test="b"), recorded(locked, test="c")
    )

    assert order(results) == "ac"


def test_each_write_that_depends_on_a_session_needs_a_search():
    load = step("SELECT * FROM django_session WHERE session_key = %s", "a")
    save = step("UPDATE django_session SET session_data = '' WHERE session_key = %s", "a")
    writes = {"a": LOG, "b": "INSERT INTO gift (seat_id) VALUES (%s)", "c": LOG}

    tests = [recorded((f"POST /{name}", load, step(sql, 1), save), test=name) for name, sql in writes.items()]

    assert order(searched(*tests)) == "ab"


@pytest.mark.parametrize(("has_sent", "expected"), [(True, "ab"), (False, "a")])
def test_each_route_that_only_changes_its_session_needs_a_search_if_it_sends_something(has_sent, expected):
    load = step("SELECT * FROM django_session WHERE session_key = %s", "a")
    save = step("UPDATE django_session SET session_data = '' WHERE session_key = %s", "a")

    tests = [recorded((f"POST /{name}", load, save), test=name, has_sent=has_sent) for name in "ab"]

    assert order(searched(*tests)) == expected


def test_only_requests_on_the_same_rows_are_paired_and_the_earlier_one_is_undone():
    test = recorded(("POST /free", step(TAKE, 1)), ("POST /other", step(TAKE, 2)), take(1))

    [pair] = [target for target in test.targets if target.earlier]
    assert (pair.title, pair.earlier.number, pair.rewound) == ("POST /free + POST /take", 1, ["seat"])


def test_a_request_is_not_undone_if_the_later_one_uses_its_new_row():
    create = ("POST /new", step("SELECT count(taken) FROM seat"), step("INSERT INTO seat (id) VALUES (%s)", 5))

    [pair] = [target for target in recorded(create, take(5)).targets if target.earlier]
    assert pair.rewound == []


def test_a_refused_request_is_paired_although_it_follows_a_reference_to_the_new_row():
    first = ("POST /first", step(READ, 1), step(LOG, 1, new_id="8"), step(TAKE, 1))
    second = ("POST /second", step(READ, 1), step("SELECT * FROM log WHERE id = %s", 8))

    [pair] = [target for target in recorded(first, second).targets if target.earlier]
    assert pair.rewound == ["log", "seat"]


def test_a_refused_request_is_not_paired_where_nothing_can_be_undone():
    assert titles(recorded(take(1), ("POST /cancel", step(READ, 1)), can_be_undone=False)) == ["POST /take"]


def test_a_refused_request_and_a_task_without_a_worker_are_paired():
    test = recorded(take(1), ("POST /cancel", step(READ, 1)), (f"{TASK} expire",))

    assert titles(test) == ["POST /take", "POST /cancel + POST /take", "POST /take + task expire"]
    assert len(test.requests) == 2


def test_the_last_request_that_a_limit_lets_through_is_searched_first():
    def claim(count):
        return (
            "POST /claim",
            step(COUNT, 1, numbers=(1, count), rows=[{"count": count}]),
            *([step(LOG, 1)] if count < 3 else []),
        )

    tests = [recorded(claim(count), test=str(count)) for count in range(4)]
    add_limits(tests)
    in_one_test = searched(recorded(*map(claim, range(4))))

    assert order(searched(*tests)) == "201"
    assert [result.target.position.number for result in in_one_test if not result.target.earlier] == [3, 1, 2]
    [with_refused] = [result.target for result in in_one_test if result.target.position.number == 4]
    assert with_refused.earlier.number == 3


def alone(name, path, *steps, **fields):
    return recorded((name, *steps), test=f"{name} {path}", message=Message("POST", path), **fields)


def borrowed(*tests):
    return [(target.name, target.borrowed.message.path) for target in pairs_among(tests).targets]


def test_a_request_of_another_test_is_aimed_at_the_same_rows():
    hall = "SELECT * FROM hall WHERE id = %s"
    taking = alone("POST /take", "/halls/1/seats/1", step(hall, 1), step(READ, 1), step(TAKE, 1))
    dropping = alone("POST /drop", "/drop/7/of/5", step(hall, 5), step(DROP, 7))

    assert borrowed(taking, dropping) == [("POST /take", "/drop/{4}/of/{2}")]
    assert Message("POST", "/drop/{4}/of/{2}").aimed_at(Message("POST", "/halls/8/seats/9")).path == "/drop/9/of/8"


def test_a_request_is_borrowed_only_if_it_can_meet_the_write_and_needs_no_other_login():
    taking = alone("POST /take", "/take/1", step(READ, 1), step(TAKE, 1))

    assert not borrowed(taking, alone("POST /drop", "/drop/7", step(DROP, 7), has_cookies=True))
    assert not borrowed(taking, alone("POST /drop", "/drop/a", step("DELETE FROM seat WHERE name = %s", "a")))
    assert not borrowed(taking, alone("POST /price", "/price/7", step("UPDATE seat SET price = 1 WHERE id = %s", 7)))


def test_borrowed_requests_take_linear_time_and_come_after_the_other_races():
    def edit(number):
        return alone(f"POST /{number}", "/edit/1", step(READ, 1), step(f"{TAKE} -- {number}", 1), step(LOG, 1))

    tests = [edit(number) for number in range(20)]
    tests[0].targets += pairs_among(tests).targets

    kinds = [(result.target.kind, result.target.is_pair) for result in searched(*tests)]
    assert kinds[:58] == [("race", False)] * 20 + [("race", True)] * 18 + [("crash", False)] * 20
    assert kinds[58:] == [("race", True)] * 36


def test_a_borrowed_request_has_its_own_body_and_the_credentials_of_its_client():
    headers = {"Authorization": "theirs", "Cookie": "theirs", "X-Reason": "spam"}
    sent = message_of_httpx(httpx.Request("PUT", "http://test/a?b=c", headers=headers, json=[1]))
    own = httpx.Request("POST", "http://test/d?e", headers={"Authorization": "own"}, data={"long": "body"})

    request = httpx_request_with(own, sent)
    environ = environ_with({"HTTP_AUTHORIZATION": "own", "CONTENT_TYPE": "text/plain"}, sent)

    wanted = {"authorization": "own", "x-reason": "spam", "content-type": "application/json"}
    assert message_of_httpx(request) == Message("PUT", "/a", "b=c", wanted, b"[1]")
    assert message_of_environ(environ, environ["wsgi.input"].read()) == message_of_httpx(request)
    assert request.headers["content-length"] == environ["CONTENT_LENGTH"] == "3"
    assert "cookie" not in request.headers


def test_only_several_commits_need_a_search_for_crashes():
    assert titles(recorded(("POST /two", step(TAKE, 1), step(LOG, 1))), "crash") == ["POST /two"]
    assert titles(recorded(("POST /one", step(TAKE, 1, transaction=1), step(LOG, 1, transaction=1))), "crash") == []


def test_frequent_code_comes_first_then_flushed_tests_and_then_crashes():
    rare = recorded(("POST /rare", step(TAKE, 1), step(LOG, 1)), test="a")
    flushed = recorded(("POST /claim", step(COUNT, 1), step(LOG, 1)), test="b", is_flushed=True)
    frequent = recorded(*map(take, range(5)), test="c")

    results = searched(rare, flushed, frequent)

    assert order(results) == "caba"
    assert results[-1].target.kind == "crash"


def test_a_target_without_a_verdict_is_replaced_a_few_times_and_covers_nothing():
    tests = [recorded(take(1), test=name) for name in "abcde"]

    replaced = searched(*tests, failing="a")
    given_up = searched(*tests, failing="abc")

    assert (order(replaced), order(given_up)) == ("ab", "abc")
    assert coverage_of("race", tests, (), replaced, "").covered_count == 5
    assert {gap.reason for gap in coverage_of("race", tests, (), given_up, "").gaps} == {"an upload"}


def test_a_request_whose_other_user_cannot_be_made_is_covered_only_if_a_test_has_two_logins():
    def signed_in(*logins):
        _, *steps = take(1)
        return predict(
            "test",
            [
                Recording(Position(number), "POST", "/take", steps, login=login)
                for number, login in enumerate(logins, 1)
            ],
        )

    def reasons(test):
        return {gap.reason for gap in coverage_of("race", [test], (), searched(test), "").gaps}

    assert reasons(signed_in("ann", "ann")) == {
        "a rival cannot be made (another user): no table of PostgreSQL looks like that of the users"
    }
    assert reasons(signed_in("ann", "bob")) == set()


def test_refused_requests_alone_are_not_a_result():
    tests = [recorded(take(1), test="a"), recorded(("POST /refused", step(READ, 1)), test="b")]

    coverage = coverage_of("race", tests, (), [], "no time")

    assert (coverage.covered_count, coverage.is_meaningful) == (1, False)
    assert [gap[:3] for gap in coverage.gaps] == [("POST /take", "a", "no time")]


PUBLIC_ID = "0d5c3a4e-1b2f-4c6d-8e9f-0a1b2c3d4e5f"


@pytest.mark.parametrize(
    ("route", "table", "condition", "refusal", "is_secret"),
    [
        ("/teams/<uuid:code>/leave", "member", ("code", PUBLIC_ID), 400, False),
        ("/teams/<code>/accept", "member", ("team_id", 7), 403, False),
        ("/unsubscribe/<token>", "reader", ("token", "abc"), 404, False),
        ("/enter/<code>", "guest", ("code", "abc"), 404, True),
        ("/enter/<key>", "guest", ("key", "abc"), 403, True),
        ("/enter/<key>", "invitation", ("key", PUBLIC_ID), 404, True),
        ("/enter", "backup_code", ("id", 7), 400, True),
        ("/enter", "guest", ("id", 7), 401, True),
    ],
)
def test_a_secret_is_told_from_the_id_of_a_row(route, table, condition, refusal, is_secret):
    read = Point("statement", "", subjects={table})
    read.own_access.filters[table].add(RowFilter({condition[0]: frozenset(condition[1:])}))

    assert is_about_secret(f"POST {route}", read, {200, refusal}) == is_secret


@pytest.mark.parametrize(("route", "is_secret"), [("/users/set_password", False), ("/token/refresh", True)])
def test_the_token_of_a_login_is_a_secret_only_for_a_route_that_names_one(route, is_secret):
    read = Point("statement", "", subjects={"authtoken_token"})
    read.line = "rest_framework/authentication.py:201"

    assert is_about_secret(f"POST {route}", read, {204, 401}) == is_secret


def sighting(route, *cause, **fields):
    result = SearchResult(0, Target("race", "test", Position(1), f"POST {route}", **fields), Ending.FOUND)
    return Sighting(result, "orders", Failure(None, cause))


def first_new(finding, lines):
    new = [sighting for sighting in finding.sightings if not sighting.is_accepted(Accepted(lines))]
    return Finding(new).most_telling if new else None


def test_findings_merge_by_their_cause_if_it_is_known():
    found = merged([sighting("/a", "x"), sighting("/b", "y"), sighting("/b", "x"), sighting("/c"), sighting("/d")])

    assert [len(one.sightings) for one in found] == [2, 1, 1, 1]
    assert first_new(found[0], {"race POST /a -> orders"}).entry == "race POST /b -> orders"
    assert first_new(found[2], {"race POST /c -> orders"}) is None


@pytest.mark.parametrize("module", ["django/contrib/sessions/backends/db.py", "rest_framework/authentication.py"])
def test_the_read_of_a_login_merges_only_the_findings_of_one_route(module):
    found = merged([sighting("/a", f"{module}:34"), sighting("/b", f"{module}:34"), sighting("/a", f"{module}:175")])

    assert [len(finding.sightings) for finding in found] == [2, 1]


def test_the_entry_of_a_mock_that_only_asks_accepts_the_token_that_it_has_shown():
    wrong = Failure(None, ())
    failures = {"response": wrong, "mock ask": wrong._replace(is_harmless=True), "mock pay": wrong}
    card = SurveyCard("", "race", {}, failures=failures)

    response, _, payment = sightings_of([sighting("/a").result._replace(card=card)])

    assert response.is_accepted(Accepted({"race POST /a -> mock ask"}))
    assert not response.is_accepted(Accepted({"race POST /a -> mock pay"}))
    assert not payment.is_accepted(Accepted({"race POST /a -> mock ask"}))


def test_a_finding_is_told_by_its_rows_rather_than_by_a_side_effect():
    subjects = ["orders", "cache hits", "mail", "mock bank", "response"]
    [finding] = merged([sighting("/a", "x")._replace(subject=name) for name in reversed(subjects)])

    for count, subject in enumerate(subjects):
        assert first_new(finding, {f"race POST /a -> {name}" for name in subjects[:count]}).subject == subject


def test_a_double_click_at_the_read_of_a_login_does_not_stand_for_the_pairs_of_its_route():
    read = "django/contrib/auth/backends.py:232"
    pair = sighting("/b", read, "z", earlier=Position(1), earlier_name="POST /a")
    double_click = sighting("/a", read, "y")

    assert [finding.sightings for finding in merged([pair, double_click])] == [[double_click], [pair]]


@pytest.mark.parametrize(
    ("ending", "has_no_check"),
    [
        ("", True),
        ('RETURNING "seat"."id"', True),
        ("ON CONFLICT DO NOTHING", True),
        (", hall", False),
        ("WHERE NOT EXISTS (SELECT FROM seat)", False),
    ],
)
def test_a_bulk_insert_is_no_check_inside_a_statement(ending, has_no_check):
    """The card would mark it as the stale read, and give the wrong cure."""
    sql = f"INSERT INTO seat (price) SELECT * FROM UNNEST(('{{1,2}}')::integer[]) {ending}"

    assert is_insert_of_arrays(sql) == has_no_check


def test_a_pair_does_not_revive_the_accepted_double_click_of_its_read():
    pair = sighting("/b", "x", "z", earlier=Position(1), earlier_name="POST /a")

    [finding] = merged([pair, sighting("/a", "x", "y")])

    assert pair.entry == "race POST /a + POST /b -> orders"
    assert first_new(finding, {"race POST /a -> orders"}) is None


def with_symptoms(found, *symptoms):
    return found._replace(failure=found.failure._replace(symptoms=frozenset(symptoms)))


def test_a_pair_in_which_another_column_goes_wrong_is_neither_merged_nor_accepted_with_the_double_click():
    double_click = with_symptoms(sighting("/a", "x", "y"), "visits")
    pair = with_symptoms(sighting("/b", "x", "z", earlier=Position(1), earlier_name="POST /a"), "is_banned")

    findings = merged([pair, double_click])

    assert double_click.line == "race POST /a -> orders | in a library | wrong: visits"
    assert [first_new(finding, {double_click.line}) for finding in findings] == [None, pair]


@pytest.mark.parametrize(("symptoms", "is_accepted"), [(["a"], True), (["a", "c"], False), (["too many"], False)])
def test_a_line_accepts_only_its_symptoms(symptoms, is_accepted):
    accepted = Accepted([with_symptoms(sighting("/a"), "a", "b").line])

    assert with_symptoms(sighting("/a"), *symptoms).is_accepted(accepted) == is_accepted


def test_one_update_needs_no_search_unless_it_may_fail_or_has_a_read_beside_it():
    atomic = step(TAKE, 1, is_read_committed=True)
    with_subquery = step(f"{TAKE} AND EXISTS (SELECT * FROM seat)", 1, is_read_committed=True)

    assert titles(recorded(("POST /a", step(COUNT, 1), atomic))) == []
    for steps in ([step(TAKE, 1)], [step(READ, 1), atomic], [with_subquery]):
        assert titles(recorded(("POST /a", *steps))) == ["POST /a"]


def test_urgent_code_comes_before_frequent_code():
    tests = [
        recorded(*map(take, range(5)), test="old"),
        recorded(("POST /new", step(COUNT, 1), step(LOG, 1)), test="new"),
    ]
    targets = [target for test in tests for target in test.targets]

    assert Agenda(tests, targets).peek()[1].test == "old"
    assert Agenda(tests, targets, targets[-1].settles).peek()[1].test == "new"


def test_a_pair_of_other_routes_is_new_although_it_shares_the_read_of_an_accepted_double_click():
    pair = sighting("/b", "x", "z", earlier=Position(1), earlier_name="POST /c")

    [finding] = merged([pair, sighting("/a", "x", "y")])

    assert first_new(finding, {"race POST /a -> orders"}) == pair


def test_the_write_of_a_session_does_not_accept_a_finding_through_another_route():
    save = "sessions/db.py:127 ['django_session']"

    def target(route, write):
        return Target("race", "test", Position(1), f"POST {route}", {"session", route}, writes={write, save})

    card = SurveyCard("", "race", {}, failures={"error": Failure(None, ("read", save))})
    result = SearchResult(0, target("/a", "write"), Ending.FOUND, card=card)

    [found] = sightings_of([result], [target("/b", "write"), target("/c", "another write")])

    assert list(found.aliases) == ["POST /b"]


def test_a_finding_is_accepted_through_another_route_only_if_that_has_its_write():
    def target(route, write):
        return Target("race", "test", Position(1), f"POST {route}", {"middleware", route}, writes={write})

    card = SurveyCard("", "race", {}, failures={"orders": Failure(None, ("read", "write"))})
    result = SearchResult(0, target("/a", "write"), Ending.FOUND, card=card)

    [found] = sightings_of([result], [target("/b", "write"), target("/c", "another write")])

    assert found.is_accepted(Accepted({"race POST /b -> orders"}))
    assert not found.is_accepted(
        Accepted({"race POST /c -> orders", "race POST /b -> gifts", "crash POST /b -> orders"})
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_accepting_keeps_old_entries_and_comments(tmp_path, encoding):
    old = f"{HEADER} 1\nrace POST /a -> orders\n# harmless"
    (path := tmp_path / "accepted").write_text(old, encoding)

    add_accepted(path, ["crash POST /b -> mail"])

    assert path.read_text(encoding).startswith(old.replace("format 1", "format 3"))
    assert read_accepted(path).lines == {"race POST /a -> orders", "crash POST /b -> mail"}


@pytest.mark.parametrize("beginning", ["\n", f"\n \n{HEADER} 1\n"])
def test_a_file_may_begin_with_an_empty_line(tmp_path, beginning):
    (path := tmp_path / "accepted").write_text(beginning)
    assert read_accepted(path).lines == set()

    add_accepted(path, ["crash POST /b -> mail"])

    assert read_accepted(path).lines == {"crash POST /b -> mail"}


@pytest.mark.parametrize(
    ("functions", "columns", "is_accepted"),
    [
        ("graphql > visit", ["visits", "updated"], True),
        ("graphql > visit", ["visits"], True),
        ("graphql > visit", ["balance", "updated"], False),
        ("graphql > withdraw", ["visits"], False),
        ("", [], False),
    ],
)
def test_a_new_line_accepts_no_other_operation_of_its_route(functions, columns, is_accepted):
    def of(functions, columns):
        return sighting("/graphql", operations={"orders": Operation(functions, frozenset(columns))})

    line = of("graphql > visit", ["visits", "updated"]).line

    assert line == "race POST /graphql -> orders | in graphql > visit | changes updated, visits"
    assert of(functions, columns).is_accepted(Accepted([line])) == is_accepted


def test_the_line_of_a_generic_view_does_not_accept_its_whole_route():
    accepted = Accepted([line_of("race POST /a -> orders", Operation(), [])])

    assert accepted.lines_for("race POST /a -> orders", Operation(), frozenset())
    assert not accepted.lines_for("race POST /a -> orders", Operation("pay"), frozenset())


@pytest.mark.parametrize(
    ("query", "columns"),
    [
        ("SELECT 1 FROM t WHERE a = 1 AND t.b = 'x' LIMIT 1", ["a", "b"]),
        ("SELECT * FROM t WHERE a = 1 ORDER BY t.id ASC LIMIT 1", ["a"]),
        ("SELECT EXISTS (SELECT 1 FROM t WHERE a = 1)", ["a"]),
        ("SELECT SUM(b) FROM t WHERE a = 1", []),
        ("SELECT count(*) FROM t WHERE a = 1", []),
        ("SELECT b FROM t WHERE a = 1 ORDER BY b DESC LIMIT 1", []),
        ("SELECT 1 FROM t WHERE a = 1 AND b < 5", []),
        ("SELECT 1 FROM t WHERE a = 1 AND is_open", []),
        ("SELECT 1 FROM t JOIN u ON u.id = t.a WHERE u.b = 1", []),
        ("SELECT 1 FROM t", []),
    ],
)
def test_only_a_lookup_says_that_its_columns_are_unique(query, columns):
    assert looked_up_columns(query) == columns


@pytest.mark.parametrize("ending", ["4", "1\nPOST /a"])
def test_another_format_or_a_broken_line_is_refused(tmp_path, ending):
    (path := tmp_path / "accepted").write_text(f"{HEADER} {ending}")

    with pytest.raises(UsageError, match="got"):
        read_accepted(path)
