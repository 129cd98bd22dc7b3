"""`race` finds the same outcomes as it does if all statements conflict, and needs one order for unrelated requests."""

import contextlib
import zlib
from functools import partial

import pytest

from quorate.races import race, requests
from quorate.races.orders import Access
from tests.contract.reduction.programs import CONTENT, Request, generate, perform

pytestmark = [pytest.mark.slow, pytest.mark.real]


def serve(database, request):
    with contextlib.closing(database.connect()) as connection:
        return [answer.seen for answer in perform(connection, request)]


def assert_no_outcome_is_lost(database, program, monkeypatch):
    def report(results):
        assert all(isinstance(one, list) for one in results), results
        content = serve(database, Request([CONTENT.strip()]))
        raise LookupError(zlib.crc32(repr((results, content)).encode()))

    def collect(proof, trace, *_):
        """Only the card leaves the process of a proof."""
        assert "LookupError" in trace.violation, trace.violation
        proof._card.unreached.append(trace.violation)

    def outcomes():
        card = race(*(partial(serve, database, one) for one in program.values()), invariant=report, ignore=["*"])
        assert card.verdict == "held" or "no run has written" in card.obstacle, card
        return set(card.unreached)

    monkeypatch.setattr(requests._Proof, "_judge", collect)
    # This invariant compares no ids.
    monkeypatch.setattr(requests._Proof, "_compared_ids", lambda proof, trace: proof._id_flow.compared(trace.events))
    reduced = outcomes()
    monkeypatch.setattr(Access, "sees", lambda one, other: bool(one.reads and other.reads))
    assert reduced == outcomes(), program


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1000, 1004))
def test_generated_requests_lose_no_outcome(database, seed, monkeypatch):
    calls = ["SELECT fill({id})"] * 3 if database.name == "postgresql" else []
    assert_no_outcome_is_lost(database, generate(seed, calls), monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
@pytest.mark.parametrize(
    "request_",
    [
        Request(["SELECT fill(2)", "UPDATE shelf SET code = 'c' WHERE id = 2"]),
        Request(["WITH x AS (UPDATE shelf SET n = 2 RETURNING id) SELECT 1", "DELETE FROM shelf WHERE id = 2"]),
        Request(["SELECT abs(1)", "SELECT count(*) FROM member"], "repeatable read"),
    ],
)
def test_functions_and_early_snapshots_lose_no_outcome(database, request_, monkeypatch):
    other = Request(["SELECT code FROM shelf WHERE n = 2 ORDER BY id", "INSERT INTO member VALUES ('a')"])
    assert_no_outcome_is_lost(database, {"1": request_, "2": other}, monkeypatch)


def test_requests_on_their_own_old_and_new_rows_need_one_order(database):
    def request(number, code):
        statements = [
            f"SELECT tag FROM shelf s JOIN item i ON i.shelf = s.id WHERE code = '{code}' FOR UPDATE",
            f"UPDATE shelf SET n = n + 1 WHERE id = {number}",
            f"INSERT INTO shelf (code) VALUES ('new {code}') RETURNING id",
            "INSERT INTO item (shelf) VALUES (LAST)",
            "UPDATE item SET n = 1 WHERE shelf = LAST",
            f"DELETE FROM item WHERE id = {number}",
        ]
        return partial(serve, database, Request(statements, "read committed"))

    card = race(request(1, "a"), request(2, "b"), runs=3)
    assert card.verdict == "held", card
