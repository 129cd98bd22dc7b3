"""Long commands from format 5 on, in a cluster. The limits are scaled down, and each pause takes long."""

import asyncio
import itertools
import json
import random
from contextlib import suppress

import pytest

from quorate.base.common import limits
from quorate.check import Event, History, check
from quorate.client import Connection, RemoteExecutor
from quorate.kernel import marks, seconds
from quorate.kernel.errors import DefiniteError, DiskFull, LeaseLost, OperationError, Refused, TooLarge
from quorate.node.replication import held
from quorate.node.server import early_renewals, formats, long_commands, parked_writes, raft_recovery
from quorate.node.store import Limits
from quorate.node.store.parking.parking import Parking
from quorate.node.store.state import slices
from quorate.node.store.state.space import Space
from quorate.races.cluster.cluster import ADMIN_PASSWORD, SimCluster
from quorate.services import Client
from quorate.sim import World, make_env
from tests.searches import search
from tests.sim.test_blocking_pops import SMALL

pytestmark = pytest.mark.slow

ENDLESS = [b"EVAL", b"redis.call('set', 'half', 1) while not redis.call('get', 'ready') do end", b"0"]
ENDLESS_READ = [b"EVAL_RO", b"while not redis.call('get', 'ready') do end", b"0"]
SPIN = b"for i = 1, 40 do redis.call('exists', KEYS[1]) end "


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(raft_recovery, "Limits", lambda **given: Limits(command_element_count_max=300, **given))
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 800)
    monkeypatch.setattr(parked_writes, "PAUSE_S", 0.03)


class Bed:
    def __init__(self, world, **options):
        self.cluster, self.env = SimCluster(world, node_count=3, storage=SMALL, **options), make_env(world.lab)
        self.cluster.on_started = lambda node: node.on_look.append(node.check_invariants)

    def connect(self, place, **login):
        return Connection.open(self.env.streams, self.cluster.address_of(place % 3), **login)

    async def ask(self, place, line):
        return await (await self.connect(place, user="admin", password=ADMIN_PASSWORD)).request(line.encode().split())

    def client(self, place):
        return Client(RemoteExecutor(self.env, [self.cluster.address_of(place % 3)]))

    @property
    def leader(self):
        return self.cluster.leader() - 1

    def node(self, place):
        return self.cluster.servers[place % 3 + 1].node

    def isolate(self, place, *, is_isolated=True):
        links = self.node(place).links
        self.cluster.hosts[place % 3].incarnation.enter(lambda: links.set_isolated(is_isolated=is_isolated))

    async def begin(self, place, request):
        reply = asyncio.create_task((await self.connect(place)).request(request))
        await asyncio.sleep(1.5)
        return reply


def run(main, seed=1, **options):
    with World(seed) as world:
        bed = Bed(world, **options)
        bed.cluster.start()

        async def begin():
            await asyncio.sleep(3)
            await main(bed)

        world.run(begin(), timeout=seconds(300))


@pytest.mark.parametrize(
    ("script", "kill", "distance"),
    [
        (ENDLESS, "SCRIPT KILL", 1),
        (ENDLESS, "FUNCTION KILL", 0),
        (ENDLESS, "QUORATE.KILL", 2),
        (ENDLESS_READ, "SCRIPT KILL", 0),
    ],
)
def test_jobs_and_locks_go_on_beside_an_endless_script_until_it_is_killed(script, kill, distance):
    async def main(bed):
        replies = [await bed.begin(0, script) for _ in range(2)]  # as from a client that has timed out
        db, done = bed.client(0), asyncio.Event()
        async with asyncio.timeout(1), db.lock("lock"):

            @db.queue("mails").worker()
            async def send(_job):
                done.set()

            await db.queue("mails").put(1)
            await done.wait()
            await db.put("other", "1")
            assert await db.get("half") is None
        (shown,) = json.loads(await bed.ask(0, "QUORATE.STATUS"))["long_commands"]
        assert (shown["name"].encode(), shown["age_s"] >= 2, shown["waiting_count"]) == (script[0], True, 2)
        async with asyncio.timeout(1):
            assert await bed.ask(distance, kill) in (b"OK", 1)
            for reply in replies:
                with pytest.raises(Refused, match="killed by user"):
                    await reply
        assert [await bed.ask(place, "EXISTS half") for place in range(3)] == [0, 0, 0]
        with pytest.raises(Refused, match="No scripts in execution"):
            await bed.ask(0, "SCRIPT KILL")
        await db.close()

    run(main)


