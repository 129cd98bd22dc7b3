"""Imports and exports while nodes fail, the command is interrupted, and keys change."""

import asyncio
import contextlib
import io
import random
import threading
from types import SimpleNamespace

import pytest

from quorate.client import encode_request
from quorate.kernel import seconds
from quorate.kernel.errors import Corrupt, TooLarge
from quorate.node.server import Keyspace, Placement, Replication
from quorate.node.store import Limits
from quorate.node.store.commands import pieces as commands
from quorate.node.transfer import comparison, follower, pieces, staging
from quorate.node.transfer.cluster import Cluster
from quorate.node.transfer.expiries import Expiries
from quorate.node.transfer.exporter import Exporter
from quorate.node.transfer.importer import Importer, open_file
from quorate.node.transfer.json_lines import JsonWriter
from quorate.node.transfer.pieces import Name, Options, Piece, pieces_of
from quorate.node.transfer.rdb_files import RdbWriter
from quorate.node.transfer.redis_source import Changes, Position
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Dates, Names
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env
from tests.searches import search
from tests.sim.test_eviction import admin_of

pytestmark = pytest.mark.slow

KEYSPACES = {
    "shop": Keyspace(Placement("range"), database=0, prefix="s:"),
    "cold": Keyspace(replication=Replication("leaderless"), prefix="c:"),
    "named": Keyspace(Placement("range")),
    "carts": Keyspace(replication=Replication("leaderless")),
}
NUMBERS = [b"%d" % number for number in range(45)]
SCORED = [(one, int(one) % 7 - 3.0) for one in NUMBERS]
DATA = {
    **{Name(place, key): ("string", [key]) for place in (0, 3, "named", "carts") for key in (b"a", b"b\xff")},
    **{Name(0, prefix + b"list"): ("list", NUMBERS) for prefix in (b"", b"s:")},
    **{Name(0, prefix + b"hash"): ("hash", [(one, one) for one in NUMBERS]) for prefix in (b"", b"s:")},
    **{Name(0, prefix + b"zset"): ("zset", SCORED) for prefix in (b"", b"s:")},
    Name(0, b"c:a"): ("string", [b"1"]),
    Name("carts", b"set"): ("set", NUMBERS),
}


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_COUNT_MAX", 10)
    monkeypatch.setattr(commands, "_READ_COUNT_MAX", 20)


def simulate(seed, main, keyspaces=KEYSPACES, group_count=1):
    async def run():
        await asyncio.sleep(3)
        async with nodes.connect(env) as db, Cluster(db.executor) as cluster:
            with contextlib.closing(Report(env.clock.now, said.append, said.append)) as report:
                await main(nodes, db, cluster, report)

    said = []
    with World(seed) as world:
        nodes, env = SimCluster(world, node_count=3, keyspaces=keyspaces, group_count=group_count), make_env(world.lab)
        nodes.start()
        world.run(run(), timeout=seconds(600))
    return said


def content(file):
    found = {}
    for piece in open_file(io.BytesIO(file.getvalue()), "file", {}).pieces():
        found.setdefault(piece.name, (piece.kind, []))[1].extend(piece.elements)
    return {name: (kind, one if kind == "list" else sorted(one)) for name, (kind, one) in found.items()}


async def exported(cluster, report, kind):
    writer = kind(file := io.BytesIO())
    await (exporter := Exporter(cluster, report, writer)).export()
    writer.finish()
    exporter.check(open_file(io.BytesIO(file.getvalue()), "file", {}))
    return content(file)


async def copies(db, key):
    return {item.key async for item in db.scan(staging.staging_prefix(key))}


def source(*keys):
    writer = JsonWriter(file := io.BytesIO())
    for name, kind, expires_ms, elements in keys:
        for piece in pieces_of(name, kind, expires_ms, elements):
            writer.add(piece)
    writer.finish()
    return open_file(file, "file", {})


@pytest.mark.parametrize("seed", search(range(20), quick_count=3))
@pytest.mark.parametrize("key", [b"[k]*", b"s:k"])
def test_two_imports_at_once_never_mix_their_pieces(seed, key):
    values = [[b"%d-%d" % (side, number) for number in range(95)] for side in range(2)]

    async def main(_nodes, db, cluster, report):
        async def run(elements, delay_s):
            await asyncio.sleep(delay_s)
            await Importer(cluster, report, Options()).import_file(source((Name(0, key), "list", 0, elements)))

        await db.execute("DEL", key)
        await asyncio.gather(run(values[0], 0), run(values[1], random.Random(seed).random() ** 2 * 0.1))
        assert await db.execute("LRANGE", key, 0, -1) in values
        assert not await copies(db, key)

    (problem,) = [line for line in simulate(seed, main, group_count=2) if line.startswith("not copied")]
    assert "another import" in problem or "other data" in problem


