"""`race` and `crash`, as a test with its own fixtures calls them."""

import asyncio
import contextlib
import os
import secrets
import socket
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
from sqlalchemy import create_engine, select
from sqlalchemy.orm import Session

import quorate
import quorate.sql
import quorate.sync
from quorate.kernel.errors import UsageError
from quorate.races import crash, race
from quorate.races.cluster import SimCluster
from quorate.races.fixtures import Fixtures
from quorate.sim import World

pytestmark = [pytest.mark.slow, pytest.mark.real]
long = pytest.mark.long

RACES = Path(__file__).parents[3] / "examples" / "races"
bank = None


class Bank:
    def __init__(self):
        self.charges = {}

    def charge(self, key):
        self.charges.setdefault(key, 5)


@pytest.fixture
def connect(quorate_db):
    @contextlib.contextmanager
    def connect(level="read committed", **options):
        with contextlib.closing(quorate.sql.open(quorate_db, "shop", isolation=level, **options)) as sql, sql:
            yield lambda text, *values: sql.execute(text, values).fetchall()

    with connect() as query:
        query("CREATE TABLE stock (n INTEGER)")
        query(
            "CREATE TABLE sales (id INTEGER PRIMARY KEY, note TEXT, at DEFAULT CURRENT_TIMESTAMP, luck DEFAULT (random()))"
        )
        query("INSERT INTO stock VALUES (5)")
    return connect


def sell(connect, level="read committed", begin="BEGIN", clause="", between=bool):
    with connect(level) as query:
        query(begin)
        [(count,)] = query(f"SELECT n FROM stock {clause}")
        between()
        query("UPDATE stock SET n = ?", count - 1)


def twice(request, **options):
    return race(request, request, **options)


def expect(card, verdict, *words):
    print(card)
    assert card.verdict == verdict
    assert [word for word in words if word not in " ".join(str(card).split())] == []


@pytest.mark.parametrize(
    "name",
    [
        "coupon",
        *(
            pytest.param(one, marks=long)
            for one in [
                "lost_update",
                "column",
                "constraint",
                "its_commit",
                "mail",
                "lock_orders",
                "throttle",
                "shared_model",
                "crash",
            ]
        ),
    ],
)
def test_races_of_django_applications_are_refuted_and_their_fixes_hold(name, tmp_path):
    command = [sys.executable, "-m", "django", "test", "--settings", "settings", "market", "-k", name]
    environment = {**os.environ, "MARKET_DATABASE": f"quorate:///market?directory={tmp_path}"}
    done = subprocess.run(command, cwd=RACES, env=environment, capture_output=True, text=True, timeout=500)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 1 test" in done.stderr


@long
def test_races_of_sqlalchemy_applications_are_refuted_and_their_fixes_hold():
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "test_alchemy.py"], cwd=RACES, capture_output=True, text=True, timeout=500
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_lost_update_names_its_two_lines_and_leaves_the_fixtures_alone(connect):
    card, line = (
        twice(partial(sell, connect, between=lambda: time.sleep(0.3))),
        connect.__wrapped__.__code__.co_firstlineno + 3,
    )
    expect(
        card, "refuted", "n=4 instead of n=3", f"py:{line} (request 2): SELECT n", "(request 1): UPDATE stock", "F()"
    )
    with connect() as query:
        assert query("SELECT n FROM stock") == [(5,)]


def test_the_clients_of_an_earlier_simulation_are_not_fixtures():
    """To copy their keys would wait forever."""
    with World(1, patch=True) as world:
        SimCluster(world, node_count=1).start()
        db = world.run(world.result(world.host("web").launch_sync(quorate.sync.connect, "quorate://node-1:6379")))
    assert not db._loop.is_closed
    assert id(db) not in Fixtures(is_empty=True).clients


def test_a_search_that_was_cut_does_not_hold():
    card = twice(lambda db: db.increment("n"), runs=3)
    expect(card, "unknown", "cut after 3 runs")
    assert "held" not in str(card)


@pytest.mark.parametrize("others", [[], [lambda: 302]], ids=["alone", "beside a refused request"])
def test_a_request_without_a_rival_does_not_hold(others):
    def add(db):
        db.put("n", int(db.get("n") or 0) + 1)

    expect(race(add, *others), "unknown", "nothing has raced with request 1")


def test_a_request_that_only_sleeps_is_a_rival():
    expect(race(lambda db: db.increment("n"), lambda: time.sleep(1)), "held")


def test_a_replay_does_not_speak_for_the_other_schedules():
    def add(db):
        db.put("n", int(db.get("n") or 0) + 1)

    expect(twice(add, schedule="1x4,2x4"), "held", "left out all schedules but this one")


def test_an_escape_counts_although_the_code_catches_its_error():
    with socket.create_server(("127.0.0.1", 0)) as server:

        def request(db):
            db.increment("n")
            with contextlib.suppress(Exception):
                socket.create_connection(server.getsockname())

        expect(twice(request), "unknown", "connects to 127.0.0.1")