def test_a_script_ends_with_its_budget_although_leaders_change_and_writes_outlast_it(monkeypatch):
    monkeypatch.setattr(limits, "LONG_ELEMENT_COUNT_MAX", 25_000)

    async def main(bed):
        reply, waiting = await bed.begin(0, ENDLESS), await bed.begin(1, [b"INCR", b"half"])
        assert not waiting.done()
        for _ in range(30):
            if not reply.done():
                await bed.ask(bed.leader, f"QUORATE.TRANSFER {(bed.leader + 1) % 3 + 1}")
                await asyncio.sleep(1)
        assert isinstance(reply.exception(), TooLarge)
        assert await waiting == 1

    run(main)


@pytest.mark.parametrize("before", ["PING", "QUORATE.SNAPSHOT"])
def test_a_restart_ends_an_endless_script(before):
    async def main(bed):
        (await bed.begin(0, ENDLESS)).cancel()
        for place in range(3):
            await bed.ask(place, before)
        for host in bed.cluster.hosts:
            host.power_cut()
            host.restart()
        await asyncio.sleep(3)
        assert await asyncio.wait_for(bed.ask(0, "INCR half"), 1) == 1

    run(main)


@pytest.mark.parametrize("distance", [0, 1])
def test_a_node_that_is_cut_off_answers_its_held_requests(distance):
    async def main(bed):
        place = bed.leader + distance
        replies = [await bed.begin(place, request) for request in (ENDLESS, [b"INCR", b"half"])]
        bed.isolate(place)
        await asyncio.sleep(5)
        assert [reply.exception().code for reply in replies] == ["TIMEDOUT", "UNREACHABLE"]

    run(main)


def test_a_long_read_works_and_can_be_killed_without_space_for_a_checkpoint(monkeypatch):
    monkeypatch.setattr(long_commands, "_PAUSE_S", 0.1)

    async def refuse():
        raise DiskFull("no space")

    async def main(bed):
        bed.node(0).first.checkpoint = refuse
        assert await (await bed.begin(0, [b"EVAL_RO", SPIN + b"return 7", b"1", b"k"])) == 7
        reply = await bed.begin(0, ENDLESS_READ)
        assert await bed.ask(0, "SCRIPT KILL") == b"OK"
        with pytest.raises(Refused, match="killed by user"):
            await reply

    run(main)


# -- leases, while a node applies nothing --------


@pytest.fixture
def _format_4(monkeypatch):
    monkeypatch.setattr(formats, "FORMAT", 4)
    monkeypatch.setattr(long_commands, "_PAUSE_S", 0.3)
    monkeypatch.setattr(limits, "LONG_ELEMENT_COUNT_MAX", 20_000)


@pytest.mark.usefixtures("_format_4")
@pytest.mark.parametrize("distance", [0, 1])
def test_locks_outlast_a_command_that_holds_up_their_group(distance):
    async def main(bed):
        db = bed.client(bed.leader + distance)
        async with db.lock("one", lease=1) as one, db.lock("two", lease=2):
            reply = await bed.begin(0, ENDLESS)
            await bed.ask(bed.leader, f"QUORATE.TRANSFER {(bed.leader + 2) % 3 + 1}")
            await asyncio.sleep(4)
            assert not reply.done()
            with pytest.raises(TooLarge):
                await reply
            await asyncio.sleep(2)
            await db.put("k", "v", while_held=one)
        await db.close()

    run(main)


async def lose_lock(bed, accident):
    db = bed.client(bed.leader)
    lock = db.lock("one", lease=1)
    with suppress(LeaseLost):
        async with lock:
            (await bed.begin(0, ENDLESS)).cancel()
            if accident == "cut off":
                bed.isolate(bed.leader)
            else:
                (await bed.connect(bed.leader + 1)).send([b"QUORATE.RELEASE", b"one", lock.holder]).cancel()
            await asyncio.sleep(1.1)
            raise AssertionError("the lock was kept")