@pytest.mark.parametrize("policy", ["volatile-ttl", "volatile-random", "volatile-lru"])
def test_an_unfinished_copy_is_not_evicted_before_its_key_would_be(policy):
    async def main(nodes, db, cluster, report):
        for number in range(40):
            await db.put(f"cached-{number}", bytes(2_000), ttl=7 * 86_400)
        await (await admin_of(nodes, nodes.leader()))(f"CONFIG SET maxmemory 100000 maxmemory-policy {policy}")
        await asyncio.sleep(2)
        elements = [b"%0200d" % number for number in range(300)]
        await Importer(cluster, report, Options()).import_file(source((Name(0, b"k"), "list", 0, elements)))
        assert (report.problem_count, await db.execute("LLEN", "k"), await db.execute("TTL", "k")) == (0, 300, -1)
        assert len([item async for item in db.scan("cached-")]) < 30

    simulate(1, main, {})


def test_a_key_that_was_not_written_but_is_equal_is_no_problem():
    async def main(_nodes, _db, cluster, report):
        for key in (b"k", b"other"):
            report.fail(Name(0, key), "another import has deleted its copy")
        await Importer(cluster, report, Options()).import_file(source((Name(0, b"k"), "string", 0, [b"v"])))
        assert list(report.failed) == [Name(0, b"other")]

    assert "note: database 0, key 'k' is equal in source and target after all" in simulate(1, main)


@pytest.mark.parametrize("has_long_value", [False, True])
@pytest.mark.parametrize("prefix", [b"", b"s:"])
def test_each_key_of_a_batch_gets_its_own_result(prefix, has_long_value):
    kinds = ["string", "list", "string", "string", "list", "string"]
    batch = [pieces.Piece(Name(0, prefix + b"%d" % at), kind, 0, [b"v"]) for at, kind in enumerate(kinds)]
    batch[5].elements = [bytes(Limits().value_bytes_max + 1 if has_long_value else 0)]

    async def main(_nodes, db, cluster, _report):
        for at in (2, 4):
            await db.put(batch[at].name.key, "mine")
        *results, last = await cluster.route(batch[0].name).keyspace.write(batch, replaces=False)
        assert results == [True, True, False, True, False]
        assert isinstance(last, TooLarge) if has_long_value else last is True
        found = [await db.get(batch[at].name.key) for at in (0, 2, 5)]
        assert found == [b"v", b"mine", None if has_long_value else b""]

    simulate(1, main)


def test_a_key_that_the_source_has_twice_is_named_only_if_its_values_differ():
    values = [(0, b"same", b"1"), (0, b"k", b"1"), (3, b"k", b"3"), (0, b"k", b"2"), (0, b"same", b"1")]

    async def main(_nodes, db, cluster, report):
        file = source(*((Name(place, key), "string", 0, [value]) for place, key, value in values))
        await Importer(cluster, report, Options(prunes=True)).import_file(file)
        assert (list(report.failed), await db.get("k")) == ([Name(0, b"k")], b"1")

    said = "\n".join(simulate(1, main))
    assert "the source has it twice" in said and "compared: 2 keys are equal" in said


@pytest.mark.parametrize("kept", [[], [(b"k", b"other")], [(b"k", b"value"), (b"more", b"value")]])
def test_an_export_fails_if_its_file_does_not_have_what_was_read(kept):
    async def main(_nodes, db, cluster, report):
        await db.put("k", b"value")
        await (exporter := Exporter(cluster, report, JsonWriter(io.BytesIO()))).export()
        exporter.check(source((Name(0, b"k"), "string", 0, [b"value"])))
        with pytest.raises(Corrupt, match="does not have the keys"):
            exporter.check(source(*((Name(0, key), "string", 0, [value]) for key, value in kept)))

    simulate(1, main)


