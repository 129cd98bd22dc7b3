"""What isolation levels and interval time promise and cost, and the scaling curve, on simulated servers."""

import asyncio
from collections.abc import Iterator
from itertools import count

import pytest
from typer.testing import CliRunner

from quorate.cli.compare import app
from quorate.kernel import seconds
from quorate.kernel.errors import TimedOut, Unreachable, UsageError
from quorate.lab.campaigns.ranges.anomalies import ANOMALIES, ThreeRanges
from quorate.lab.compare import scaling
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> Iterator[World]:
    with World(1) as world:
        yield world


@pytest.mark.parametrize("trial_count", [4, pytest.param(100, marks=pytest.mark.long)])
def test_each_level_shows_exactly_its_anomalies_at_the_predicted_cost(trial_count: int) -> None:
    result = CliRunner().invoke(app, ["isolation", "--trials", str(trial_count)])
    assert (result.exit_code, result.output.count("SHOWN ")) == (0, 10 + 5 + 2), result.output


@pytest.mark.parametrize(
    ("time", "isolation", "is_reversed"),
    [("hybrid", "serializable", True), ("hybrid", "strict-serializable", False), ("interval", "serializable", False)],
)
def test_a_strict_read_of_two_ranges_never_shows_only_the_later_commit(
    world: World, time: str, isolation: str, is_reversed: bool
) -> None:
    cluster = ThreeRanges(world, time, isolation)
    cluster.skew()
    reader = cluster.connect(cluster.leaders[0])

    async def main() -> list[bytes | None]:
        await cluster.near.put("a", 0)
        read = asyncio.create_task(reader.get_many(["a", "c"]))
        await asyncio.sleep(0.003)
        await cluster.near.put("a", 1)
        await cluster.far.put("c", 1)
        while not read.done():  # a busy writer must not starve the read
            await cluster.near.put("a", 2)
            await asyncio.sleep(0.02)
        return await read

    assert (world.run(main(), timeout=seconds(1)) == [b"0", b"1"]) == is_reversed


@pytest.mark.parametrize("is_scan", [False, True])
def test_what_one_reader_saw_during_a_commit_wait_is_seen_by_the_next(world: World, is_scan: bool) -> None:
    cluster = ThreeRanges(world, "interval")
    cluster.skew()
    reader = cluster.connect(cluster.leaders[0])

    async def main() -> None:
        write = asyncio.create_task(cluster.near.put("a", 1))
        await asyncio.sleep(0.002)
        assert [row async for row in reader.scan("a")] if is_scan else (await reader.get_many(["a", "b"]))[0]
        assert await cluster.far.get("a") == b"1"
        await write

    world.run(main())


def test_bundled_commits_wait_too_so_that_a_leader_can_read_alone(world: World) -> None:
    cluster = ThreeRanges(world, "interval")
    cluster.skew()

    async def main() -> None:
        await cluster.near.put("a", 0)
        await asyncio.gather(cluster.near.put("a", 1), cluster.near.put("b", 1))
        assert await cluster.far.get_many(["a", "b"]) == [b"1", b"1"]
        world.partitions.isolate(cluster.leaders[0], cluster.leaders)
        assert await cluster.near.get("a") == b"1"

    world.run(main(), timeout=seconds(0.3))


def test_a_deposed_leader_gives_no_stale_answer(world: World) -> None:
    assert world.run(ThreeRanges(world).prevents_stale_leader())


def test_clocks_beyond_their_bound_cause_stale_reads_and_clear_errors_but_no_write_skew(world: World) -> None:
    cluster = ThreeRanges(world, "interval")
    cluster.skew(error_ms=50)

    async def main() -> None:
        assert not await cluster.prevents(ANOMALIES["stale snapshot"][1], "serializable")
        assert await cluster.prevents(ANOMALIES["G2-item write skew"][1].replace("2", "9"), "serializable")
        for host in cluster.cluster.hosts:
            host.jump_wall(seconds(24))
        await asyncio.sleep(12)  # until the clocks are trusted
        await cluster.near.now()
        for host in cluster.cluster.hosts:
            host.jump_wall(seconds(-24))
        await asyncio.sleep(0.3)
        with pytest.raises(TimedOut):
            await cluster.near.put("a", 1)
        with pytest.raises(Unreachable, match="clock_error_ms"):
            await cluster.near.get("a")
        await asyncio.sleep(4)
        await cluster.near.put("b", await cluster.near.get("a") or 0)
        assert await cluster.near.get("b") == b"1"

    world.run(main())


def test_independent_ranges_scale_linearly_and_each_node_has_one_core() -> None:
    points = list(scaling.measure_scaling([3, 5], 10_000, round_count=2, cpu_ns=count(0, 100_000).__next__))
    assert points[2].transfers_per_s / points[0].transfers_per_s == pytest.approx(5 / 3, rel=0.25)
    for point in points:
        assert 0.5 < point.transfers_per_s * point.cpu_us / 1e6 / point.node_count < 1.02
    assert [table.row_count for table in scaling.scaling_tables(points)] == [2, 2]
    assert scaling.scaling_svg(points).count("<polyline") == 5


def test_the_fit_finds_the_serial_fraction_and_needs_two_sizes() -> None:
    points = [scaling.Point("", 3 * n, 7 / (0.1 + 0.9 / n), 0, 0) for n in (1, 2, 16)]
    assert scaling.fit_amdahl(points) == (pytest.approx(0.1), pytest.approx([1, 20 / 11, 6.4]))
    with pytest.raises(UsageError, match="two or more sizes"):
        next(scaling.measure_scaling([3, 3], 1))
