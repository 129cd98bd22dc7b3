"""An effect that a test keeps in memory counts like the real one."""

import sys
import threading
from functools import partial
from types import SimpleNamespace
from unittest import mock

import httpx
import pytest
import requests

from quorate.lab.prove import race
from quorate.lab.prove.forks import NoVerdict, in_child, in_grandchild
from tests.searches import search

pytestmark = [pytest.mark.slow, pytest.mark.real]

URL = "http://127.0.0.1/charges"


class SimpleCache:
    """Has the interface and the storage of the class of cachelib."""

    def __init__(self):
        self._cache = {}

    def get(self, key):
        return self._cache.get(key, (0, 0))[1]

    def set(self, key, value):
        self._cache[key] = (0, value)

    def inc(self, key):
        self.set(key, self.get(key) + 1)

    has = add = dec = delete = clear = None


def instance_of_a_mock(_monkeypatch):
    gateway = mock.MagicMock(name="Gateway")()
    return gateway.charge, "mock Gateway"


def transport_of_httpx(_monkeypatch):
    client = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    return partial(client.post, URL), "mock 127.0.0.1"


def adapter_of_requests(monkeypatch):
    monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", lambda *_, **__: requests.Response())
    return partial(requests.post, URL), "mock 127.0.0.1"


def suppressed_mail(monkeypatch):
    class Connection:
        def send(self, message):
            """Drop it, as Flask-Mail does in tests."""

    monkeypatch.setitem(sys.modules, "flask_mail", SimpleNamespace(Connection=Connection))
    message = SimpleNamespace(send_to={"ann@example.com"}, subject="Paid", body="Thanks", html=None)
    return lambda: Connection().send(message), "mail"


def simple_cache(monkeypatch):
    monkeypatch.setitem(sys.modules, "cachelib", SimpleNamespace(SimpleCache=SimpleCache))
    cache = SimpleCache()
    return lambda: cache.inc("payments"), "cache payments"


DOUBLES = [instance_of_a_mock, transport_of_httpx, adapter_of_requests, suppressed_mail, simple_cache]


@pytest.mark.parametrize("double", DOUBLES)
def test_an_effect_that_happens_twice_refutes(monkeypatch, double):
    effect, subject = double(monkeypatch)

    def pay(db):
        if not db.get("paid"):
            effect()
            db.put("paid", 1)

    card = race(pay, pay)

    assert card.verdict == "refuted", str(card)
    assert f"{subject}: " in card.summary()


@pytest.mark.parametrize("double", search(DOUBLES, quick_count=1))
def test_effects_may_happen_in_any_order(monkeypatch, double):
    effect, _ = double(monkeypatch)

    def pay(db):
        effect()
        db.put("paid", 1)

    assert race(pay, pay).verdict == "held"


def test_a_child_that_waits_for_an_inherited_lock_ends_and_shows_where(capfd):
    lock = threading.Lock()

    def search_with_lock():
        in_grandchild(bool, timeout_s=1)
        lock.acquire()

    with lock, pytest.raises(NoVerdict, match="s of real time"):
        in_child(search_with_lock, timeout_s=0)

    assert "in search_with_lock" in capfd.readouterr().err
