"""Runs all services on keys in ranges, while faults hit every step of their commits and an operator reshapes ranges.

Each service has a ledger: one counter in the default keyspace and two in ranges, which every item raises together with
a counter of its own. Readers compare the three all the time. At the end each item must have been counted once.
"""

import asyncio
import collections
import contextlib
import random

from quorate.client import RemoteExecutor
from quorate.kernel import GroupId, seconds
from quorate.kernel.errors import IndefiniteError, OperationError
from quorate.node.server import Index, Keyspace, Move, Placement
from quorate.node.server.part import PartContext
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.store import Command, ReplyError, decisions, place_of
from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.services.workflows import current_step, step, workflow
from quorate.sim import World, make_env

SERVICES = ("jobs", "steps", "events", "once", "bodies")
VICTIMS = ("gateway", "range leader", "group leader", "worker")
LEASE_S = 3


async def count(tx, service, item):
    """Raise the counters of an item. The items differ in how they reach the ranges."""
    keys = [f"{{{service}}}", f"s:a-{service}", f"s:z-{service}", f"s:m-{service}-{item}"]
    for place, key in enumerate(keys):
        if item % 4 == 1 or (item % 5 and not place):  # a read in the group would hide missed conflicts in ranges
            tx.execute("INCR", key)
        elif place and (item % 4 == 2 or (item % 4 == 3 and place == 2)):
            shop = tx.tx_in("shop")
            shop.put(key[2:], int(await shop.get(key[2:]) or 0) + 1)
        else:
            tx.put(key, int(await tx.get(key) or 0) + 1)


@step(attempts=100, delays=[0.1])
async def count_step(item: int) -> None:
    await count(current_step().tx, "steps", item)


@workflow(name="steps")
async def counted(item: int) -> None:
    await count_step(item)


async def work(db):
    @db.queue("jobs", attempts=100, backoff=(0.1, 0.2)).worker(lease=LEASE_S)
    async def on_job(job):
        await count(job.tx, "jobs", job.payload)

    @db.stream("events", partitions=2).consumer("counter", lease=LEASE_S)
    async def on_event(event):
        await count(event.tx, "events", event.payload)

    db.workflow_worker(counted, lease=LEASE_S)


async def insist(call):
    """Repeat a call that is safe to repeat."""
    while True:
        with contextlib.suppress(OperationError):
            return await call()
        await asyncio.sleep(0.2)


