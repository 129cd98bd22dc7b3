"""A change of keyspaces between two starts of an embedded store keeps its keys readable, or is refused."""

import asyncio
import shutil

import pytest

import quorate
from quorate.api import Member
from quorate.kernel.errors import ConfigError, Corrupt
from quorate.node import backups
from quorate.node.process.running import serve_real
from quorate.node.server import Config, Listen, to_keyspaces

pytestmark = [pytest.mark.real, pytest.mark.slow]

KINDS = {
    "raft": {},
    "ranges": {"placement": {"by": "range"}},
    "leaderless": {"replication": {"by": "leaderless"}},
    "multi-leader": {"replication": {"by": "multi-leader"}},
}
PARTS = ["ranges", "leaderless", "multi-leader"]


def orders(kind, name="orders", **table):
    return {name: KINDS[kind] | {"prefix": "order:"} | table}


def run(path, keyspaces, *commands, killed_into=None, **options):
    """Run commands. `killed_into` gets the files as they are before the last checkpoint."""

    async def main():
        async with quorate.open(path, keyspaces=keyspaces, **options) as db:
            replies = [await db.execute(*command.split()) for command in commands]
            if killed_into:
                shutil.copytree(path, killed_into)
            return replies

    return asyncio.run(main())


def forget_record(path):
    """Make a directory look like one of a release that recorded no routes."""
    (path / "routing.json").unlink(missing_ok=True)


@pytest.mark.parametrize("kind", PARTS)
def test_a_prefix_over_keys_is_refused_also_if_they_are_only_in_the_log(tmp_path, kind):
    run(tmp_path / "clean", {}, "MSET order:1 a order:2 b order:3 c other d", "DEL order:1", killed_into=tmp_path / "k")
    for path in (tmp_path / "clean", tmp_path / "k"):
        for _attempt in range(2):
            with pytest.raises(ConfigError, match=r"keyspaces\.orders: .* 2 keys, such as 'order:2'\. Go back"):
                run(path, orders(kind))
        assert [one.name for one in (path / "state").iterdir()] == ["group-1"]
        assert run(path, {}, "GET order:2") == [b"b"]


@pytest.mark.parametrize("kind", ["ranges", "leaderless"])
def test_no_change_hides_the_keys_of_a_keyspace(tmp_path, kind):
    run(tmp_path / "clean", orders(kind), "SET order:1 a", "SET order:2 b", "DEL order:1", killed_into=tmp_path / "k")
    changes = [
        {},
        orders(kind, "renamed"),
        orders(kind, database=3),
        *(orders(kind, prefix=prefix) for prefix in ("", "order", "order:2", "o:")),
        *(orders(other) for other in KINDS if other != kind),
        orders(kind, prefix="order:1") | orders("ranges", "nested", prefix="order:2"),
    ]
    for path in (tmp_path / "clean", tmp_path / "k"):
        for keyspaces in changes:
            with pytest.raises(ConfigError, match=r"keyspaces\.orders: .* 1 key, such as 'order:2'"):
                run(path, keyspaces)
        assert run(path, orders(kind), "GET order:2") == [b"b"]


def test_changes_over_no_keys_are_accepted(tmp_path):
    run(tmp_path, {}, "SET other kept", "SET order:expired 1 PX 1")
    for keyspaces in (orders("ranges"), orders("leaderless"), orders("leaderless", prefix="o"), orders("raft"), {}):
        if keyspaces == orders("leaderless", prefix="o"):
            with pytest.raises(ConfigError, match="'other'"):
                run(tmp_path, keyspaces)
            keyspaces["orders"]["prefix"] = "or"
        assert run(tmp_path, keyspaces, "SET order:1 a", "DEL order:1", "GET other")[1:] == [1, b"kept"]


def test_a_name_on_raft_keeps_its_keys_and_may_be_removed(tmp_path):
    run(tmp_path, {}, "SET order:1 a")
    run(tmp_path, orders("raft"))
    for keyspaces in (orders("raft", prefix="o:"), orders("raft", database=2), orders("leaderless", prefix="")):
        with pytest.raises(ConfigError, match="1 key, such as 'order:1'"):
            run(tmp_path, keyspaces)
    assert run(tmp_path, {}, "GET order:1") == [b"a"]


def test_the_keys_of_services_count(tmp_path):
    async def main():
        async with quorate.open(tmp_path) as db:
            await db.queue("mail").put("hello")

    asyncio.run(main())
    for table in ({"prefix": "q"}, {"prefix": "quorate:queue:"}, {"prefix": "", "database": 0}):
        with pytest.raises(ConfigError, match="such as 'quorate:"):
            run(tmp_path, orders("ranges", **table))


