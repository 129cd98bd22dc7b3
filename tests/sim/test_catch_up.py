"""Nodes that need a snapshot catch up under writes, over slow and broken links, and cost their leader little if not."""

import asyncio
import random
from contextlib import contextmanager, suppress

import pytest

from quorate.client import Connection
from quorate.kernel import marks, milliseconds, seconds
from quorate.kernel.errors import OperationError
from quorate.node.doors.http import health
from quorate.node.doors.http.health import probe
from quorate.node.replication import log_holds, snapshots
from quorate.node.server import Keyspace, Placement, Replication, Storage, catch_up, checkpoints, raft_part
from quorate.node.server.leaderless import part as leaderless_part
from quorate.node.server.ranges import transfers
from quorate.node.store import Command
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import LinkPolicy, World, make_env
from tests.searches import search

pytestmark = pytest.mark.slow

STORAGE = Storage(
    checkpoint_entry_count=6, trailing_entry_count=1, segment_bytes_max=16 << 10, reserve_bytes=0, free_bytes_min=0
)
RANGES = {"shop": Keyspace(Placement("range"), database=0, prefix="s:")}
DATA_BYTES = 200_000


class Site:
    """Three nodes with 200 kB of data, which node 3 lacks and receives in about four seconds."""

    def __init__(self, world, *, keyspaces=None, design="raft"):
        self.world = world
        self.cluster = SimCluster(world, node_count=3, storage=STORAGE, keyspaces=keyspaces, design=design)
        self.cluster.start()
        self.db = self.cluster.connect(make_env(world.lab))
        self.name = next(iter(keyspaces or [""]))
        self.keys = self.db.ranges("shop") if keyspaces is RANGES else self.db
        self.late, self.others = self.cluster.hosts[2], self.cluster.hosts[:2]
        self.write_count, self.redis = 0, None

    def part(self, node):
        server = self.cluster.live()[node]
        return server.node.keyspaces[self.name] if self.name else server.node.first

    async def ask(self, *args):
        self.redis = self.redis or await Connection.open(make_env(self.world.lab).streams, self.cluster.address_of(0))
        return await self.redis.request([arg.encode() if isinstance(arg, str) else arg for arg in args])

    def total(self, counter):
        return sum(self.part(node).counters()[counter] for node in self.cluster.live())

    def log_of(self, node):
        return (self.part(node).replicas[1].raft if self.name else self.part(node).machine).held_entries()

    def lag(self):
        parts = [self.part(node) for node in self.cluster.live()]
        indexes = [part.copies.held[1].applied.index if self.name else part.state.applied_index for part in parts]
        return max(indexes) - min(indexes) if len(parts) == 3 else 1_000

    async def fall_behind(self):
        await asyncio.sleep(2)
        self.late.crash()
        for number in range(20):
            await self.keys.put(f"blob{number}", bytes([number]) * (DATA_BYTES // 20))
        await self.write_for(1)
        for host in self.others:
            self.world.links.policies[host.number, self.late.number] = LinkPolicy(bytes_per_second=50_000)
        self.late.restart()

    async def write_for(self, span_s):
        for _ in range(round(span_s * 8)):
            self.write_count += 1
            await self.keys.put("count", self.write_count)
            await asyncio.sleep(0.125)

    async def write_until(self, is_so, span_s=15):
        for _ in range(span_s * 4):
            if is_so():
                return
            await self.write_for(0.25)
        raise AssertionError("it never became so")

    async def receive_half(self):
        await self.fall_behind()
        await self.write_until(lambda: self.total("snapshot_received_bytes") > DATA_BYTES // 2)
        assert (self.total("snapshots_sending"), self.total("snapshots_receiving")) == (1, 1)
        assert self.name or self.readiness() == (503, "it is receiving a snapshot")

    def readiness(self):
        return probe("/ready", self.cluster.live()[3].node.info())

    async def check_copies(self):
        await asyncio.sleep(2)
        assert (self.lag(), self.readiness()) == (0, (200, "ok"))
        copies = []
        for part in map(self.part, self.cluster.live()):
            if self.name:
                copies.append(part.copies.machines[1].versions.lookup([b"count", b"blob0", b"blob19"], 1 << 62, 0).rows)
            else:
                copies.append(part.query(Command(0, [b"MGET", b"count", b"blob0", b"blob19"])))
        assert copies[0] == copies[1] == copies[2]
        assert all(row[2] if self.name else row for row in copies[0])


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 2_000)
    monkeypatch.setattr(transfers, "_PIECE_BYTES", 2_000)


@contextmanager
def running(seed=1, **options):
    with World(seed) as world:
        site = Site(world, **options)
        yield site, lambda main: world.run(main, timeout=seconds(300))


@pytest.mark.parametrize(
    "options", [{}, {"keyspaces": RANGES}, {"design": "multipaxos"}], ids=["raft", "ranges", "paxos"]
)
def test_one_snapshot_is_enough_although_it_outlasts_checkpoints_and_its_link_breaks(options):
    async def main():
        await site.receive_half()
        site.world.partitions.isolate(site.late, site.others)
        await site.write_for(2.5)
        site.world.partitions.heal()
        await site.write_until(lambda: site.lag() < 4)
        assert site.total("snapshots_received") == site.total("snapshots_sent") == 1
        assert site.total("snapshots_resumed") >= 1
        assert site.total("snapshot_received_bytes") == site.total("snapshot_sent_bytes") < 1.2 * DATA_BYTES
        await site.check_copies()

    resumed = (
        marks.expect("ranges: resumed a snapshot") if "keyspaces" in options else marks.expect("snapshots: resumed")
    )
    with running(**options) as (site, run), resumed:
        run(main())


@pytest.mark.parametrize("design", ["raft", "multipaxos"])
def test_a_node_that_catches_up_from_the_log_is_not_ready_until_it_is_near(design, monkeypatch):
    """Its own commit index is as old as its state, so a load balancer would send it reads that must wait."""

    async def main():
        await site.fall_behind()
        await asyncio.sleep(0.4)
        status, text = site.readiness()
        assert (status, text.split()[1:]) == (503, ["entries", "behind"])
        site.world.links.policies.clear()
        await site.write_until(lambda: site.lag() < 4)
        assert site.total("snapshots_received") == 0
        await site.check_copies()

    monkeypatch.setattr(health, "_LAG_COUNT_MAX", 10)
    monkeypatch.setitem(globals(), "STORAGE", Storage(reserve_bytes=0, free_bytes_min=0))
    with running(design=design) as (site, run):
        run(main())


def test_a_node_continues_from_the_spool_after_its_snapshot():
    async def main():
        await site.fall_behind()
        await site.write_until(lambda: site.total("snapshots_received") and site.lag() < 4)
        assert site.total("snapshots_received") == 1
        await site.check_copies()

    with running() as (site, run), marks.expect("snapshots: caught up from the spool"):
        run(main())


@pytest.mark.parametrize("options", [{}, {"keyspaces": RANGES}], ids=["raft", "ranges"])
def test_nothing_is_kept_forever_for_a_node_that_is_cut_off_during_a_transfer(options, monkeypatch):
    async def main():
        await site.receive_half()
        site.world.partitions.isolate(site.late, site.others)
        await site.write_for(2)
        if site.name:
            assert max(len(site.log_of(node)) for node in (1, 2)) > 15
        else:
            assert site.total("log_spool_bytes") > 0
            assert max(len(site.log_of(node)) for node in (1, 2)) < 12
        await asyncio.sleep(7)
        await site.write_for(0.5)
        assert site.total("snapshots_sending") == site.total("snapshots_receiving") == 0
        assert max(len(site.log_of(node)) for node in (1, 2)) < 12
        assert site.name or site.total("log_spool_bytes") == 0

    for module in (log_holds, snapshots, transfers):
        monkeypatch.setattr(module, "PATIENCE", seconds(4))
    with running(**options) as (site, run):
        run(main())


def test_an_idle_range_learns_that_a_snapshot_has_arrived_although_the_answer_was_lost(monkeypatch):
    receive = transfers.Transfers.receive

    def cut_off_at_the_end(self, sender, range_id, piece, respond, **options):
        if piece.state is not None:
            site.world.partitions.isolate(site.late, site.others)
            respond = lost.append
        receive(self, sender, range_id, piece, respond, **options)

    async def main():
        await site.fall_behind()
        await asyncio.sleep(15)
        assert (len(lost), site.total("snapshots_received"), site.total("snapshots_sending")) == (1, 1, 0)
        sent_bytes = site.total("snapshot_sent_bytes")
        site.world.links.policies.clear()  # on a slow link, a heartbeat is due before the first piece has its answer
        site.world.partitions.heal()
        await asyncio.sleep(8)
        assert site.part(3).replicas[1].raft.leader in (1, 2)
        assert (site.total("ranges_awake"), site.total("snapshot_sent_bytes")) == (0, sent_bytes)
        await site.check_copies()

    lost = []
    monkeypatch.setattr(transfers.Transfers, "receive", cut_off_at_the_end)
    monkeypatch.setattr(transfers, "PATIENCE", seconds(4))
    with running(keyspaces=RANGES) as (site, run):
        run(main())


def test_a_log_that_outgrows_the_state_is_dropped_for_a_new_snapshot(monkeypatch):
    async def main():
        await site.receive_half()
        for _ in range(40):
            await site.db.put("churn", bytes(20_000))
        await asyncio.sleep(12)
        assert site.total("log_spool_bytes") == 0
        await site.check_copies()

    monkeypatch.setattr(catch_up, "_SPOOL_BYTES_MIN", 0)
    with running() as (site, run), marks.expect("snapshots: the log outgrew a hold"):
        run(main())


def test_a_receiver_with_a_slow_disk_makes_the_sender_wait():
    async def main():
        await site.receive_half()
        is_free = asyncio.Event()
        site.part(3).snapshots._arrival.sink.drain = is_free.wait
        before = site.total("snapshot_received_bytes")
        await asyncio.sleep(3)
        assert site.total("snapshot_received_bytes") - before < 10 * 2_100

    with running() as (site, run):
        run(main())


@pytest.mark.parametrize("options", [{}, {"keyspaces": RANGES}], ids=["raft", "ranges"])
@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_copies_agree_after_faults_during_transfers(seed, options, monkeypatch):
    async def main():
        dice = random.Random(seed)
        await site.fall_behind()
        for _ in range(5):
            with suppress(OperationError):
                await site.write_for(dice.uniform(0.5, 2))
            host = dice.choice(site.cluster.hosts)
            if dice.random() < 0.4:
                host.power_cut()
                host.restart()
            else:
                site.world.partitions.isolate(host, [one for one in site.cluster.hosts if one is not host])
                site.world.at(site.world.now + milliseconds(dice.randrange(2_500)), site.world.partitions.heal)
        await asyncio.sleep(3)
        await site.write_until(lambda: site.lag() < 4, 30)
        await site.check_copies()

    monkeypatch.setattr(raft_part, "_UNAPPLIED_BYTES_MAX", 1)
    monkeypatch.setattr(checkpoints, "_UNIT_ENTRY_COUNT_MIN", 1)
    with running(seed, **options) as (site, run):
        run(main())


# -- back-pressure --------

LEADERLESS = {"carts": Keyspace(replication=Replication(by="leaderless"), database=0, prefix="s:")}


@pytest.mark.parametrize(
    ("keyspaces", "nodes"),
    [(RANGES, "leader"), (RANGES, "follower"), (LEADERLESS, "all")],
    ids=["leader", "follower", "all"],
)
def test_changes_wait_for_a_slow_checkpoint(keyspaces, nodes, monkeypatch):
    def slowed(checkpoint):
        async def slow(changes, meta):
            await asyncio.sleep(3)
            await checkpoint(changes, meta)

        return slow

    async def write():
        for number in range(110):
            await site.ask("SET", f"s:{number}", bytes(5_000))
            await asyncio.sleep(0.01)

    async def main():
        await asyncio.sleep(3)
        parts = list(map(site.part, (1, 2, 3)))
        if nodes != "all":
            parts = [part for part in parts if part.replicas[1].is_leader == (nodes == "leader")][:1]
        for part in parts:
            part.base.checkpoint = slowed(part.base.checkpoint)
        writing = asyncio.create_task(write())
        await asyncio.sleep(2.5)
        assert writing.done() == (nodes == "follower")
        assert 200_000 < max(part.growth[1] for part in parts) < 400_000
        assert site.total("checkpoint_waits") > 0
        await writing
        assert await site.ask("STRLEN", "s:109") == 5_000
        await asyncio.sleep(8)
        assert nodes == "all" or site.lag() == 0

    monkeypatch.setattr(checkpoints, "_UNIT_BYTES_MIN", 100_000)
    monkeypatch.setitem(globals(), "STORAGE", Storage(checkpoint_log_bytes=100_000, reserve_bytes=0, free_bytes_min=0))
    with running(keyspaces=keyspaces) as (site, run):
        run(main())


def test_a_leaderless_keyspace_that_fills_its_memory_accepts_only_reads_and_deletions(monkeypatch):
    async def main():
        await asyncio.sleep(2)
        await site.ask("SET", "s:a", bytes(6_000))
        await asyncio.sleep(0.5)
        with pytest.raises(OperationError, match="carts is kept in memory"):
            await site.ask("SET", "s:b", "x")
        assert await site.ask("STRLEN", "s:a") == 6_000
        await site.ask("DEL", "s:a")
        await asyncio.sleep(0.5)
        await site.ask("SET", "s:b", "x")

    monkeypatch.setattr(leaderless_part, "leaderless_bytes_max", lambda _config: 5_000)
    with running(keyspaces=LEADERLESS) as (site, run):
        run(main())