class Campaign:
    """One run. The seed also selects the number of groups, the kind of time, and an index."""

    def __init__(self, world, seed, item_count):
        options = {"time": "interval", "clock_error_ms": 10} if seed % 5 == 0 else {}
        options |= {"indexes": {"kind": Index("kind", "global")}} if seed % 7 == 3 else {}
        shop = Keyspace(Placement("range", split_at=("m",)), database=0, prefix="s:", **options)
        self.group_count = 1 + (seed % 3 == 2)
        self.fleet = Fleet(world, group_count=self.group_count, keyspaces={"shop": shop}, node_count=3 + seed % 2)
        self.world, self.cluster, self.rng, self.item_count = world, self.fleet.cluster, random.Random(seed), item_count
        self.env, self.strikes = make_env(world.lab), collections.Counter()
        self.is_calm, self.quiet_until = False, seconds(3)
        # The calls without a known outcome, and the results of `race`.
        self.in_doubt, self.sums = set(), []

    # -- faults --------

    def aim(self, monkeypatch):
        """Offer a fault before and after each request of a joint commit."""

        def around(owner, name, describe):
            inner = getattr(owner, name)

            async def call(this, *args, **options):
                what, context = describe(this, *args)
                await self.maybe_strike(f"before {what}", context.env.node)
                self.world.at(self.world.now + 1_000, lambda: self.strike(f"during {what}", context.env.node))
                result = await inner(this, *args, **options)
                await self.maybe_strike(f"after {what}", context.env.node)
                if name == "ask_group" and not self.is_calm and self.rng.random() < 0.08:
                    return ReplyError("TIMEDOUT", "the reply of the group was lost")
                return result

            monkeypatch.setattr(owner, name, call)

        around(Gateway, "prepare", lambda gateway, *_: ("PREPARE", gateway._shared.context))
        around(Gateway, "_resolve_all", lambda gateway, *_: ("RESOLVE", gateway._shared.context))
        around(PartContext, "ask_group", lambda context, _group, args, _key: (args[0][8:].decode(), context))

    async def maybe_strike(self, moment, gateway):
        if not self.is_calm and self.world.now >= self.quiet_until:
            self.world.at(self.world.now, lambda: self.strike(moment, gateway))
            await asyncio.sleep(0.0001)

    def strike(self, moment, gateway):
        rng, world = self.rng, self.world
        if self.is_calm or world.now < self.quiet_until or rng.random() > (0.25 if "DECIDE" in moment else 0.08):
            return
        victim = rng.choice([*VICTIMS, "gateway", "gateway"])
        leaders = [node for node, part in self.parts() if any(one.is_leader for one in part.replicas.values())]
        node = {"range leader": rng.choice(leaders or [gateway]), "group leader": self.cluster.leader()}.get(victim)
        host = rng.choice(self.fleet.hosts) if victim == "worker" else self.cluster.host_of(node or gateway)
        length = seconds(rng.choice([0.05, 0.5, 2, 4]))
        self.strikes[moment, victim] += 1
        self.quiet_until = world.now + length + seconds(rng.random())
        begin, end = rng.choice(
            [
                (host.power_cut, host.restart),
                (host.pause, host.resume),
                (lambda: world.partitions.isolate(host, self.cluster.hosts), world.partitions.heal),
            ]
        )
        begin()
        world.at(world.now + length, end)

    def parts(self):
        found = [(node, server.node.keyspaces.get("shop")) for node, server in self.cluster.live().items()]
        return [(node, part) for node, part in found if part is not None]

    async def operate(self):
        while not self.is_calm:
            await asyncio.sleep(3 * self.rng.random())
            for node, part in self.parts():
                host = self.cluster.host_of(node)
                if (life := host.incarnation) and life.loop is part.context.failed.get_loop() and not host.is_paused:
                    life.enter(self.reshape, part)

    def reshape(self, part):
        for upkeep in [one for one in part.upkeeps.values() if one.replica.is_leader and one.replica.host.is_running]:
            voters, nodes = upkeep.replica.raft.configuration.voters, [host.node for host in self.cluster.hosts]
            match self.rng.randrange(6):
                case 0:
                    upkeep.maybe_split_at(self.rng.choice([b"a-j", b"b", b"m-j", b"m-s", b"z", b"z-o"]))
                case 1:
                    upkeep.maybe_merge_left()
                case 2:
                    upkeep.order(Move(voters, tuple(sorted(self.rng.sample(nodes, len(voters))))))

    # -- clients --------

    def connect(self):
        addresses = [self.cluster.address_of(place) for place in range(len(self.cluster.hosts))]
        self.rng.shuffle(addresses)
        return Client(RemoteExecutor(self.env, addresses, timeout=seconds(10)))

    async def submit(self, db, service, item):
        async def order(tx):
            if await tx.get(f"order-{item}") is None:
                tx.put(f"order-{item}", 1)
                db.queue("jobs").put_in(tx, item)

        @db.once("{key}", resolve="repeat", lease=LEASE_S)
        async def call(key: str) -> None:
            await count(db.once_transaction(), "once", item)

        if service == "jobs":
            await insist(lambda: db.ranges("shop").run(order))
        elif service == "steps":
            await insist(lambda: db.start(counted, item, id=str(item)))
        elif service == "events":
            await insist(lambda: db.stream("events", partitions=2).append(item, key=str(item), id=str(item)))
        elif service == "once":
            await insist(lambda: call(f"{{once}}{item}"))
        else:  # only the session protects it
            await self.try_once(item, lambda: db.run(lambda tx: count(tx, "bodies", item)))

    async def race(self, db, item):
        """Raise one counter from all clients at the same time, and so on different gateways."""

        async def add(tx):
            tx.put("s:sum", total := int(await tx.get("s:sum") or 0) + 1)
            return total

        self.sums.append(await self.try_once(None, lambda: db.run(add) if item % 3 else db.increment("s:sum")))

    async def try_once(self, name, call):
        async def attempt():
            try:
                return await call()
            except IndefiniteError:
                self.in_doubt.add(name)

        return await insist(attempt)

    async def read_in_order(self, clients):
        """A read after another one, on any node, must not find fewer items."""
        while not self.is_calm:
            service, counts = self.rng.choice(SERVICES), []
            with contextlib.suppress(OperationError):
                for key in self.rng.sample([f"{{{service}}}", f"s:a-{service}", f"s:z-{service}"], 3):
                    counts.append(int(await self.rng.choice(clients).get(key) or 0))  # noqa: PERF401  (kept after an error)
            assert counts == sorted(counts), f"a reader saw a part of a commit of {service}: {counts}"
            await asyncio.sleep(0.3 * self.rng.random())

    async def compare_snapshots(self, db):
        """Each state of a group must match one snapshot of the ranges."""
        while not self.is_calm:
            await asyncio.sleep(0.5 * self.rng.random())
            service, server = self.rng.choice(SERVICES), self.rng.choice(list(self.cluster.live().values()))
            key = b"{%b}" % service.encode()
            store = server.node.replicas[GroupId(1 + place_of(key, self.group_count))].state
            if time := decisions.decided_until(store):
                own = store.query(Command(0, [b"GET", key]), 0)
                with contextlib.suppress(OperationError):
                    found = await db.ranges("shop").get_many([f"a-{service}", f"z-{service}"], as_of=time)
                    assert found == [own, own], f"the group has {own} for {service}, but its snapshot has {found}"

    async def load(self, clients):
        tasks = []
        for item in range(self.item_count):
            tasks += [asyncio.create_task(self.submit(self.rng.choice(clients), one, item)) for one in SERVICES]
            tasks += [asyncio.create_task(self.race(db, item)) for db in clients]
            await asyncio.sleep(self.rng.choice([0, 0, 2, 4]))
        await asyncio.gather(*tasks)
        await asyncio.sleep(2)
        self.is_calm = True

    # -- the verdict --------

    async def account(self, db):
        for service in SERVICES:
            keys = [f"m-{service}-{item}" for item in range(self.item_count)]
            for _ in range(30):
                found = [int(one or 0) for one in await insist(lambda keys=keys: db.ranges("shop").get_many(keys))]
                doubts = self.in_doubt if service == "bodies" else ()
                if not (lost := [item for item, one in enumerate(found) if not one and item not in doubts]):
                    break
                await asyncio.sleep(1)
            assert not lost, f"effects of {service} were lost: {found}"
        await asyncio.sleep(2 * LEASE_S)
        for service in SERVICES:
            found = await db.ranges("shop").get_many([f"m-{service}-{item}" for item in range(self.item_count)])
            assert set(found) <= {b"1", None}, f"effects of {service} were repeated: {found}"
            ledger = [int(await db.get(key) or 0) for key in (f"{{{service}}}", f"s:a-{service}", f"s:z-{service}")]
            assert ledger == [found.count(b"1")] * 3, f"the ledger of {service} is {ledger}, for the items {found}"
        sums = [one for one in self.sums if one is not None]
        assert len(set(sums)) == len(sums) <= int(await db.get("s:sum") or 0) <= len(self.sums), f"sums: {self.sums}"

    def leftovers(self):
        stores = [one.state for server in self.cluster.live().values() for one in server.node.replicas.values()]
        found = [
            key for store in stores for key in store.query(Command(store.system_space.db, [b"KEYS", b"decision:*"]), 0)
        ]
        for _node, part in self.parts():
            found += part._clients.turns._last
            for replica in part.replicas.values():
                found += [*replica.state.prepared, *replica.state.unsettled, *replica.claims._held]
        return found

    async def run(self):
        self.fleet.start(work, 2)
        async with contextlib.AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(self.connect()) for _ in range(3)]
            await asyncio.sleep(3)
            watchers = (self.operate(), self.read_in_order(clients), self.compare_snapshots(clients[0]))
            await asyncio.gather(self.load(clients), *watchers)
            await asyncio.sleep(max(0, self.quiet_until - self.world.now) / 1e9)
            await self.account(clients[0])
        for _ in range(20):
            if not self.leftovers():
                return
            await asyncio.sleep(1)
        raise AssertionError(f"records or locks have leaked: {self.leftovers()}")


def run_campaign(seed, monkeypatch, item_count=12):
    """Raise AssertionError or TimeoutError; return the number of faults by moment and victim."""
    with World(seed, buggify=True) as world, monkeypatch.context() as patch:
        campaign = Campaign(world, seed, item_count)
        campaign.aim(patch)
        world.run(campaign.run(), timeout=seconds(400))
    return campaign.strikes
