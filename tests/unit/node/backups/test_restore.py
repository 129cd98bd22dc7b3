"""A restore to real directories has every kind of keyspace, and a failed one leaves nothing."""

import asyncio
import time
from pathlib import Path

import pytest

import quorate
from quorate.api import Member
from quorate.client import move_keys
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node import backups
from quorate.node.backups.founding import _group_digest
from quorate.node.process.running import serve_real
from quorate.node.server import SYSTEM_DB, open_state
from quorate.node.store import MemoryBase, etcd
from quorate.postgresql.record import Record, encode_record

KEYSPACES = {
    "shop": {"placement": {"by": "range"}, "indexes": {"by-size": {"field": "size"}}},
    "carts": {"replication": {"by": "leaderless"}},
    "notes": {"replication": {"by": "multi-leader"}},
}


@pytest.mark.real
@pytest.mark.slow
def test_a_restore_says_that_the_cluster_ran_a_postgresql_which_no_backup_had_yet(tmp_path):
    async def report_of_a_restore():
        repository, lines = backups.Repository(backups.open_objects(str(tmp_path / "backups"))), []
        options = {"redis": "127.0.0.1:0", "admin_password": "secret", "ready_timeout": 120}
        async with quorate.join(tmp_path / "old", name="old", node=7, peers={7: "127.0.0.1:0"}, **options) as old:
            url = f"quorate://{old.server.redis_address}"
            async with quorate.connect(url, user="admin", password="secret") as db:
                # Without a system identifier, no backup asks for it. That stands for the log after the last backup.
                await old.node.postgresql.put(encode_record(Record(secret="s", has_served=True)), 0)
                backup = await backups.Archiver(db.executor, repository, print).create()
        timeline = backups.Timeline(repository)
        with backups.local_configs(backup.cluster, tmp_path / "new", 0) as configs:
            await backups.restore(timeline, timeline.latest(), configs, lines.append)
        with pytest.raises(UsageError, match="PostgreSQL is not restored"):
            await backups.rehearse(timeline, print)
        return "\n".join(lines)

    assert "warning: PostgreSQL is not restored" in asyncio.run(report_of_a_restore())


async def round_trip(path: Path) -> None:
    repository = backups.Repository(backups.open_objects(str(path / "backups")))
    options = {"redis": "127.0.0.1:0", "admin_password": "secret", "keyspaces": KEYSPACES, "ready_timeout": 120}
    async with quorate.join(path / "old", name="old", node=7, peers={7: "127.0.0.1:0"}, **options) as old:
        for keyspace in (old, old.keyspace("carts"), old.keyspace("notes"), old.ranges("shop")):
            await keyspace.put("k", '{"size": 1}')
        await old.queue("mail").put("hello")
        async with quorate.connect(f"quorate://{old.server.redis_address}", user="admin", password="secret") as db:
            backup = await backups.Archiver(db.executor, repository, print).create()
    timeline = backups.Timeline(repository)
    with backups.local_configs(backup.cluster, path / "new", 0) as configs:
        await backups.restore(timeline, timeline.latest(), configs, print)
    with pytest.raises(UsageError, match="not empty"):
        await backups.restore(timeline, timeline.latest(), configs, print)
    assert not configs[0].drills
    async with Member(await serve_real(configs[0])) as new:
        for keyspace in (new, new.keyspace("carts"), new.keyspace("notes")):
            assert await keyspace.get("k") == b'{"size": 1}'
        assert await new.ranges("shop").find("by-size", 1) == [(b"k", b'{"size": 1}')]
        done = asyncio.Event()

        @new.queue("mail").worker()
        async def send(_job):
            done.set()

        await asyncio.wait_for(done.wait(), 120)

    assert not repository.objects.create("backups/1", b"")
    backup.images[0].digest = b"wrong"
    repository.write("backups/2", backup)
    with pytest.raises(Corrupt), backups.local_configs(backup.cluster, path / "bad", 0) as configs:
        await backups.restore(timeline, timeline.latest(), configs, print)
    with pytest.raises(Corrupt, match="differs from what the cluster sent"):
        await backups.rehearse(timeline, print)
    assert not repository.highest("tested")
    assert repository.last_tests_us(1 << 60)[1], "the nodes learn of the failure"


@pytest.mark.real
@pytest.mark.slow
def test_a_restore_is_complete_or_leaves_nothing(tmp_path: Path) -> None:
    asyncio.run(round_trip(tmp_path))
    assert not list((tmp_path / "bad").iterdir())


def test_the_digest_has_the_etcd_keys_that_cannot_expire() -> None:
    state, digests = open_state(MemoryBase()), []
    for index, (name, *fields) in enumerate([("LeaseGrant", 5, 1), ("Put", b"a", b"", 1), ("Put", b"b")], 1):
        state.apply(index, 0, [etcd.command_of(SYSTEM_DB, name, etcd.METHODS[name].request(*fields))])
        asyncio.run(state.checkpoint())
        digests.append(bytes(_group_digest(state.base)))
    assert digests[0] == digests[1] != digests[2]


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("moves", [False, True])
def test_a_backup_from_a_clock_that_was_ahead_restores_keys_with_their_remaining_time(tmp_path, monkeypatch, moves):
    async def main():
        repository = backups.Repository(backups.open_objects(str(tmp_path / "backups")))
        keyspaces = {"shop": {"placement": {"by": "range"}, "prefix": "s:", "move_in": moves}}
        options = {"redis": "127.0.0.1:0", "admin_password": "secret", "keyspaces": keyspaces, "ready_timeout": 120}
        monkeypatch.setattr(time, "time_ns", lambda real=time.time_ns: real() + 365 * 86_400 * 10**9)
        async with quorate.join(tmp_path / "old", name="old", node=1, peers={1: "127.0.0.1:0"}, **options) as old:
            for key in (b"lock", b"s:lock"):
                await old.executor.write([b"SET", key, b"v", b"EX", b"3600"])
            async with quorate.connect(f"quorate://{old.server.redis_address}", user="admin", password="secret") as db:
                if moves:
                    await move_keys(db, "shop")
                for line in ("XADD s:x 1 f v", "XGROUP CREATE s:x g 0", "XREADGROUP GROUP g ann STREAMS s:x >"):
                    await db.execute(*line.split())
                backup = await backups.Archiver(db.executor, repository, print).create()
        monkeypatch.undo()
        timeline = backups.Timeline(repository)
        with backups.local_configs(backup.cluster, tmp_path / "new", 0) as configs:
            await backups.restore(timeline, timeline.latest(), configs, print)
        async with Member(await serve_real(configs[0])) as new:
            await new.wait_until_ready(120)
            for key in (b"lock", b"s:lock"):
                assert 1_800 < await new.executor.write([b"EXPIRETIME", key]) - time.time() < 3_602
            assert await new.execute("XPENDING", "s:x", "g", "-", "+", 9) == [[b"1-0", b"ann", 0, 1]]
            assert await new.execute("XCLAIM", "s:x", "g", "bob", 0, "1-0", "JUSTID") == [b"1-0"]

    asyncio.run(main())
