"""Ids, tokens and times may differ between equivalent runs, but must not hide a difference."""

import base64
import datetime as dt
import pickle
import random
import string
import uuid
from collections import Counter
from http.cookies import SimpleCookie
from types import SimpleNamespace

import flask
import httpx
import pytest
from django.core import signing

from quorate.races.comparison import Comparison, Observation
from quorate.races.outcomes import Record, row_record, stored_key_records

BEGINNING = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
OLD_TOKEN = "0123456789abcdef" * 2
OLD_TIME = BEGINNING - dt.timedelta(milliseconds=1)
FIXTURES = Counter([Record.of("t", {"v": OLD_TOKEN}), Record.of("t", {"v": OLD_TIME})])


class Run:
    def __init__(self, seed, *, delay_s=0.0, shift=0):
        self.rng = random.Random(seed)
        self.spans = ((delay_s, delay_s + 1),)
        self.now = BEGINNING + dt.timedelta(seconds=delay_s + self.rng.random())
        self.shift = shift
        self.a, self.b = (self.rng.randbytes(16).hex() for _ in range(2))

    def cart(self, number, **values):
        return row_record("cart", {"id": number + self.shift, **values}, {"id": ("cart", 0)})

    def line(self, number, cart, **values):
        values |= {"id": number + 2 * self.shift, "cart": cart + self.shift}
        return row_record("line", values, {"id": ("line", 0), "cart": ("cart", 0)})

    def signed(self, value):
        signer = signing.TimestampSigner(key=self.a, fallback_keys=[])
        return signer.sign_object(value, compress=True)

    def observe(self, make):
        records = (one if isinstance(one, Record) else Record.of("t", {"v": one}) for one in make(self))
        return Observation(Counter(records), self.spans)


def compare(serial, racing, seed=0, shift=1000):
    comparison = Comparison([], FIXTURES)
    runs = [Run(f"{seed} first"), Run(f"{seed} second", delay_s=7.1, shift=shift)]
    reference = comparison.reference([run.observe(serial) for run in runs])
    return comparison.differences(
        Run(seed, delay_s=300).observe(racing), reference
    ), comparison.left_out | comparison.chosen_ids


def days(count):
    return dt.timedelta(days=count)


# Each is right with 1, and wrong with 2.
CASES = {
    "time": lambda r, n: [r.now + days(30 * n)],
    "seconds": lambda r, n: [f"until-{int(r.now.timestamp()) + 10 * n}"],
    "milliseconds in JSON": lambda r, n: [f'{{"at": {int((r.now + days(n)).timestamp() * 1000)}}}'],
    "time in a text": lambda r, n: [f"at={r.now.isoformat()}\n{n} left"],
    "lost time": lambda r, n: [r.now if n == 1 else None],
    "old token": lambda r, n: [r.a if n == 1 else OLD_TOKEN],
    "empty token": lambda r, n: [r.a if n == 1 else ""],
    "replaced token": lambda r, n: [r.a, Record.of("mail", f"Open\n/confirm/{r.a if n == 1 else r.b}/ now")],
    "shared token": lambda r, n: [r.a, r.b if n == 1 else r.a],
    "page": lambda r, n: [f'<input value="{r.a}">{n} left<a href="/{uuid.UUID(r.b)}">'.encode()],
    "base64": lambda r, n: [f"{base64.b64encode(r.rng.randbytes(20)).decode()} {n}"],
    "urlsafe": lambda r, n: [f"?t={base64.urlsafe_b64encode(r.rng.randbytes(21)).decode()}&n={n}"],
    "bcrypt": lambda r, n: [f"$2b$12${''.join(r.rng.choices(string.ascii_letters + './0123456789', k=53))} {n}"],
    "bytes": lambda r, n: [[r.rng.randbytes(16), n]],
    "tokens as keys": lambda r, n: [{r.a: 5, r.b: n}],
    "session": lambda r, n: [r.signed({"cart": ["tea"] * 20 * n, "token": r.b})],
    "pickle": lambda r, n: [pickle.dumps({"at": r.now, "n": n})],
    "wrong parent": lambda r, n: [r.cart(1, of="ann"), r.cart(2, of="bob"), r.line(1, n)],
    "id in a URL": lambda r, n: [r.cart(1, of="ann"), r.cart(2, of="bob"), f"/carts/{n + r.shift}/"],
    "equal parents": lambda r, n: [r.cart(1), r.cart(2), r.line(1, 2), r.line(2, n)],
    "beside chance": lambda r, n: [f"{r.rng.random()} of {n}"],
}


