"""`--system URL`: a running cluster gets load and a verdict, but no faults, and its data is left unchanged."""

import asyncio
import io
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import nats
import pytest
from rich.console import Console

from quorate.base.env import Address
from quorate.kernel import NodeId, errors, seconds
from quorate.lab import TrialOptions, TrialResult, make_system, run_trial
from quorate.lab.systems.etcd import EtcdClient
from quorate.lab.systems.postgres_client import PostgresClient
from quorate.lab.systems.redis_client import RedisClient
from quorate.lab.systems.zookeeper_client import ask_four_letters
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]

Left = Callable[[Address], Awaitable[object]]


def tried(output: Path, url: str, **options: Any) -> TrialResult:
    wanted: dict[str, Any] = {"system": url, "duration": seconds(1), "rate_per_second": 200, "output": output}
    return run_trial(TrialOptions(**wanted | options), console=Console(file=io.StringIO()))


async def redis_keys(door: Address) -> object:
    client = RedisClient(lambda: door, timeout_s=2.0)
    try:
        return await client.command("DBSIZE")
    finally:
        await client.close()


async def etcd_keys(door: Address) -> object:
    client = EtcdClient(door, timeout_s=2.0)
    try:
        found = await client.post("/v3/kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True})
        return found.get("count", 0)
    finally:
        await client.close()


async def postgres_tables(door: Address) -> object:
    connection = PostgresClient(lambda: door, timeout_s=2.0)
    try:
        return await connection.query("SELECT tablename FROM pg_tables WHERE tablename LIKE 'quorate%'")
    finally:
        await connection.close()


async def zookeeper_nodes(door: Address) -> object:
    said = await ask_four_letters(door, "srvr", timeout_s=2.0)
    return [line for line in said.splitlines() if line.startswith("Node count")]


async def nats_streams(door: Address) -> object:
    connection = await nats.connect(f"nats://{door}")
    try:
        return [stream.config.name for stream in await connection.jetstream().streams_info()]
    finally:
        await connection.close()


@pytest.mark.parametrize(
    ("name", "scheme", "left"),
    [
        ("redis", "redis", redis_keys),
        ("quorate", "quorate", redis_keys),
        ("etcd", "http", etcd_keys),
        ("postgres", "postgres", postgres_tables),
        ("zookeeper", "zookeeper", zookeeper_nodes),
        ("nats", "nats", nats_streams),
    ],
)
def test_a_running_server_is_tested_and_left_unchanged(
    run_system: Any, tmp_path: Path, name: str, scheme: str, left: Left
) -> None:
    node_count = 3 if name == "etcd" else 1

    async def play() -> TrialResult:
        system: Any = make_system(name)
        async with run_system(system, node_count):
            doors = [system.door(NodeId(number)) for number in range(1, node_count + 1)]
            door = doors[0]
            before = await left(door)
            result = await asyncio.to_thread(tried, tmp_path, f"{scheme}://{','.join(map(str, doors))}")
            assert await left(door) == before
            return result

    result = asyncio.run(play())
    assert result.verdict == "valid"
    assert result.spans == []
    assert len(set(result.where)) == node_count  # clients are distributed over all addresses
    assert not any(call.key.startswith("quorate-trial") for call in result.calls)
    expect_in_time(result.outcomes["ok"] > 10, "10 operations")


@pytest.mark.parametrize("scheme", ["redis", "quorate", "http", "postgres", "zookeeper", "nats"])
def test_an_unreachable_address_is_named(run_main: Any, tmp_path: Path, scheme: str) -> None:
    end = run_main(
        "lab",
        "trial",
        "--system",
        f"{scheme}://ann:secret@127.0.0.1:9" if scheme in {"redis", "nats"} else f"{scheme}://127.0.0.1:9",
        "--output",
        tmp_path,
    )
    assert end.returncode == 2
    assert "at 127.0.0.1:9 cannot be used" in end.stderr
    assert "secret" not in end.stderr + end.stdout
    assert "Traceback" not in end.stderr


def test_a_server_with_another_protocol_is_named(run_system: Any, tmp_path: Path) -> None:
    """Each protocol with a Redis server: a clear error without delay."""

    async def play() -> None:
        system: Any = make_system("redis")
        async with run_system(system):
            door = system.door(NodeId(1))
            schemes = ("etcd", "postgres", "zookeeper", "nats")
            trials = [asyncio.to_thread(tried, tmp_path / scheme, f"{scheme}://{door}") for scheme in schemes]
            for scheme, end in zip(schemes, await asyncio.gather(*trials, return_exceptions=True), strict=True):
                assert isinstance(end, errors.Unreachable)
                assert f"{scheme} at {door} cannot be used" in str(end)

    asyncio.run(play())


def test_a_password_is_used_and_a_wrong_one_is_reported(run_system: Any, tmp_path: Path) -> None:
    """SCRAM for PostgreSQL, AUTH for Redis."""

    async def play() -> None:
        system: Any = make_system("postgres")
        async with run_system(system):
            door = system.door(NodeId(1))
            admin = PostgresClient(lambda: door, timeout_s=5.0)
            await admin.query("CREATE ROLE ann LOGIN SUPERUSER PASSWORD 'p@ss/word'")
            await admin.query("CREATE TABLE rules (line text)")
            rule = "COPY (SELECT 'host all ann 127.0.0.1/32 scram-sha-256' UNION ALL SELECT 'host all all 127.0.0.1/32 trust') TO "
            file = (await admin.query("SHOW hba_file"))[0][0]
            await admin.query(f"{rule}'{file}'")
            await admin.query("SELECT pg_reload_conf()")
            await admin.close()
            good = await asyncio.to_thread(tried, tmp_path, f"postgres://ann:p%40ss%2Fword@{door}/postgres")
            assert good.verdict == "valid"
            with pytest.raises(errors.Unreachable, match="password authentication failed"):
                await asyncio.to_thread(tried, tmp_path, f"postgres://ann:wrong@{door}/postgres")
        redis: Any = make_system("redis")
        async with run_system(redis):
            door = redis.door(NodeId(1))
            client = RedisClient(lambda: door, timeout_s=2.0)
            await client.command("CONFIG", "SET", "requirepass", "p@ss")
            await client.close()
            assert (await asyncio.to_thread(tried, tmp_path, f"redis://:p%40ss@{door}/1")).verdict == "valid"
            with pytest.raises(errors.Unreachable, match=f"redis at {door} cannot be used"):
                await asyncio.to_thread(tried, tmp_path, f"redis://{door}")

    asyncio.run(play())


def test_a_running_cluster_gets_no_faults(tmp_path: Path) -> None:
    with pytest.raises(errors.UsageError, match="cannot inject faults"):
        tried(tmp_path, "redis://127.0.0.1:9", faults=("crash-leader",))