def test_wrong_arguments_are_explained():
    for call, message in [
        (race, "one to three"),
        (lambda: race(print, print, print, print), "one to three"),
        (lambda: race(None), "plain function"),
        (lambda: crash(asyncio.sleep), "plain function"),
        (lambda: race(print, ignore="mail"), "list of patterns"),
        (lambda: race(print, ignore=["*"]), "needs an invariant"),
        (lambda: race(print, invariant=True), "must be a function"),
        (lambda: race(print, runs=0), "at least 1"),
        (lambda: race(print, schedule="crash@1"), "must look like"),
        (lambda: crash(print, schedule="drop@1"), "needs an invariant"),
    ]:
        with pytest.raises(UsageError, match=message):
            call()


@long
@pytest.mark.parametrize(
    ("options", "verdict"),
    [
        ({"clause": "FOR UPDATE"}, "held"),
        ({"level": "repeatable read"}, "held"),
        ({"level": None, "begin": "BEGIN IMMEDIATE"}, "held"),
        ({"level": None, "begin": "SELECT 1"}, "refuted"),
    ],
)
def test_the_isolation_of_the_application_decides(connect, options, verdict):
    expect(twice(partial(sell, connect, **options)), verdict)


@long
def test_a_schedule_replays_its_run(connect):
    [found] = twice(partial(sell, connect)).refuted.values()
    assert list(twice(partial(sell, connect), schedule=found.schedule).refuted.values()) == [found]


@long
def test_times_tokens_and_ids_do_not_refute(connect):
    def request():
        with connect(isolation_level=None) as query:
            [(first,)] = query(
                "INSERT INTO sales (note) VALUES (?) RETURNING id", f"{secrets.token_hex()} {time.time()}"
            )
            return query("INSERT INTO sales (note) VALUES (?) RETURNING id", f"after {first}")

    expect(twice(request), "held", "of a run in sales.at, sales.note", "not compared in sales.luck")


@long
@pytest.mark.parametrize("guard", ["none", "lock", "transaction", "polling", "threading"])
def test_keys_and_their_guards(quorate_db, guard):
    db, mutex = quorate_db, threading.Lock()
    db.put("n", 5)
    db.execute("HSET", "other", "a", "b")

    def add(store=db):
        store.put("n", store.get("n", int) + 1)

    def request():
        if guard == "transaction":
            db.run(add)
        elif guard == "polling":
            while not db.execute("SET", "busy", 1, "NX"):
                time.sleep(0.05)
            add()
            db.delete("busy")
        else:
            with {"lock": db.lock("n"), "threading": mutex}.get(guard, contextlib.nullcontext()):
                add()

    card = twice(request, invariant=lambda: db.get("n") == b"7" and db.execute("HLEN", "other") == 1)
    expect(card, {"none": "refuted", "threading": "unknown"}.get(guard, "held"))


@long
def test_what_proves_nothing_is_unknown(quorate_db, tmp_path):
    queue, app = quorate_db.queue("q"), quorate.App(directory=tmp_path)

    async def write():
        await app.db.put("n", 1)

    def hidden(function):
        def request(db):
            db.increment("n")
            with contextlib.suppress(Exception):
                function()

        return request

    one, other = socket.socketpair()
    with one, other:
        for request, words in [
            (lambda: 1 / 0, "fails in every run"),
            (lambda db: db.get("n"), "no run has written"),
            (hidden(lambda: queue.put(1)), "another process has opened"),
            (hidden(lambda: one.send(b"x")), "real connection"),
            (hidden(lambda: (tmp_path / "file").write_text("x")), "share this file"),
            (hidden(lambda: asyncio.run(write())), "awaits the client"),
            (hidden(tmp_path.rmdir), "changes or locks a file"),
            (hidden(create_engine("sqlite://").connect), "not in Quorate"),
            (hidden(partial(Session().execute, select(1))), "shares a model or a session"),
            (hidden(threading.Event().wait), "does not end"),
            (hidden(partial(os._exit, 3)), "status 3"),
        ]:
            expect(twice(request), "unknown", words)
    assert not list(tmp_path.iterdir())


@long
@pytest.mark.parametrize("how", ["mock", "thread", "queue"])
def test_a_repeated_call_refutes_although_the_keys_are_right(how):
    charge = mock.Mock(name="charge")

    def pay(db):
        if not db.get("paid"):
            {"mock": charge, "thread": threading.Thread(target=charge).start, "queue": partial(db.queue("q").put, 1)}[
                how
            ]()
            db.put("paid", 1)

    expect(twice(pay), "refuted", "jobs=2" if how == "queue" else "mock charge: 1 too many")


@long
@pytest.mark.parametrize(("key", "verdict"), [(secrets.token_hex, "refuted"), (lambda: "order 1", "held")])
def test_a_retry_after_a_crash_needs_a_key(connect, key, verdict):
    def pay():
        with connect() as query:
            if query("UPDATE stock SET n = 4 WHERE n = 5 RETURNING n"):
                bank.charge(key())

    card = crash(pay, retry=True, outside={f"{__name__}.bank": Bank}, invariant=lambda bank: len(bank.charges) == 1)
    expect(card, verdict)
    assert verdict == "refuted" or card.faults == {"crash": 4, "drop": 2, "refuse": 1}
