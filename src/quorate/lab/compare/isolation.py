"""`quorate lab compare isolation`: what each level allows and costs, predicted and measured on simulated servers."""

import asyncio
import contextlib
import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from rich.table import Table
from rich.text import Text

from quorate.client import ISOLATIONS, Isolation, RangeKeyspace
from quorate.kernel import Duration, milliseconds
from quorate.kernel.errors import Conflict
from quorate.lab.campaigns.ranges.anomalies import ANOMALIES, CLOCK_ERROR_MS, ThreeRanges, is_allowed
from quorate.sim import DiskPolicy, LinkPolicy, World

LEVELS: Final[tuple[tuple[Isolation, str], ...]] = (
    *((one, "hybrid") for one in ISOLATIONS),
    ("serializable", "interval"),
)
_TRIP_MS, _SYNC_MS, _THINK_MS = 2, 1, 40
# Round trips are counted on links on which all other waits are shorter than one of them.
_LONG_TRIP_MS: Final = 10
_WRITES_PER_S: Final = 8
_LEGEND: Final = (
    "SHOWN: the anomaly occurred. -: prevented. aborts: prevented by an abort. Interval time: serializable, and "
    "commits wait out the clock error, as in Spanner."
)
_CAPTION: Final = (
    f"Measured (predicted). A transaction reads two keys in two ranges; an update then writes one of them. Round trip "
    f"{_TRIP_MS} ms, sync {_SYNC_MS} ms, clock error {CLOCK_ERROR_MS} ms. Aborts: it pauses for {_THINK_MS} ms while "
    f"others write each key {_WRITES_PER_S} times a second."
)


class Cell(NamedTuple):
    """One result."""

    text: str
    is_predicted: bool


Results = dict[str, list[Cell]]
"""Name of a row → one cell for each of `LEVELS`."""


def _clusters(seed: int, *, is_skewed: bool) -> Iterator[tuple[ThreeRanges, Isolation, str]]:
    sync = milliseconds(_SYNC_MS)
    for time in ("hybrid", "interval"):
        with World(seed, disk=DiskPolicy(sync_min=sync, sync_max=sync)) as world:
            cluster = ThreeRanges(world, time)
            if is_skewed:
                cluster.skew()
            yield from ((cluster, *level) for level in LEVELS if level[1] == time)


def try_anomalies(seed: int = 1) -> Results:
    """Try every anomaly at every level."""
    results: Results = {name: [] for name in ANOMALIES}
    for cluster, isolation, time in _clusters(seed, is_skewed=True):
        for name, (_level, history) in ANOMALIES.items():
            step = cluster.world.run(cluster.prevents(history, isolation))
            text = "SHOWN" if not step else "aborts" if step[0] == "c" else "-"
            results[name].append(Cell(text, is_allowed(name, isolation, time) == (not step)))
    return results


def _predict(isolation: Isolation, time: str, *, is_update: bool) -> tuple[int, float, float]:
    """Return round trips, latency in ms, and the share of aborts.

    A request takes one round trip to its gateway and one to the leaders. A commit or check adds one to a majority.
    It aborts if a compared key is written between its snapshot and its vote: 1 - exp(-keys × rate × time).
    """
    if not is_update and isolation != "strict-serializable":
        return 2, 2 * _TRIP_MS, 0
    # From the arrival at the leaders, which choose the commit time, to the response of the gateway.
    vote_ms = max(1.5 * _TRIP_MS + is_update * _SYNC_MS, 2 * CLOCK_ERROR_MS if time == "interval" else 0)
    compared_count = min(ISOLATIONS.index(isolation), 2)
    exposed_s = (_THINK_MS + 2.5 * _TRIP_MS) / 1_000
    return 5, 3.5 * _TRIP_MS + vote_ms, 1 - math.exp(-compared_count * _WRITES_PER_S * exposed_s)


def measure_costs(seed: int = 1, trial_count: int = 100) -> Results:
    """Measure reads and updates. Latency may differ from its prediction by 10 %, aborts by three standard errors."""
    results: Results = {}
    for cluster, isolation, time in _clusters(seed, is_skewed=False):
        for kind in ("read", "update"):
            probe, run = _Probe(cluster, isolation, kind == "update"), cluster.world.run
            trips, latency_ms, share = _predict(isolation, time, is_update=probe.is_update)
            error = math.sqrt(share * (1 - share) / trial_count)
            for name, form, measured, predicted, tolerance in (
                ("round trips", ".0f", run(probe.latency_ms(_LONG_TRIP_MS)) // _LONG_TRIP_MS, trips, 0),
                ("best ms", ".1f", run(probe.latency_ms(_TRIP_MS)), latency_ms, latency_ms / 10),
                ("aborts", ".0%", run(probe.abort_share(trial_count)), share, 3 * error),
            ):
                cell = Cell(f"{measured:{form}} ({predicted:{form}})", abs(measured - predicted) <= tolerance)
                results.setdefault(f"{kind}: {name}", []).append(cell)
    return results


class _Probe(NamedTuple):
    cluster: ThreeRanges
    isolation: Isolation
    is_update: bool

    async def _transact(self, think_ms: int = 0) -> float:
        await asyncio.sleep(0.02 if think_ms else 0.09)  # until the previous transaction is resolved
        began = self.cluster.world.now
        async with self.cluster.far.transaction(isolation=self.isolation) as tx:
            await tx.get_many(["a", "b"])
            await asyncio.sleep(think_ms / 1_000)
            if self.is_update:
                tx.put("a", 1)
        return (self.cluster.world.now - began) / 1e6

    async def latency_ms(self, trip_ms: int) -> float:
        self.cluster.world.links.policy = LinkPolicy(latency=milliseconds(trip_ms / 2), jitter=Duration(0))
        return min([await self._transact() for _ in range(6)])  # some must first raise the ceiling of a range

    async def abort_share(self, trial_count: int) -> float:
        abort_count = 0
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(self._write_at_random(tasks))
            for _ in range(trial_count):
                try:
                    await self._transact(_THINK_MS)
                except Conflict:
                    abort_count += 1
            writer.cancel()
        return abort_count / trial_count

    async def _write_at_random(self, tasks: asyncio.TaskGroup) -> None:
        rng = self.cluster.world.choices.random(f"writes {self.isolation} {self.is_update}")
        while True:
            await asyncio.sleep(rng.expovariate(2 * _WRITES_PER_S))
            tasks.create_task(_write_once(self.cluster.near, rng.choice("ab")))


async def _write_once(shop: RangeKeyspace, key: str) -> None:
    with contextlib.suppress(Conflict):
        async with shop.transaction() as tx:
            tx.put(key, 0)


def isolation_table(anomalies: Results, costs: Results) -> Table:
    """Return the results; `!` marks those that contradict their prediction."""
    names = ("read\ncommitted", "snapshot", "serial-\nizable", "strict", "interval\ntime")
    caption = f"{_LEGEND} {_CAPTION}" if costs else _LEGEND
    table = Table("", *names, caption=caption, caption_justify="left", box=None, padding=(0, 1, 0, 0), pad_edge=False)
    for name, cells in (anomalies | costs).items():
        table.add_row(name, *(cell.text if cell.is_predicted else Text(f"{cell.text} !", "red") for cell in cells))
    return table