@pytest.mark.usefixtures("_format_4")
@pytest.mark.parametrize("accident", ["cut off", "released"])
def test_a_long_command_does_not_save_a_lock_that_is_lost(accident):
    run(lambda bed: lose_lock(bed, accident))


@pytest.mark.usefixtures("_format_4")
def test_a_renewal_that_no_leader_has_committed_is_found(monkeypatch):
    monkeypatch.setattr(early_renewals.EarlyRenewals, "_commit", lambda *_: asyncio.sleep(0, result=True))
    with pytest.raises(AssertionError, match="the lock was kept"):
        run(lambda bed: lose_lock(bed, "cut off"))


# -- histories under faults --------

# Each register is two keys, of which a script declares one. A long swap reads at its start and writes at its end.
READ_PAIR = b"local a = redis.call('get', KEYS[1]) " + SPIN + b"return {a, redis.call('get', KEYS[1] .. '+')}"
SWAP = (
    b"if (redis.call('get', KEYS[1]) or '') ~= ARGV[1] then return 0 end redis.call('set', KEYS[1], ARGV[2]) "
    + SPIN
    + b"redis.call('set', KEYS[1] .. '+', ARGV[2]) return 1"
)
PUSH = SPIN + b"return redis.call('rpush', KEYS[1], ARGV[1])"


class Workload:
    def __init__(self, bed, seed):
        self.bed, self.rng, self.numbers = bed, random.Random(seed), itertools.count(1)
        self.events, self.seen, self.is_over = [], {}, False
        self.acknowledged, self.refused = [], []

    def record(self, kind, **fields):
        self.events.append(Event(index=len(self.events), type=kind, **fields))

    async def repeat(self, place, use):
        while not self.is_over:
            with suppress(OperationError, OSError, TimeoutError):
                client = await asyncio.wait_for(self.bed.connect(place), 2)
                while not self.is_over:
                    await asyncio.sleep(self.rng.random() / 3)
                    await asyncio.wait_for(use(client), 8)
            await asyncio.sleep(0.3)

    async def use_register(self, client):
        key, number = self.rng.choice([b"{a}", b"{b}"]), next(self.numbers)
        old, new = self.seen.get(key), b"%d" % number
        f, value, request = self.rng.choice([
            ("write", new, [b"MSET", key + b"+", new, key, new]),
            ("cas", [old, new], [b"EVAL", SWAP, b"1", key, old or b"", new]),
            ("read", None, [b"MGET", key, key + b"+"]),
            ("read", None, [b"EVAL_RO", READ_PAIR, b"1", key]),
        ])  # fmt: skip
        call, outcome = {"process": number, "f": f, "key": key.decode()}, "info"
        self.record("invoke", value=value, **call)
        try:
            reply = await client.request(request)
            outcome = "fail" if reply == 0 else "ok"
            if f == "read":
                assert reply[0] == reply[1], "half of a command was seen"
                value = reply[0]
            self.seen[key] = value if f == "read" else new
        except DefiniteError:
            outcome = "fail"
        finally:
            self.record(outcome, value=value, **call)

    async def use_pipeline(self, client):
        pushes = {}
        for place in range(4):
            value = b"%d" % next(self.numbers)
            is_long = self.rng.random() < 0.15
            request = [b"EVAL", PUSH, b"1", b"list", value] if is_long else [b"RPUSH", b"list", value]
            pushes[value] = asyncio.create_task(client.request(request))
            await asyncio.sleep(0.001 * place)
        replies = dict(zip(pushes, await asyncio.gather(*pushes.values(), return_exceptions=True), strict=True))
        done = [(length, value) for value, length in replies.items() if isinstance(length, int)]
        assert done == sorted(done), "a pipeline has lost its order"
        self.acknowledged += done
        self.refused += [value for value, reply in replies.items() if isinstance(reply, DefiniteError)]
        await client.request([b"PING"])

    async def use_session(self):
        executor = RemoteExecutor(self.bed.env, list(map(self.bed.cluster.address_of, range(3))), timeout=seconds(1))
        while not self.is_over:
            value = b"%d" % next(self.numbers)
            try:
                self.acknowledged.append((await executor.write([b"EVAL", PUSH, b"1", b"list", value]), value))
            except OperationError as cause:
                if isinstance(cause, DefiniteError):
                    self.refused.append(value)
            await asyncio.sleep(self.rng.random())
        await executor.close()

    async def cause_fault(self, fault):
        place = self.rng.choice([self.bed.cluster.leader() or 1, self.rng.randrange(1, 4)]) - 1
        if fault == "kill":
            with suppress(OperationError):
                await self.bed.ask(place, "QUORATE.KILL")
        elif fault == "power":
            self.bed.cluster.hosts[place].power_cut()
            await asyncio.sleep(2 * self.rng.random())
            self.bed.cluster.hosts[place].restart()
        else:
            self.bed.isolate(place)
            await asyncio.sleep(2 * self.rng.random())
            self.bed.isolate(place, is_isolated=False)

    async def check(self, faults):
        uses = (self.use_register, self.use_register, self.use_pipeline)

        async def disturb():
            for fault in self.rng.sample(faults, len(faults)):
                await asyncio.sleep(1 + self.rng.random())
                await self.cause_fault(fault)
            await asyncio.sleep(2)
            self.is_over = True

        await asyncio.gather(disturb(), self.use_session(), *(self.repeat(n, use) for n in range(3) for use in uses))
        await asyncio.sleep(4)
        assert check(History(self.events), "cas-register").verdict == "valid", "the history is not linearizable"
        first, *others = [await self.bed.ask(place, "LRANGE list 0 -1") for place in range(3)]
        assert others == [first, first], "replicas differ"
        assert len(set(first)) == len(first), "a write was applied twice"
        assert all(first[length - 1 : length] == [value] for length, value in self.acknowledged), "a write was lost"
        assert not set(first) & set(self.refused), "a refused write was applied"
        assert len(self.acknowledged) > 10
        for replicas in zip(*(self.bed.node(place).replicas.values() for place in range(3)), strict=True):
            assert len({one.state.revision for one in replicas}) == 1, "replicas differ"
            assert not any(one.group.held.lines or one.state.parking.parked for one in replicas)


