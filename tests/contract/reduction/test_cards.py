"""Verdicts about times and ids, and what the card says, on both databases."""

import contextlib
import secrets
import warnings
from functools import partial

import pytest

from quorate.races import race

pytestmark = [pytest.mark.slow, pytest.mark.real]
long = pytest.mark.long


def racing(database, view, **options):
    def request(name):
        def query(text):
            cursor = connection.execute(text)
            return cursor.description and (cursor.fetchall() or [[None]])[0][0]

        with contextlib.closing(database.connect()) as connection:
            return view(query, name)

    card = race(partial(request, "ann"), partial(request, "bob"), **options)
    print(card)
    return card


def test_the_card_names_the_row_and_no_cure_that_is_in_place(database, tmp_path):
    def sell(query, _):
        if query("SELECT n FROM shelf WHERE code = 'b' AND code <> '<b>' FOR UPDATE"):
            query("UPDATE shelf SET n = n - 1 WHERE id = 2")

    card = racing(database, sell, switches=1)
    text = " ".join(card.summary().split())
    assert "row shelf id=2" in text
    assert "ends before the write" in text
    assert [cure for cure in ("select_for_update", "F()", "update_fields") if cure in text] == []
    card.write_html(tmp_path / "card.html")
    page = (tmp_path / "card.html").read_text()
    assert "<th>request 1</th><th>request 2</th>" in page
    assert page.count('class="blame"') == 2
    assert "<b>" not in page


@long
@pytest.mark.parametrize(("clause", "verdict"), [("", "refuted"), ("FOR UPDATE", "held")])
def test_two_renewals_must_give_two_months(database, clause, verdict):
    database.connections["1"].execute("CREATE TABLE plan (until timestamptz, paid timestamptz(0))")
    database.connections["1"].execute("INSERT INTO plan VALUES (NULL, NULL)")

    def renew(query, _):
        query("BEGIN")
        until = query(f"SELECT coalesce(until, now()) + interval '30 days' FROM plan {clause}")
        query(f"UPDATE plan SET until = '{until}', paid = now()")
        query("COMMIT")

    card = racing(database, renew)
    assert card.verdict == verdict
    assert "left out" not in str(card)


@long
def test_ids_are_ordered_if_they_reach_a_common_row(database):
    def elect(query, name):
        number = query(f"INSERT INTO shelf (code) VALUES ('{name}') RETURNING id")
        return query(f"UPDATE seat SET n = {number} WHERE id = 1 AND n < {number} RETURNING name")

    assert racing(database, elect).verdict == "refuted"


@long
def test_ids_are_not_ordered_by_a_common_row_without_them(database):
    def order(query, name):
        for _ in range(4):
            number = query(f"INSERT INTO item (tag) VALUES ('{name}') RETURNING id")
        query("UPDATE seat SET n = n + 1 WHERE id = 1")
        return f"/items/{number}"

    assert racing(database, order, runs=4).verdict == "held"


@long
def test_check_shows_the_limit_and_what_is_left_out_without_failing(database):
    def draw(query, _):
        return [query("SELECT nextval('numbers')") for _ in range(2)], query(
            f"INSERT INTO member VALUES ('{secrets.randbits(50) / 7}')"
        )

    with warnings.catch_warnings(record=True, action="error") as shown:
        racing(database, draw, switches=1).check()
    [text] = [str(one.message) for one in shown]
    assert "held up to 1 switch; left out" in text
    assert text.endswith("not compared in member.name")