def test_every_key_is_compared_and_pruning_spares_those_that_were_not_written(monkeypatch):
    monkeypatch.setattr(comparison, "_BATCH_COUNT", 3)
    writer = JsonWriter(file := io.BytesIO())
    for name, (kind, elements) in DATA.items():
        for piece in pieces_of(name, kind, 0, elements):
            writer.add(piece)
    writer.finish()
    changed = [b"a", b"zset", b"s:zset"]

    async def main(_nodes, db, cluster, report):
        for key in (*changed, b"other"):
            await db.put(key, "mine")
        await Importer(cluster, report, Options(prunes=True)).import_file(open_file(file, "file", {}))
        assert set(report.failed) == {Name(0, key) for key in changed}
        assert [await db.get(key) for key in (*changed, b"other")] == [b"mine", b"mine", b"mine", None]

    said = simulate(1, main)
    assert f"compared: {len(DATA) - len(changed)} keys are equal in source and target" in said
    assert "deleted 1 keys that the source does not have" in said


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_a_repeated_import_doubles_nothing_and_shows_no_half_key(seed):
    writer, rng = JsonWriter(file := io.BytesIO()), random.Random(seed)
    for name, (kind, elements) in DATA.items():
        for piece in pieces_of(name, kind, 0, elements):
            writer.add(piece)
    writer.finish()

    async def main(nodes, db, cluster, report):
        def start():
            source = open_file(io.BytesIO(file.getvalue()), "file", {})
            return asyncio.create_task(Importer(cluster, report, Options()).import_file(source))

        for key in (b"list", b"s:list", b"zset", b"s:zset"):
            await db.delete(key)
            running, others = start(), await copies(db, key)
            while not await copies(db, key) - others:
                assert not running.done()
            (host := rng.choice(nodes.hosts)).power_cut()
            host.restart()
            await asyncio.sleep(rng.random() * rng.choice([0.002, 0.05]))
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await asyncio.sleep(3)
            assert await db.execute("LLEN" if b"list" in key else "ZCARD", key) in (0, len(NUMBERS))
        running = start()
        await asyncio.sleep(rng.random() * 0.01)
        nodes.hosts[nodes.leader() - 1].power_cut()
        await running
        assert not [name async for page in cluster.names(0) for name in page if staging.STAGING_MARK in name.key]
        assert await exported(cluster, report, JsonWriter) == content(file)
        assert report.problem_count == 0

    simulate(seed, main)


@pytest.mark.parametrize("kind", [RdbWriter, JsonWriter])
def test_an_export_has_no_key_that_mixes_two_moments(kind):
    async def main(_nodes, db, cluster, report):
        for key in ("a", "busy", "rotated"):
            await db.execute("RPUSH", key, *NUMBERS)
        await db.put("quorate:sql:{shop}:head", "")
        keyspace, rotations = cluster.route(Name(0, b"a")).keyspace, {b"busy": 99, b"rotated": 2}
        read = keyspace.read

        async def read_after_a_change(keys, position=0):
            if position and rotations.get(keys[0]):
                rotations[keys[0]] -= 1
                await db.execute("LMOVE", keys[0], keys[0], "LEFT", "RIGHT")
            return await read(keys, position)

        keyspace.read = read_after_a_change
        found = await exported(cluster, report, kind)
        assert found == {Name(0, b"a"): ("list", NUMBERS), Name(0, b"rotated"): ("list", NUMBERS[2:] + NUMBERS[:2])}
        assert list(report.failed) == [Name(0, b"busy")]

    assert "quorate sql shop --export" in "".join(simulate(1, main))


def test_a_key_that_is_copied_again_skips_the_commands_that_its_copy_contains(monkeypatch):
    def encoded(text):
        return b"".join(encode_request(line.split()) for line in text.split(b";"))

    # The first command is not repeated. The copy is made after the next two, and the last one follows it.
    first, contained, later = encoded(b"SETEX n 100 1"), encoded(b"INCR n;INCR n"), encoded(b"INCRBY n 10")

    async def main(_nodes, db, cluster, report):
        async def info(_section):
            return {b"master_repl_offset": len(first)}

        async def dump_keys(_link, _db, keys, writer, is_placed):
            writer.add(Piece(Name(0, keys[0]), "string", 0, [b"3"]))
            changes.backlog.append(contained + later)
            return [len(first + contained)]

        monkeypatch.setattr(follower, "dump_keys", dump_keys)
        link = SimpleNamespace(info=info, login=SimpleNamespace(title="the source"))
        changes, stop = Changes(link, Position(b"", 0)), threading.Event()
        with contextlib.closing(changes.backlog), Names() as kept, Dates() as dates:
            changes.backlog.append(first)
            stop.set()
            following = follower.Follower(cluster, report, changes, link, Options(), kept, expiries=Expiries(dates, 0))
            await following.follow(stop, asyncio.Future())
        assert await db.get("n") == b"13"

    simulate(1, main)


