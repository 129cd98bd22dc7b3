"""An intruder with access to the files, but not to the key, tries to hide."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Corrupt, DiskFull
from quorate.node.doors.access import Trail, trail, verify_trail

KEY = "k" * 16


def files_of(env):
    return [(name, env.disk.open(name).read(0, 1 << 20)) for name in env.disk.names("trail/")]


def test_edits_and_truncation_are_detected(secured, monkeypatch):
    monkeypatch.setattr(trail, "FILE_BYTES_MAX", 600)
    monkeypatch.setattr(trail, "FILE_COUNT_MAX", 3)

    @secured()
    async def _(site):
        for number in range(20):  # each time after a crash that tore a line
            (writer := Trail(site.env, b"key")).append("command", "eve", "", str(number))
            name, data = files_of(site.env)[-1]
            site.env.disk.open(name).write(len(data), b"torn")
        files = files_of(site.env)
        lines = [line + b"\n" for _, data in files for line in data.split(b"\n")[:-1]]
        assert (len(files), verify_trail(files, b"key", writer.head)) == (3, (len(lines), writer.head))
        for at, line in enumerate(lines):
            for middle in ([], [line.replace(b"eve", b"ann")], [line, line]):
                with pytest.raises(Corrupt):
                    verify_trail([("", b"".join([*lines[:at], *middle, *lines[at + 1 :]]))], b"key", writer.head)
        with pytest.raises(Corrupt, match="key is wrong"):
            verify_trail(files, b"other")
        site.env.disk.open(name).truncate(len(data) - 1)
        Trail(site.env, b"key").append("start", "", "")
        with pytest.raises(Corrupt, match="head"):
            verify_trail(files_of(site.env), b"key", writer.head)


def test_events_survive_a_flood_a_full_disk_and_a_crash(secured, monkeypatch):
    def fail(*_):
        raise DiskFull("no space")

    @secured(trail_key=KEY)
    async def _(site):
        eve = await site.user("+get")
        await asyncio.gather(*(eve(f"GET {number}") for number in range(100)), eve("AUTH eve guess"))
        await asyncio.sleep(1)  # they are written in the background
        with monkeypatch.context() as patch:
            patch.setattr(Trail, "_write", fail)
            assert await site.admin("QUORATE.SNAPSHOT") == b"OK"
        await asyncio.sleep(61)
        head = (await site.admin("QUORATE.TRAIL")).decode()
        site.hosts[0].power_cut()
        site.hosts[0].restart()
        await asyncio.sleep(1)
        files = files_of(site.live()[1].node.env)
        verify_trail(files, KEY.encode(), head)
        records = [json.loads(line[65:]) for line in files[0][1].splitlines()]
        expected = [
            "start",
            "login",
            "command",
            "login",
            *["denied"] * 30,
            "failed login",
            "omitted",
            "command",
            "start",
        ]
        assert [one["event"] for one in records] == expected
        assert (records[-3]["detail"], records[-3]["lost_count"]) == ("denied: 70", 1)


def test_failed_logins_do_not_block_a_node_with_a_slow_disk(secured):
    @secured(trail_key=KEY)
    async def _(site):
        disk, clock, stranger = site.hosts[0].disk, site.env.clock, await site.user("+get")
        disk.policy = replace(disk.policy, stall_share=1.0)
        began_at = clock.now()
        assert [await stranger(f"AUTH {name} guess") for name in ("admin", "default")] == ["ERR"] * 2
        assert clock.now() - began_at < disk.policy.stall
        await asyncio.sleep(5)
        assert files_of(site.live()[1].node.env)[0][1].count(b"failed login") == 2