def test_a_rule_that_cannot_read_the_cells_is_refused(tmp_path):
    run(tmp_path, orders("leaderless", conflicts="siblings"), "SET order:1 a")
    with pytest.raises(ConfigError, match=r"keyspaces\.orders"):
        run(tmp_path, orders("leaderless"))
    assert run(tmp_path, orders("leaderless", conflicts="siblings"), "GET order:1") == [b"a"]


@pytest.mark.parametrize("kind", ["ranges", "leaderless"])
def test_a_keyspace_is_removed_on_purpose_and_comes_back(tmp_path, kind):
    run(tmp_path, orders(kind), "SET order:1 a")
    assert run(tmp_path, {}, "GET order:1", allow_hidden_keys=["orders"]) == [None]
    assert run(tmp_path, {}, "GET order:1") == [None]
    assert run(tmp_path, orders(kind), "GET order:1") == [b"a"]


def test_keys_that_an_earlier_release_hid_are_reported_and_can_be_reached(tmp_path, caplog):
    run(tmp_path, {}, "SET order:1 old")
    run(tmp_path, orders("ranges"), "SET order:2 new", allow_hidden_keys=["orders"])
    forget_record(tmp_path)
    for _start in range(2):
        caplog.clear()
        assert run(tmp_path, orders("ranges"), "GET order:2") == [b"new"]
        assert "hides 1 key, such as 'order:1'" in caplog.text
    by_name = orders("ranges", prefix="")
    assert run(tmp_path, by_name, "GETDEL order:1", allow_hidden_keys=["orders"]) == [b"old"]
    caplog.clear()
    assert run(tmp_path, orders("ranges"), "GET order:2") == [b"new"]
    assert "hides" not in caplog.text


@pytest.mark.parametrize("kind", ["ranges", "leaderless"])
def test_without_a_record_the_log_shows_what_has_changed_since_the_last_run(tmp_path, kind, caplog):
    run(tmp_path, orders(kind), "SET order:1 a", "SET orders b")
    forget_record(tmp_path)
    for keyspaces in ({}, orders(kind, "renamed"), orders(kind, prefix="order")):
        with pytest.raises(ConfigError, match="1 key"):
            run(tmp_path, keyspaces)
    run(tmp_path, orders(kind))
    run(tmp_path, {}, allow_hidden_keys=["orders"])
    forget_record(tmp_path)
    for _start in range(2):
        caplog.clear()
        run(tmp_path, {})
        assert "no longer declared as it was stored, which hides 1 key" in caplog.text


def test_a_damaged_record_names_the_remedy(tmp_path):
    run(tmp_path, orders("ranges"), "SET order:1 a")
    (tmp_path / "routing.json").write_bytes(b'{"served": \xff')
    with pytest.raises(Corrupt, match=r"routing\.json is damaged .* Remove it"):
        run(tmp_path, orders("ranges"))
    forget_record(tmp_path)
    assert run(tmp_path, orders("ranges"), "GET order:1") == [b"a"]


def test_a_restore_into_other_routes_is_refused_and_leaves_nothing(tmp_path):
    async def main():
        repository = backups.Repository(backups.open_objects(str(tmp_path / "backups")))
        options = {"redis": "127.0.0.1:0", "admin_password": "secret", "ready_timeout": 120}
        peers = {1: "127.0.0.1:0"}
        async with quorate.join(tmp_path / "old", name="c", node=1, peers=peers, keyspaces=saved, **options) as old:
            await old.execute("SET", "order:1", "a")
            await old.execute("SET", "cart:1", "b")
            async with quorate.connect(f"quorate://{old.server.redis_address}", user="admin", password="secret") as db:
                await backups.Archiver(db.executor, repository, print).create()
        timeline = backups.Timeline(repository)

        async def restore(keyspaces):
            alone = Listen(peer="", redis="", http="")
            config = Config(1, str(tmp_path / "new"), peers, listen=alone, keyspaces=to_keyspaces(keyspaces))
            await backups.restore(timeline, timeline.latest(), [config], print)
            return config

        with pytest.raises(ConfigError, match="saved under prefix 'order:'"):
            await restore(orders("ranges", prefix="o:"))
        with pytest.raises(ConfigError, match="such as 'cart:1'"):
            await restore(saved | orders("leaderless", "carts", prefix="cart:"))
        async with Member(await serve_real(await restore(saved | orders("leaderless", "new", prefix="n:")))) as new:
            assert [await new.execute("GET", key) for key in ("order:1", "cart:1")] == [b"a", b"b"]

    saved = orders("ranges")
    asyncio.run(main())
