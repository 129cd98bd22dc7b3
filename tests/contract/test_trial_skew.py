"""Real servers with wrong wall clocks: they affect expiry, but not the order of operations."""

import asyncio
import io
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from quorate.kernel import NodeId, errors, seconds
from quorate.lab import QuorateSystem, RedisSystem, System, TrialOptions, make_system, run_trial
from quorate.lab.processes.clocks import FakeClocks
from quorate.lab.systems.redis_client import RedisClient

pytestmark = [pytest.mark.real, pytest.mark.slow]

HOUR_S = 3_600.0


def tried(tmp_path: Path, system: System, **options: Any) -> Any:
    wanted = {
        "node_count": 3,
        "duration": seconds(3.5),
        "rate_per_second": 200,
        "output": tmp_path,
        "faults": ("skew",),
    }
    return run_trial(TrialOptions(**wanted | options), system=system, console=Console(file=io.StringIO()))


async def asked(system: Any, node: int, *words: str | int) -> Any:
    client = RedisClient(lambda: system.door(NodeId(node)), timeout_s=5.0)
    try:
        return await client.command(*words)
    finally:
        await client.close()


def test_redis_expires_keys_when_its_clock_jumps_ahead(run_system: Any) -> None:
    async def play() -> None:
        system = RedisSystem()
        async with run_system(system, 1, can_skew=True):
            await asked(system, 1, "SET", "k", "v", "EX", 100)
            system.skew(NodeId(1), HOUR_S)
            assert await asked(system, 1, "GET", "k") is None
            system.skew(NodeId(1), 0.0)
            assert await asked(system, 1, "GET", "k") is None

    asyncio.run(play())


def test_quorate_expires_no_key_because_of_one_wrong_clock(run_system: Any) -> None:
    """A node whose clock has jumped continues with the time that it trusts, whether or not it leads."""

    async def play() -> None:
        system = QuorateSystem()
        async with run_system(system, 3, can_skew=True) as found:
            assert found.node is not None
            leader, follower = int(found.node), 1 + int(found.node) % 3
            await asked(system, leader, "SET", "k", "v", "EX", 100)
            system.skew(NodeId(follower), HOUR_S)
            assert await asked(system, follower, "GET", "k") == "v"
            assert await asked(system, leader, "GET", "k") == "v"
            system.skew(NodeId(follower), 0.0)
            system.skew(NodeId(leader), HOUR_S)
            assert await asked(system, leader, "GET", "k") == "v"
            system.skew(NodeId(leader), -HOUR_S)
            assert await asked(system, follower, "GET", "k") == "v"
            assert await asked(system, leader, "SET", "k", "w", "EX", 100)
            assert await asked(system, follower, "GET", "k") == "w"

    asyncio.run(play())


def test_quorate_with_lease_reads_stays_valid_with_wrong_clocks(tmp_path: Path) -> None:
    """Leases use the monotonic clock, which is not affected."""
    result = tried(tmp_path, QuorateSystem(settings="lease_reads = true\n"), fault_duration=seconds(0.8))
    assert [span.name for span in result.spans] == ["skew"]
    assert result.verdict == "valid"


def test_skew_is_refused_with_a_reason_if_it_is_not_available(tmp_path: Path) -> None:
    for name in ("etcd", "nats"):
        with pytest.raises(errors.UsageError, match=f"skew is not available for {name}: it is written in Go"):
            tried(tmp_path, make_system(name))

    clockless = make_system("redis")
    clockless.allow_skew = partial(System.allow_skew, clockless)  # type: ignore[method-assign]
    with pytest.raises(errors.UsageError, match="its adapter cannot set the clock"):
        tried(tmp_path, clockless)


def test_a_clock_file_contains_the_offset_and_is_removed() -> None:
    clocks = FakeClocks()
    path = Path(clocks.environment(NodeId(2))["FAKETIME_TIMESTAMP_FILE"])
    assert path.read_text() == "+0.000\n"
    clocks.set(NodeId(2), -1.5)
    assert path.read_text() == "-1.500\n"
    clocks.close()
    assert not path.parent.exists()


def test_a_process_uses_the_new_offset_and_its_monotonic_clock_is_unaffected(run_system: Any) -> None:
    async def play() -> None:
        system = RedisSystem()
        async with run_system(system, 1, can_skew=True):
            before = await asked(system, 1, "INFO", "server")
            # TIME is a pair of seconds and microseconds.
            right = int((await asked(system, 1, "TIME"))[0])
            system.skew(NodeId(1), -HOUR_S)
            wrong = int((await asked(system, 1, "TIME"))[0])
            assert -HOUR_S <= wrong - right < -HOUR_S / 2
            after = await asked(system, 1, "INFO", "server")
            assert str(before["run_id"]) == str(after["run_id"])

    asyncio.run(play())
