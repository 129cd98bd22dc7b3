"""Wrong wall clocks on simulated servers: keys, jobs, schedules and keyspaces lose nothing and do not stall."""

import asyncio
import contextlib
import random

import pytest

from quorate.client import Connection
from quorate.kernel import SECOND, seconds
from quorate.kernel.errors import OperationError, Unreachable
from quorate.node.doors.http import render_metrics
from quorate.node.doors.http.health import probe
from quorate.node.server import Keyspace, Placement, Replication
from quorate.node.store.state.log_time import SET_BACK
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow

YEAR_S = 365 * 86_400
RANGES = {"shop": Keyspace(prefix="s:", placement=Placement(by="range"))}


class Bed:
    def __init__(self, world, node_count=3, error_s=0, **options):
        self.world, self.env = world, make_env(world.lab)
        self.cluster = SimCluster(world, node_count=node_count, **options)
        self.hosts = self.cluster.hosts
        self.jump(error_s)
        self.cluster.start()
        self.db = self.cluster.connect(self.env)

    def jump(self, span_s, *hosts):
        for host in hosts or self.hosts:
            host.jump_wall(seconds(span_s))

    async def restart(self, span_s, *hosts):
        for host in hosts or self.hosts:
            host.crash()
            host.jump_wall(seconds(span_s))
            host.restart()
        await asyncio.sleep(1.5)

    async def ask(self, line, host=None):
        address = self.cluster.address_of((host or self.hosts[0]).node - 1)
        with contextlib.closing(await Connection.open(self.env.streams, address)) as connection:
            return await connection.request(line.encode().split())

    def date(self, after_s):
        return self.env.clock.wall_ns() // SECOND + after_s

    def node(self, host):
        return self.cluster.servers[host.node].node

    async def check_expiry(self, prefix=""):
        await self.ask(f"SET {prefix}lock v PX 500")
        await self.ask(f"SET {prefix}dated v EXAT {self.date(100)}")
        assert await self.ask(f"GET {prefix}lock") == b"v"
        await asyncio.sleep(0.7)
        assert await self.ask(f"GET {prefix}lock") is None
        assert 97 <= await self.ask(f"TTL {prefix}dated") <= 100


def simulate(main, *args, seed=1, **options):
    async def run():
        await asyncio.sleep(1.5)
        await main(bed)

    with World(seed) as world:
        bed = Bed(world, *args, **options)
        world.run(run(), timeout=seconds(600))


@pytest.mark.parametrize("error_s", [YEAR_S, -YEAR_S])
@pytest.mark.parametrize("who", ["leader", "follower", "all", "all restart", "alone", "alone restart"])
def test_a_clock_that_is_wrong_for_two_seconds_expires_no_key_and_fires_no_job(who, error_s):
    async def main(bed):
        await bed.ask("SET session v EX 100")
        await bed.db.queue("q").put(0, delay=100)
        leader = bed.cluster.host_of(bed.cluster.leader())
        hosts = {"leader": [leader], "follower": [bed.hosts[leader.node % 3 % len(bed.hosts)]]}.get(who, bed.hosts)
        for step_s in (error_s, -error_s):
            await bed.restart(step_s, *hosts) if "restart" in who else bed.jump(step_s, *hosts)
            await bed.ask("SET lock v PX 500", hosts[0])
            index = bed.node(leader).first.state.applied_index
            for _ in range(20):
                assert await bed.ask("GET session", hosts[0]) == b"v"
                await asyncio.sleep(0.1)
            assert await bed.ask("GET lock", hosts[0]) is None
            assert bed.node(leader).first.state.applied_index - index < 12, "reads and ticks do not fill the log"
            await bed.db.queue("q").put(0, delay=100)
        await asyncio.sleep(11 if "restart" in who and error_s < 0 else 0)
        await bed.check_expiry()
        assert 75 <= await bed.ask("TTL session") <= 96
        await bed.db.queue("q").put(0, delay=100)
        assert (await bed.db.queue("q").counts()).delayed == 4

    simulate(main, 1 if "alone" in who else 3)


