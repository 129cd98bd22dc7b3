"""What the whole public API has in common: the forms of time spans, and where errors are imported from."""

import importlib
import inspect
from datetime import timedelta

import pytest

import quorate
import quorate.sync
from quorate import resilience
from quorate.kernel import errors, parse_span

PACKAGES = ["", ".sync", ".api", ".client", ".services", ".services.workflows", ".resilience", ".sql"]
# Numbers that are not spans. Names that end in `_s` or `_at` state their unit, and are not for applications.
OTHERS = {"args", "share", "per_second", "hedge", "tolerance", "value", "low", "high", "now", "least", "_remaining"}
# The library passes these to hooks and results, or they follow sqlite3.
REPORTED = {"patience", "elapsed", "retry_after", "Clock.sleep", "Policy.emit", "Connection.backup"}


def exported():
    for package in PACKAGES:
        module = importlib.import_module("quorate" + package)
        yield from (getattr(module, name) for name in module.__all__)


def test_every_argument_that_takes_seconds_takes_the_other_forms():
    functions = {one for one in exported() if inspect.isfunction(one)}
    for cls in filter(inspect.isclass, exported()):
        members = inspect.getmembers(cls, inspect.isfunction)
        functions |= {one for name, one in members if name == "__init__" or not name.startswith("_")}
    spans = {
        (one.__qualname__, name): "timedelta" in str(parameter.annotation)
        for one in functions
        if str(one.__module__).startswith("quorate") and not one.__module__.startswith("quorate.deprecated")
        for name, parameter in inspect.signature(one).parameters.items()
        if "float" in str(parameter.annotation) and not name.endswith(("_s", "_at"))
        if not {name, one.__qualname__} & (OTHERS | REPORTED)
    }
    assert len(spans) > 40
    assert [place for place, is_complete in spans.items() if not is_complete] == []


def test_the_forms_mean_the_same():
    assert [parse_span(span, "x") for span in (90, "90s", "1.5m", "90000ms", timedelta(seconds=90))] == [90] * 5
    for wrong in ("90", "-1s", "1 week", None, b"1s"):
        with pytest.raises(quorate.UsageError, match="lease must be"):
            parse_span(wrong, "lease")


@pytest.mark.real
@pytest.mark.parametrize("span", ["2m", timedelta(minutes=2)])
def test_the_forms_reach_the_code_behind_the_signatures(span):
    breaker, limit = resilience.Breaker(window=span, pause=span), resilience.Adaptive(wait=span)
    policy = resilience.Policy(timeout=span, wait_min=span, wait_max=span, rate=resilience.Rate(1, wait=span))
    assert {breaker.window, breaker.pause, limit.wait, policy.timeout} == {120}
    with resilience.deadline(span):
        assert 0 < resilience.remaining() <= 120
    with quorate.sync.open(":memory:", keyspaces={"s": {"prefix": "s:", "placement": {"by": "range"}}}) as db:
        shop = db.ranges("s")
        db.put("a", 1, ttl=span)
        shop.put("a", 1, ttl=span)
        shop.run(lambda tx: tx.put("b", 1, ttl=span), retry_for=span)
        assert all(2 < db.execute("TTL", key) <= 120 for key in ("a", "s:a", "s:b"))
        assert shop.get("none", staleness=span) is None
        assert next(shop.feed(shop.now(), poll=span)).writes == {}
        for lock in (db.lock("l", lease=span), db.semaphore("m", 2, lease=span), db.leadership("n", "me", lease=span)):
            assert lock._inner.lease == 120
        db.stop_workers(span)


def test_all_errors_can_be_imported_from_the_package():
    """Those of SQL have the names that PEP 249 requires, such as Error and Warning, and stay in `quorate.sql`."""
    classes = [one for one in (*exported(), *vars(errors).values()) if inspect.isclass(one)]
    found = {one for one in classes if issubclass(one, Exception) and ".sql" not in one.__module__}
    assert len(found) > 40
    for error in found:
        assert getattr(quorate, error.__name__) is getattr(quorate.sync, error.__name__) is error