def test_a_prefix_that_has_not_moved_yet_is_imported_and_exported():
    writer = RdbWriter(file := io.BytesIO())
    for key in b"abcd":
        for piece in pieces_of(Name(0, b"s:%c" % key), "list", 0, NUMBERS[:11]):
            writer.add(piece)
    writer.finish()

    async def main(_nodes, _db, cluster, report):
        await Importer(cluster, report, Options()).import_file(open_file(file, "file", {}))
        assert await exported(cluster, report, RdbWriter) == content(file)

    simulate(1, main, {"shop": Keyspace(Placement("range"), prefix="s:", move_in=True)}, group_count=2)


def test_an_sql_database_that_moves_into_ranges_is_neither_pruned_nor_exported_as_keys():
    async def main(_nodes, db, cluster, report):
        await db.put("quorate:sql:{app}:head", "x")
        assert await exported(cluster, report, JsonWriter) == {}
        assert cluster.is_service_key(Name(0, b"quorate:sql:{app}:head"))

    said = simulate(1, main, {"tables": Keyspace(Placement("range"), prefix="quorate:sql:{app}:", move_in=True)})
    assert any("quorate sql app --export" in line for line in said)


def test_pruning_spares_sql_tables_in_ranges():
    async def main(_nodes, db, cluster, report):
        for key in ("s:sql:schema", "s:old", "sql:old"):
            await db.put(key, "x")
        source = open_file(io.BytesIO(b'{"type": "string", "db": 0, "key": "new", "value": ""}'), "file", {})
        await Importer(cluster, report, Options(prunes=True)).import_file(source)
        assert [await db.get(key) for key in ("s:sql:schema", "s:old", "sql:old")] == [b"x", None, None]

    simulate(1, main)


@pytest.mark.parametrize("prefix", ["", "s:"])
def test_a_follower_that_is_killed_before_it_copies_again_leaves_no_key_without_its_expiry(monkeypatch, prefix):
    """A node crashes meanwhile. Only the key that has expired too early needs a copy."""

    async def main(nodes, db, cluster, report):
        now_ms = db.executor.env.clock.wall_ns() // 1_000_000
        lines = f"""HSET @late a 1; PEXPIREAT @late {now_ms - 5_000}; HSET @late b 2; SADD @live a;
            PEXPIREAT @live {now_ms + 500_000}; SADD @live b; RENAME @live @renamed; SUNIONSTORE @lasting @renamed"""
        whole, cut = (
            b"".join(encode_request(line.replace("@", prefix).encode().split()) for line in text.split(";"))
            for text in (lines, "MULTI; INCR @counter")
        )

        async def info(_section):
            return {b"master_repl_offset": len(whole)}

        async def dump_keys(_link, _db, keys, _writer, is_placed):
            assert keys == [f"{prefix}late".encode()]
            raise InterruptedError

        monkeypatch.setattr(follower, "dump_keys", dump_keys)
        changes = Changes(link := SimpleNamespace(info=info), Position(b"", 0))
        with contextlib.closing(changes.backlog), Names() as kept, Dates() as dates:
            changes.backlog.append(whole + cut)
            asyncio.get_running_loop().call_later(0.001, nodes.hosts[nodes.leader() - 1].crash)
            following = follower.Follower(cluster, report, changes, link, Options(), kept, expiries=Expiries(dates, 0))
            with pytest.raises(InterruptedError):
                await following.follow(threading.Event(), asyncio.Future())
        found = [await db.execute("PEXPIRETIME", prefix + key) for key in ("late", "counter", "renamed", "lasting")]
        assert found == [-2, -2, now_ms + 500_000, -1]

    simulate(1, main)


def test_keys_in_ranges_are_deleted_although_one_command_may_not_read_them_all(monkeypatch):
    """A follower deletes a hundred keys at once before it copies them again."""

    async def main(_nodes, db, cluster, _report):
        keys = [b"s:%d" % number for number in range(5)]
        for key in keys:
            await db.put(key, bytes(400))
        with pytest.raises(TooLarge):
            await db.execute("DEL", *keys)
        await cluster.delete(Name(0, key) for key in keys)
        assert await db.execute("EXISTS", *keys) == 0

    monkeypatch.setattr("quorate.node.server.ranges.gateway.READ_BYTES_MAX", 1_000)
    simulate(1, main)
