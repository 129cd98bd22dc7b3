"""Idempotency keys, caches, rate limits, configuration, flags and cells without asyncio."""

import queue
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent

import quorate
import quorate.sync
from quorate.resilience import Policy
from quorate.services import FlagRule
from quorate.services.openfeature import QuorateProvider
from quorate.sync import SyncDatabase

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.fixture(scope="module")
def db() -> Iterator[SyncDatabase]:
    with quorate.sync.open(":memory:") as opened:
        yield opened


def test_plain_functions_may_call_each_other(db: SyncDatabase) -> None:
    @db.cached("depth:{n}")
    def depth(n: int) -> int:
        return n and depth(n - 1) + 1

    @db.once("k", ignore=["n"])
    def book(n: int) -> int:
        db.once_transaction().execute("INCR", "booked")
        return depth(n)

    assert [book(40), book(1), db.get("booked")] == [40, 40, b"1"]


def test_limits_and_settings(db: SyncDatabase) -> None:
    @dataclass
    class Settings:
        limit: int = 5

    settings = db.config("shop", Settings)
    settings.change(limit=0, if_version=settings.version)
    assert next(iter(settings)) == settings.now == Settings(0)
    policy = Policy(rate=db.rate_limit("api", 1, per="1h"), fallback=-1)
    assert [policy.call_sync(int), policy.call_sync(int)][1] == -1


def test_a_customer_larger_than_a_transaction_is_moved(db: SyncDatabase) -> None:
    cells = db.cells({name: quorate.open(":memory:") for name in "ab"})
    for key in "xyz":
        cells.run("ann", lambda tx, key=key: tx.put(key, key * 700_000))
    for cell in "ab":
        cells.move("ann", to=cell)
        assert cells.run("ann", lambda tx: [len(tx.get(key)) for key in "xyz"]) == [700_000] * 3


def test_openfeature_gets_values_reasons_and_events(db: SyncDatabase, request: pytest.FixtureRequest) -> None:
    flags, client, events = db.flags(), api.get_client(), queue.Queue()
    request.addfinalizer(api.shutdown)
    api.set_provider_and_wait(QuorateProvider(flags))
    for event in ProviderEvent:
        client.add_handler(event, lambda _, event=event: events.put(event.name.removeprefix("PROVIDER_")))
    assert events.get(timeout=10) == "READY"
    flags.set("size", 1, FlagRule(2, {"subject": ["ann"], "plan": ["pro"]}))
    assert events.get(timeout=10) == "CONFIGURATION_CHANGED"
    db.put("quorate:flags:{default}", '{"size": 3}')
    assert events.get(timeout=10) == "STALE"
    for details, expected in [
        (client.get_integer_details("size", 0, EvaluationContext("ann", {"plan": "pro"})), (2, "TARGETING_MATCH")),
        (client.get_float_details("size", 0.0), (1.0, "DEFAULT")),
        (client.get_boolean_details("size", default_value=False), (False, "TYPE_MISMATCH")),
        (client.get_object_details("other", {}), ({}, "FLAG_NOT_FOUND")),
    ]:
        assert (details.value, (details.error_code or details.reason).name) == expected
    flags.delete("size")
    assert {events.get(timeout=10), events.get(timeout=10)} == {"READY", "CONFIGURATION_CHANGED"}
    flags.set("sizes", [1])
    assert client.get_object_value("sizes", {}) == [1]
