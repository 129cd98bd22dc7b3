"""Both requests succeed, although one is refused in every serial order. No name of a table or route decides that."""

from collections import Counter

import pytest

from quorate.races.cures import RacingPair
from quorate.races.finder.single_use import are_two_deletes, issues_credential, succeeds_twice
from quorate.races.interleaving import Event, Trace
from quorate.races.orders import Access, Move
from quorate.races.outcomes import Record
from quorate.races.points import Point

OK = {"status": 200, "body": {"granted": True}}
REDIRECT = {"status": 302}


def run(*answers, first="1", writers="12"):
    """The answers are in the order of the requests, from the first one on."""
    order = [first, "2" if first == "1" else "1"]
    results = Counter(Record.of(f"result {request}", answer) for request, answer in zip(order, answers, strict=True))
    events = [
        Event(request, Point("statement", "", committed={("", "seat")})) for request in order if request in writers
    ]
    moves = [Move(request, (), Access()) for request in order]
    return Trace(moves, events=events, outcome=results)


def both_orders(success, later, *, later_writes=False):
    return [run(success, later, first=first, writers="12" if later_writes else first) for first in "12"]


@pytest.mark.parametrize(
    ("success", "later", "is_refusal"),
    [
        (OK, {"status": 409}, True),
        (OK, REDIRECT, True),
        (REDIRECT, {"status": 200, "body": "a form with errors"}, True),
        (OK, {"status": 200, "body": {"granted": False}}, True),
        (OK, {"status": 200, "body": {"errors": ["used"]}}, True),
        (OK, OK, False),
        (OK, OK | {"cookies": {"messages": "again"}}, False),
        ({"status": 201}, {"status": 200}, False),
        ({"status": 200, "body": {"count": 1}}, {"status": 200, "body": {"count": 2}}, False),
    ],
)
def test_a_refusal_is_told_by_the_answer(success, later, is_refusal):
    assert succeeds_twice(run(success, success), both_orders(success, later)) == is_refusal


def test_another_body_is_no_refusal_if_the_request_has_written():
    assert not succeeds_twice(
        run(OK, OK), both_orders(OK, {"status": 200, "body": {"granted": False}}, later_writes=True)
    )


def test_one_serial_order_without_a_refusal_is_enough():
    assert not succeeds_twice(run(OK, OK), [run(OK, OK), run(OK, {"status": 404}, first="2")])


def test_both_requests_must_succeed_in_the_race():
    assert not succeeds_twice(run(OK, {"status": 403}), both_orders(OK, {"status": 409}))


@pytest.mark.parametrize(
    ("method", "deleted", "is_excepted"),
    [
        ("DELETE", [], True),
        ("POST", [("seat", 1), ("seat", 1)], True),
        ("POST", [("seat", 1), ("seat", 2)], False),
        ("POST", [("cart", 1), ("cart", 1)], False),
        ("POST", [], False),
    ],
)
def test_two_deletes_are_of_the_row_that_was_checked(method, deleted, is_excepted):
    events = [
        Event(request, Point("statement", "", verb="delete", subjects={table}, bound_text=f"{table} {row}"))
        for request, (table, row) in zip("12", deleted, strict=False)
    ]
    read = Event("1", Point("statement", "", verb="select", subjects={"seat"}))

    assert are_two_deletes(Trace(events=events), [f"{method} /a"] * 2, RacingPair("lock", read, read)) == is_excepted


OLD_KEY = "k3Jd8s0PqLm2Xv7Bn4Tz"


@pytest.mark.parametrize(
    ("body", "is_credential"),
    [
        ({"a": "9f86d081884c7d659a2feaa0c55ad015"}, True),
        ({"a": "eyJhbGciOiJIUzI1NiJ9.eyJleHAiOjF9." + "s" * 43}, True),
        ({"a": OLD_KEY}, False),
        ({"a": "123e4567-e89b-12d3-a456-426614174000", "b": "2026-01-01T10:00:00.000001"}, False),
        ({"a": "the_booking_has_been_deleted"}, False),
        ("<input value=9f86d081884c7d659a2feaa0c55ad015>", False),
    ],
)
def test_a_delete_that_hands_out_a_credential_has_used_up_a_token(body, is_credential):
    answer = {"status": 200, "body": body}

    assert issues_credential(run(answer, answer), Counter([Record.of("seat", {"key": OLD_KEY})])) == is_credential
