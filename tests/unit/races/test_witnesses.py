"""Which requests of the same code get a search of their own, and which actions of different tests are paired."""

import datetime as dt
import json
import random

import pytest
from psycopg.types.json import Jsonb

from quorate.races.finder.actions import COMMAND
from quorate.races.finder.agenda import Agenda, surplus_witnesses
from quorate.races.finder.borrowing import pairs_among
from quorate.races.finder.coverage import TOO_MANY_VALUES, coverage_of, untried_pairs
from quorate.races.finder.messages import Message
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.witnesses import values_of
from tests.unit.races.test_finder import DROP, READ, TAKE, alone, order, recorded, searched, step

SUM = 'SELECT sum("amount") AS "left" FROM "movement"'
MOVE = 'INSERT INTO "movement" ("amount", "note", "account_id") VALUES (%s, %s, %s)'
CONTACT = 'SELECT * FROM "contact" WHERE "id" = %s'
SAVE = 'UPDATE "contact" SET "phone" = %s, "city" = %s WHERE "id" = %s'
JSON = {"content-type": "application/json"}


def withdrawal(test, balance, amount, note="", account=1):
    return recorded(
        ("POST /withdraw", step(SUM, rows=[{"left": balance}]), step(MOVE, -amount, note, account)), test=test
    )


def raced(*tests):
    return [result for result in searched(*tests) if result.target.kind == "race"]


@pytest.mark.parametrize("seed", range(20))
def test_further_tests_never_take_a_witness_from_the_search(seed):
    rng = random.Random(seed)
    values = {str(number): (rng.choice([50, 100, 1000]), rng.choice([1, 10, 100])) for number in range(12)}
    tests = [withdrawal(name, *values[name]) for name in rng.sample(sorted(values), len(values))]

    for count in range(1, len(tests)):
        tried = sorted(values[result.target.test] for result in raced(*tests[:count]))
        assert tried == sorted({values[test.test] for test in tests[:count]})


@pytest.mark.parametrize("seed", range(5))
def test_beyond_the_cap_the_extreme_values_are_searched_and_the_others_are_not_covered(seed):
    amounts = random.Random(seed).sample(range(1, 101), 100)
    tests = [withdrawal(str(amount), 100, amount) for amount in amounts]
    targets = [target for test in tests for target in test.targets if target.kind == "race"]

    surplus = surplus_witnesses(targets, 3)

    results = [SearchResult(0, target, Ending.HELD) for target in targets if target.witness not in surplus]
    assert {result.target.test for result in results} > {"1", "100"}
    coverage = coverage_of("race", tests, (), results, "the budget", surplus)
    assert (coverage.covered_count, {gap.reason for gap in coverage.gaps}) == (3, {TOO_MANY_VALUES})


def test_ids_and_free_text_make_no_further_witness_but_a_state_does():
    notes = ["For the rent", "0d5c3a4e-1b2f-4c6d-8e9f-0a1b2c3d4e5f", "pending"]

    assert order(raced(*(withdrawal(str(n), 100, 10, note, n) for n, note in enumerate(notes)))) == "02"


NOW = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
HOUR = dt.timedelta(hours=1)


@pytest.mark.parametrize(
    ("one", "other", "differ"),
    [
        ("100.00", "10.00", True),
        ("123456", "654321", False),
        ([100], [10], True),
        ('{"limits": {"daily": 100}}', '{"limits": {"daily": 10}}', True),
        (Jsonb({"amount": "100.00"}), Jsonb({"amount": "10.00"}), True),
        ({"user_id": 1, "a1b2": "x y"}, {"user_id": 2, "c3d4": "y z"}, False),
        (NOW - HOUR, NOW + HOUR, True),
        (NOW + HOUR, NOW + 2 * HOUR, False),
        (dt.date(2029, 6, 1), dt.date(2030, 6, 1), True),
        ({"expires": "2029-06-01T00:00:00Z"}, {"expires": "2030-06-01T00:00:00Z"}, True),
        ("{broken", "2030-99-99", False),
    ],
)
def test_amounts_count_wherever_they_are_and_times_by_their_side_of_now(one, other, differ):
    values = [values_of([step(SUM, rows=[{"left": value}], time_s=NOW.timestamp())]) for value in (one, other)]

    assert (values[0] != values[1]) == differ


def test_further_witnesses_come_last_and_their_requests_are_not_covered_before():
    tests = [withdrawal("a", 100, 10), withdrawal("b", 100, 100), recorded(("POST /two", step(TAKE, 1), step(DROP, 2)))]

    *results, last = searched(*tests)

    assert (results[-1].target.kind, last.target.test) == ("crash", "b")
    [gap] = coverage_of("race", tests, (), results, "no time").gaps
    assert gap[:3] == ("POST /withdraw", "b", "no time")


def edit(test, method="PATCH", **changes):
    row = {"id": 1, "phone": "", "city": ""}
    saved = row | changes
    steps = step(CONTACT, 1, rows=[row]), step(SAVE, saved["phone"], saved["city"], 1)
    return recorded((f"{method} /contact", *steps), test=test, message=Message(method, "/contact/1"))


def test_two_edits_through_one_view_are_paired_if_they_change_different_columns():
    [pair] = pairs_among([edit("a", phone="1"), edit("b", phone="2"), edit("c", city="Oslo")]).targets

    assert (pair.test, pair.borrowed.test) == ("a", "c")
    assert pairs_among([edit("a", phone="1"), edit("b", phone="2")]) == ([], [])


