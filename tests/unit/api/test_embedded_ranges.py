"""Keyspaces in ranges in an embedded store, through the synchronous API."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from rich.console import Console

import quorate.sync
from quorate.cli.cluster import _show_keyspaces
from quorate.kernel.errors import ConfigError, Conflict, Refused, UsageError

pytestmark = [pytest.mark.real, pytest.mark.slow]

RANGES = {"placement": {"by": "range"}}


@pytest.fixture
def db():
    with quorate.sync.open(":memory:", keyspaces={"shop": RANGES, "copy": RANGES}) as opened:
        yield opened


def test_save_and_restore(db, tmp_path):
    shop, copy, file = db.ranges("shop"), db.ranges("copy"), str(tmp_path / "full")
    shop.run(lambda tx: tx.put("a", 1, ttl=3_600))
    assert quorate.sync.save_backup(shop, file) == quorate.sync.restore_backup(copy, [file])
    assert dict(copy.scan()) == {b"a": b"1"}
    for files, until, text in [
        ([file], None, "the key b'a'"),
        ([file], datetime(2001, 2, 3, tzinfo=UTC), "2001-02-03"),
        (file, None, "must be a list"),
    ]:
        with pytest.raises(UsageError, match=text):
            quorate.sync.restore_backup(copy, files, until=until)


def test_functions_that_would_run_after_the_commit_are_refused(db):
    async def coroutine(tx):
        tx.put("a", 1)

    async def generator(tx):
        yield tx.put("a", 1)

    for target in (db, db.ranges("shop")):
        for body in (coroutine, generator, lambda tx: (one for one in [tx.put("a", 1)])):
            with pytest.raises(UsageError, match="after the commit"):
                target.run(body)
        with target.transaction() as tx, pytest.raises(UsageError, match="asynchronous"):
            quorate.transactional(coroutine)(tx)
        assert target.get("a") is None


def test_a_transaction_that_only_reads_releases_its_locks_and_is_checked_if_strict(db):
    shop = db.ranges("shop")
    shop.run(lambda tx: tx.get("a", lock=True))
    shop.run(lambda tx: (tx.get("a"), shop.put("a", 1)), retry_for=0)
    with pytest.raises(Conflict):
        shop.run(lambda tx: (tx.get("a"), shop.put("a", 2)), isolation="strict-serializable", retry_for=0)


def test_to_arrow_names_a_key_that_is_not_text(db):
    shop = db.ranges("shop")
    shop.run(lambda tx: (tx.put("a", "é"), tx.put("b", b"\xff")))
    with pytest.raises(UsageError, match="b'b' or its value"):
        shop.to_arrow(text=True).read_all()


def test_status_shows_the_counters_of_ranges(db, capsys):
    db.ranges("shop").put("a", 1)
    counters = db._inner.node.keyspaces["shop"].counters()
    shop = {"name": "shop", "design": "", "conflicts": "", "consistency": "", "counters": counters}
    _show_keyspaces(Console(), [{"node": 1, "keyspaces": [shop]}])
    titles, row = map(str.split, capsys.readouterr().out.splitlines()[2:])
    assert dict(zip(titles, row, strict=True))["led"] == "1"


@pytest.mark.parametrize(
    ("keyspaces", "text"),
    [("shop.toml", "tomllib"), ({"shop": RANGES | {"indexes": {"i": {"field": "$.a", "kind": "local"}}}}, "without")],
)
def test_wrong_declarations_are_refused(keyspaces, text):
    with pytest.raises(ConfigError, match=text):
        quorate.sync.open(":memory:", keyspaces=keyspaces)


@pytest.mark.parametrize("place", ["quorate://:secret@127.0.0.1:1", Path("redis://127.0.0.1:1"), "data"])
def test_a_cluster_is_not_opened_as_a_new_empty_store(place, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data/node-1").mkdir(parents=True)
    (tmp_path / "data/node-1/identity.json").touch()
    with pytest.raises(UsageError, match="use connect") as refusal:
        quorate.sync.open(place)
    assert "secret" not in str(refusal.value)
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["data", "identity.json", "node-1"]


def test_a_move_into_the_wrong_keyspace_names_the_cause():
    ranges = {"placement": {"by": "range"}}
    keyspaces = {"users": ranges, "orders": {**ranges, "prefix": "order:", "move_in": True}}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db:
        for name, text in (("order:", "only orders"), ("users", "already has its keys")):
            with pytest.raises(Refused, match=text):
                quorate.sync.move_keys(db, name)