@pytest.mark.parametrize("name", CASES)
def test_only_the_varying_part_of_a_value_may_differ(name):
    def case(n):
        return lambda run: CASES[name](run, n)

    for seed in range(30):
        assert compare(case(1), case(1), seed)[0] == {}, seed
        assert compare(case(1), case(2), seed)[0], seed


@pytest.mark.parametrize("shift", [0, 1000])
def test_many_equal_rows_may_take_their_ids_in_any_order(shift):
    def rows(run, ids):
        carts = [run.cart(one, at=run.now) for one in sorted(ids)]
        return carts + [run.line(1 + n, ids[n // 2], n=n % 3) for n in range(2 * len(ids))]

    ids = list(range(1, 31))
    mixed = random.Random(1).sample(ids, len(ids))
    wrong, left_out = compare(lambda run: rows(run, ids), lambda run: rows(run, mixed), shift=shift)
    assert wrong == {}
    assert ("cart.id" in left_out) == (shift == 0)
    assert compare(lambda run: rows(run, ids), lambda run: rows(run, [mixed[1], *mixed[1:]]), shift=shift)[0]


@pytest.mark.parametrize("make", [lambda run: [run.rng.random()], lambda run: [run.a]])
def test_a_value_that_may_hide_a_difference_is_reported(make):
    assert compare(make, make) == ({}, {"t.v"})


def test_only_a_changed_cookie_counts():
    def response(cookies):
        request = SimpleNamespace(COOKIES={"a": "1"})
        return Record.of(
            "result", SimpleNamespace(status_code=200, cookies=SimpleCookie(cookies), wsgi_request=request)
        )

    assert response("") == response("a=1") != response("a=2")


def test_the_session_cookie_of_flask_counts_if_its_content_changes(monkeypatch):
    app = flask.Flask(__name__)
    app.secret_key = "secret"

    @app.get("/<int:credit>")
    def grant(credit):
        flask.session["credit"] = credit
        return "done"

    client = app.test_client()

    def credit_in_cookie(credit, second):
        monkeypatch.setattr("itsdangerous.TimestampSigner.get_timestamp", lambda _: 1_900_000_000 + second)
        return dict(Record.of("result", client.get(f"/{credit}")).fields).get(".cookies.session.credit")

    assert [credit_in_cookie(credit, second) for second, credit in enumerate([5, 5, 7])] == ["5", None, "7"]


def test_a_pickle_in_a_bytea_is_compared_by_its_content():
    content = {"items": 2, "seen": BEGINNING}
    assert Record.of("t", {"v": rf"\x{pickle.dumps(content).hex()}"}) == Record.of("t", {"v": content})
    assert Record.of("t", r"\x8004ff") != Record.of("t", r"\x8004fe")


def test_a_changed_cookie_of_httpx_counts():
    def record(cookie, **options):
        return Record.of("result", httpx.Response(200, headers={"Set-Cookie": cookie}, **options))

    request = httpx.Request("GET", "http://shop.test", headers={"Cookie": "a=1"})
    assert record("") == record("a=1", request=request) != record("a=2", request=request) == record("a=2; Path=/")


REPLIES = [
    ("set", lambda members: members),
    ("hash", lambda members: dict.fromkeys(members, b"1")),
    ("hash", lambda members: [part for one in members for part in (one, b"1")]),
    ("zset", lambda members: [[one, 1.0] for one in members]),
    ("zset", lambda members: [part for one in members for part in (one, b"1")]),
]


@pytest.mark.parametrize(("kind", "reply"), REPLIES)
def test_the_members_of_a_key_are_renamed_with_their_rows(kind, reply):
    def outcome(ids, chosen):
        def make(run):
            members = sorted(b"%d" % (ids[owner] + run.shift) for owner in chosen)
            answers = {"TYPE": kind, "PTTL": -1}
            yield from stored_key_records(b"feed", lambda verb, *_: answers.get(verb, reply(members)))
            yield from (run.cart(number, of=owner) for owner, number in enumerate(ids))

        return make

    serial = outcome(range(8, 13), [0, 1, 2, 3])
    for seed in range(10):
        ids = random.Random(seed).sample(range(8, 13), 5)
        assert compare(serial, outcome(ids, [0, 1, 2, 3])) == ({}, set())
        assert compare(serial, outcome(ids, [0, 1, 2, 4]))[0]
        assert compare(serial, outcome(ids, [0, 1, 2]))[0]