FAULTS = ["kill", "power", "partition"]


@pytest.mark.parametrize("seed", search(range(1, 41), quick_count=2))
def test_histories_are_linearizable_under_faults(seed):
    with marks.expect("store: a write met a reserved key"), marks.expect("replica: a long read ran on a view"):
        run(lambda bed: Workload(bed, seed).check(FAULTS), seed, group_count=1 + seed % 2)


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_histories_are_linearizable_if_loads_make_commands_long(seed, monkeypatch):
    """Every pair of keys exceeds the budget. Restarts give the nodes different caches."""

    def find_and_note(space, key):
        entry, store = find(space, key), space.store
        if store.undo is not None and space.db == 0 and not store.is_querying:
            used.setdefault(store.undo, set()).add(key)
        return entry

    find, used = Space.find, {}
    monkeypatch.setattr(Space, "find", find_and_note)
    monkeypatch.setattr(raft_recovery, "Limits", lambda **given: Limits(load_count_max=1, **given))
    with marks.expect("store: a write met a reserved key"):
        run(lambda bed: Workload(bed, seed).check(FAULTS), seed)
    assert max(map(len, used.values())) == 1, "a write has used too many keys in one piece"


def skip_nothing(self, _commands):
    self.is_skipping = False


@pytest.mark.parametrize(
    ("bug", "finding"),
    [
        ((Space, "is_reserved", lambda *_: False), "linearizable|lost|half|differ"),
        ((Parking, "begin_entry", skip_nothing), "lost its order"),
        ((held, "_connection_of", lambda caller: caller), "lost its order"),
    ],
)
def test_planted_bugs_are_found(bug, finding, monkeypatch):
    def look():
        for seed in range(1, 9):
            run(lambda bed, seed=seed: Workload(bed, seed).check([]), seed, group_count=2)

    monkeypatch.setattr(*bug)
    with pytest.raises(AssertionError, match=finding):
        look()