def test_a_node_that_restarts_with_a_wrong_clock_can_lead_and_reports_its_clock(caplog):
    async def main(bed):
        await bed.ask("SET session v EX 100")
        await bed.ask("SET s:session v EX 100")
        await bed.restart(86_400, wrong := bed.hosts[2])
        bed.cluster.administer(bed.cluster.leader(), b"TRANSFER", [b"3"])
        await asyncio.sleep(12)
        assert bed.cluster.leader() == 3
        assert [await bed.ask(f"TTL {key}", wrong) > 80 for key in ("session", "s:session")] == [True, True]
        info = bed.node(wrong).info()
        assert "ok, but the wall clock is 86,400 s ahead and is not used" in probe("/health", info)[1]
        assert round(info.counters["clock_error_ms"] / 1_000) == 86_400
        assert probe("/health", bed.node(bed.hosts[0]).info()) == (200, "ok")

    simulate(main, keyspaces=RANGES)
    assert "node 3: the wall clock is 86,400 s ahead" in caplog.text


@pytest.mark.parametrize("node_count", [1, 3])
def test_after_a_true_step_ahead_only_older_keys_and_jobs_are_due(node_count):
    async def main(bed):
        queue = bed.db.queue("q")
        await bed.ask("SET old v EX 100")
        await queue.put("old", delay=100)
        bed.jump(8 * 3_600)
        await bed.ask("SET new v EX 100")
        await queue.put("new", delay=100)
        await asyncio.sleep(12)
        assert (await bed.ask("TTL old"), await bed.ask("TTL new")) == (-2, 88)
        assert abs(await bed.ask("EXPIRETIME new") - bed.date(8 * 3_600 + 88)) <= 1
        assert "new" in [job.payload for job in (await queue.jobs("delayed")).jobs]
        done = []

        @queue.worker()
        async def work(job):
            done.append(job.payload)

        await asyncio.sleep(1)
        assert done == ["old"]

    simulate(main, node_count)


@pytest.mark.parametrize("error_s", [0, YEAR_S, -YEAR_S])
def test_a_job_without_workers_is_shown_as_ready_when_it_is_due(error_s):
    async def main(bed):
        queue, follower = bed.db.queue("q"), bed.hosts[bed.cluster.leader() % 3]
        bed.jump(error_s, follower)
        for delay in (3, 100):
            await queue.put(delay, delay=delay)
        for ready in ([], [3]):
            await asyncio.sleep(2)
            for host in bed.hosts:  # first, because the reads below add an entry to the log
                metrics = render_metrics(bed.cluster.servers[host.node].overview(True)).decode()
                assert f'queue="q",state="ready"}} {len(ready)}\n' in metrics
            assert (await bed.ask("QUORATE.QCOUNTS quorate:queues:{q}", follower))[b"ready"] == len(ready)
            assert [job.payload for job in (await queue.jobs("ready")).jobs] == ready
        index = bed.node(follower).first.state.applied_index
        assert [(await queue.counts())[:2] for _ in range(20)] == [(1, 1)] * 20
        assert bed.node(follower).first.state.applied_index == index

    simulate(main)


def test_a_cluster_that_has_trusted_wrong_clocks_recovers_without_writes():
    async def main(bed):
        await bed.ask("SET early v PX 3000")
        bed.jump(-YEAR_S)
        await asyncio.sleep(4)
        assert [bed.node(host).first.state.key_count for host in bed.hosts] == [0, 0, 0]
        assert [bed.node(host).info().counters["log_time_corrections"] for host in bed.hosts] == [1, 1, 1]
        await bed.check_expiry()
        await bed.check_expiry("s:")

    simulate(main, error_s=YEAR_S, keyspaces=RANGES)


def test_a_schedule_continues_after_all_clocks_were_ahead():
    async def main(bed):
        ticks = []
        bed.jump(YEAR_S, bed.world.lab.host)

        @bed.db.every(2, name="tick")
        async def tick(job):
            ticks.append(job.payload.timestamp())

        await asyncio.sleep(5)
        bed.jump(-YEAR_S, bed.world.lab.host, *bed.hosts)
        await asyncio.sleep(8)
        assert ticks[0] > bed.date(YEAR_S - 60)
        assert bed.date(-5) < ticks[-2] == ticks[-1] - 2 < bed.date(0)

    simulate(main, 1, error_s=YEAR_S)