def test_a_put_takes_no_rival_from_a_patch():
    puts = [edit(f"put {number}", "PUT", **changes) for number, changes in enumerate([{"phone": "1"}, {"city": "a"}])]

    targets = pairs_among([*puts, edit("a", phone="1"), edit("b", city="a")]).targets

    assert len(targets) == len({name for target in targets for name in target.candidates}) == 2


def form(**fields):
    parts = [
        f'--B\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()
    ]
    return Message("POST", "/drop", "", {"content-type": "multipart/form-data"}, f"{''.join(parts)}--B--".encode())


MESSAGES = {
    "path": lambda pk: Message("POST", f"/drop/{pk}"),
    "query": lambda pk: Message("POST", "/drop", f"count=7&seat_id={pk}"),
    "form": lambda pk: Message(
        "POST", "/drop", "", {"content-type": "application/x-www-form-urlencoded"}, f"count=7&id={pk}".encode()
    ),
    "multipart": lambda pk: form(count=7, id=pk),
    "json": lambda pk: Message("POST", "/drop", "", JSON, json.dumps({"count": 7, "variables": {"pk": pk}}).encode()),
}


@pytest.mark.parametrize("host", MESSAGES)
@pytest.mark.parametrize("rival", MESSAGES)
def test_a_rival_is_aimed_at_the_row_wherever_the_requests_name_it(host, rival):
    """The row of the host has another id in the search, and the id of the rival is equal to its count."""
    taking = recorded(("POST /take", step(READ, 1), step(TAKE, 1)), message=MESSAGES[host](1))
    dropping = recorded(("POST /drop", step(DROP, 7)), message=MESSAGES[rival](7))

    [pair] = pairs_among([taking, dropping]).targets

    assert pair.borrowed.message.aimed_at(MESSAGES[host](42)) == MESSAGES[rival](42)


@pytest.mark.parametrize("body", [b"{", b"\xff", b"7", b"[" * 10_000])
def test_a_broken_body_names_no_row(body):
    assert Message("POST", "", "", JSON, body).values() == {"path.0": ""}


def test_a_command_is_a_rival_also_of_a_view_that_does_not_read():
    message = Message(COMMAND, "shop.commands.expire.Command")
    command = recorded((f"{COMMAND} expire", step("SELECT * FROM seat"), step(TAKE, 5)), message=message)

    [pair] = pairs_among([alone("POST /take", "/take/1", step(TAKE, 1)), command]).targets

    assert (pair.title, pair.borrowed.message) == ("POST /take + command expire", message)
    assert command.requests == []


def rivals(count):
    others = [alone(f"POST /{number}", "/free/7", step(f"{TAKE} -- {number}", 7)) for number in range(count)]
    return [alone("POST /take", "/take/1", step(READ, 1), step(TAKE, 1)), *others]


@pytest.mark.parametrize(("ending", "search_count", "untried_count"), [(Ending.HELD, 3, 2), (Ending.FOUND, 1, 0)])
def test_further_rivals_are_tried_or_counted_until_one_shows_a_race(ending, search_count, untried_count):
    targets, blocked = pairs_among(rivals(5))
    agenda = Agenda([], targets)
    results = []
    while pending := agenda.peek():
        agenda.learn(pending[0], has_verdict=True, has_finding=ending is Ending.FOUND)
        results.append(SearchResult(*pending, ending))

    untried = untried_pairs(targets, blocked, results, "no time")

    assert (len(results), len(untried)) == (search_count, untried_count)
    assert all("at most 3 rivals" in gap.reason for gap in untried)


def test_a_pair_that_one_test_has_is_not_also_listed_as_not_tried():
    """Its actions have no messages, as a task with arguments has none, so no other test can borrow them."""
    taking, dropping = ("POST /take", step(READ, 1), step(TAKE, 1)), ("POST /drop", step(DROP, 1))

    apart = pairs_among([recorded(taking, test="a"), recorded(dropping, test="b")])
    together = pairs_among([both := recorded(taking, dropping)])

    assert [target.title for target, _reason in apart.blocked] == ["POST /drop + POST /take"]
    assert "POST /drop + POST /take" in [target.title for target in both.targets]
    assert together.blocked == []


def test_each_pair_that_is_not_tried_has_its_reason():
    by_name = alone("POST /drop", "/drop/a", step("DELETE FROM seat WHERE name = %s", "a"))
    targets, blocked = pairs_among([*rivals(2), by_name])

    untried = untried_pairs(targets, blocked, [SearchResult(0, targets[0], Ending.UNKNOWN, "refused")], "no time")

    titles = {}
    for gap in untried:
        titles.setdefault(gap.reason.partition(";")[0], []).append(gap.title)
    assert titles == {
        "refused": ["POST /0 + POST /take"],
        "no time": ["POST /1 + POST /take"],
        "the requests name their rows in different ways": ["POST /drop + POST /take"],
    }


def test_a_finding_hides_no_rival_that_changes_another_column_however_many_there_are():
    def change(column, number):
        return alone(
            f"POST /{column}{number}", "/7", step(f"UPDATE seat SET {column} = 1 WHERE id = %s -- {number}", 7)
        )

    save = "UPDATE seat SET taken = %s, price = %s, is_banned = %s WHERE id = %s"
    read = step(READ, 1, rows=[{"taken": False, "price": 1, "is_banned": False}])
    tests = [
        alone("POST /save", "/1", read, step(save, True, 1, False, 1)),
        *(change("price", own) for own in range(4)),
    ]
    tests.append(change("is_banned", 0))
    targets = pairs_among(tests).targets
    agenda = Agenda(tests, targets)

    rivals = []
    while pending := agenda.peek():
        agenda.learn(pending[0], has_verdict=True, has_finding=True)
        rivals.append(pending[1].earlier_name)

    assert rivals == ["POST /price0", "POST /is_banned0"]
