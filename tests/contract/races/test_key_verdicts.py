"""Verdicts and cards for the keys of a real Redis."""

import runpy
from functools import partial

import psycopg
import pytest

from quorate.races import race

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.long]

LIBRARY = """import pickle, secrets, time
def remember(keys, name, item):
    session = pickle.loads(keys.get(name) or pickle.dumps({}))
    keys.set(name, pickle.dumps(session | {item: time.time(), "token": secrets.token_hex()}), ex=600)
"""


def test_a_lost_key_of_a_session_names_the_lines_of_its_package(keys, redis_url, tmp_path):
    path = tmp_path / "site-packages" / "store.py"
    path.parent.mkdir()
    path.write_text(LIBRARY)
    remember = partial(runpy.run_path(str(path), run_name="visits.store")["remember"], keys)
    card = race(partial(remember, "ann", "tea"), partial(remember, "ann", "milk"), redis=redis_url)
    summary = " ".join(card.summary().split())
    assert "key ann read visits/store.py:3 (request 1): GET ann write visits/store.py:4 (request 2)" in summary
    card = race(partial(remember, "ann", "tea"), partial(remember, "bob", "milk"), redis=redis_url, runs=3)
    assert card.verdict == "held"
    [left_out] = card._left_out  # its times and tokens are compared
    assert "a key expires" in left_out


@pytest.mark.parametrize("life_s", [None, 60])
def test_an_expiry_that_was_not_tried_is_left_out(keys, redis_url, life_s):
    def count():
        keys.set("attempts", 0, nx=True, ex=life_s)
        keys.incr("attempts")

    card = race(count, count, redis=redis_url)
    assert card.verdict == "held"
    assert ("a key expires" in str(card)) == (life_s is not None)


def test_new_ids_may_join_collections_in_any_order(keys, redis_url, url, sql):
    def open_account(balance):
        with psycopg.connect(url, autocommit=True) as connection:
            [(number,)] = connection.execute("INSERT INTO account (balance) VALUES (%s) RETURNING id", [balance])
        keys.pipeline().sadd("set", number).zadd("feed", {number: 1}).hset("hash", number, 1).execute()
        return keys.incr("count")

    card = race(partial(open_account, 1), partial(open_account, 2), redis=redis_url)
    assert card.verdict == "held", str(card)