def test_ranges_keep_their_keys_and_history_and_refuse_an_expiry_that_might_be_lost():
    async def main(bed):
        shop = bed.db.ranges("shop")
        await bed.ask("SET s:session v EX 100")
        async with shop.transaction() as tx:
            await tx.get("a")
            bed.jump(YEAR_S)
            await bed.ask("APPEND s:session w")
            with pytest.raises(Unreachable, match="the clocks have jumped"):
                await bed.ask("SET s:lock v PX 500")
            bed.jump(-YEAR_S)
            await asyncio.sleep(2)
            assert await tx.get("session") == b"v"
        assert await bed.ask("GET s:session") == b"vw"
        await bed.check_expiry("s:")

    simulate(main, keyspaces=RANGES)


@pytest.mark.parametrize("was_trusted", [False, True])
@pytest.mark.parametrize("by", ["leaderless", "multi-leader"])
def test_a_wrong_clock_neither_wins_over_later_writes_nor_purges_tombstones(by, was_trusted):
    async def main(bed):
        first, second, _ = bed.hosts
        await bed.ask("SET k:deleted v")
        await bed.ask("DEL k:deleted")
        if not was_trusted:
            bed.jump(YEAR_S, first)
        await bed.ask("SET k:other v")
        await asyncio.sleep(2)
        bed.jump(-YEAR_S, *(bed.hosts if was_trusted else [first]))
        await asyncio.sleep(2)
        assert bed.node(first).keyspaces["k"].counters()["tombstones"] == 1
        bed.world.partitions.isolate(first, bed.hosts[1:])
        for host, value in ((first, "earlier"), (second, "later")):
            await bed.ask(f"SET k:x {value}", host)
            await asyncio.sleep(0.1)
        bed.world.partitions.heal()
        await asyncio.sleep(5)
        assert await bed.ask("GET k:x", second) == b"later"

    levels = {"read": "all", "write": "one"} if by == "leaderless" else {}
    keyspace = Keyspace(prefix="k:", replication=Replication(by=by, **levels))
    simulate(main, error_s=YEAR_S * was_trusted, keyspaces={"k": keyspace})


@pytest.mark.parametrize("seed", range(2))
def test_keys_expire_on_time_while_one_node_at_a_time_has_faults_and_a_wrong_clock(seed):
    async def disturb(bed, rng):
        while True:
            host, error_s = rng.choice(bed.hosts), rng.choice((YEAR_S, 3_600, 5)) * rng.choice((1, -1))
            for step_s in (error_s, -error_s):
                fault = rng.choice(("none", "restart", "partition", "lead"))
                await bed.restart(step_s, host) if fault == "restart" else bed.jump(step_s, host)
                if fault == "partition":
                    bed.world.partitions.isolate(host, [one for one in bed.hosts if one is not host])
                elif fault == "lead":
                    bed.cluster.administer(bed.cluster.leader() or 1, b"TRANSFER", [b"%d" % host.node])
                await asyncio.sleep(rng.choice((1, 2, 12)))
                bed.world.partitions.heal()

    async def main(bed):
        rng, now, ends, checked_count = random.Random(seed), asyncio.get_running_loop().time, {}, 0
        faults = asyncio.create_task(disturb(bed, rng))
        for number in range(150):
            await asyncio.sleep(0.15)
            with contextlib.suppress(OperationError, OSError):
                began, ttl_s = now(), rng.choice((1, 3, 9))
                await bed.ask(f"SET k{number} v EX {ttl_s}", rng.choice(bed.hosts))
                ends[f"k{number}"] = (began + ttl_s - 0.1, now() + ttl_s + 0.1)
                key, began = rng.choice(list(ends)[-30:]), now()
                exists = await bed.ask(f"EXISTS {key}", rng.choice(bed.hosts))
                assert began < ends[key][1] if exists else now() > ends[key][0], key
                checked_count += 1
        faults.cancel()
        assert checked_count > 75

    simulate(main, seed=seed)


def test_the_first_write_after_a_crash_with_a_wrong_clock_is_right():
    async def main(bed):
        await bed.ask("SET early v")
        await asyncio.sleep(0.1)
        for host in bed.hosts:
            host.crash()
        bed.jump(-YEAR_S)
        await bed.restart(0, bed.hosts[0])
        first = bed.node(bed.hosts[0]).first
        assert (first.state.applied_index, first.group.stamps.next() & SET_BACK) == (0, SET_BACK)
        bed.hosts[1].restart()
        await bed.db.execute("SET", "dated", "v", "EXAT", bed.date(100))
        assert 90 < await bed.ask("TTL dated") <= 100

    simulate(main, error_s=YEAR_S)
