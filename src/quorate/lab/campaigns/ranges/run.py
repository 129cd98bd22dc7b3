"""One run with ranges: the faults of the loop level, while an operator splits, merges and moves ranges.

Clients work in short bursts around the operator's actions, so that few operations meet many conflicts. Each entry must
have the same effect on all replicas. Afterwards all nodes return. Every key must accept a write, every transaction must
be resolved, each range must be on exactly its members with equal content, and all ranges must fall asleep.
"""

import asyncio
import random
import zlib
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.common.keys import PAGES
from quorate.client import ISOLATIONS, RangeKeyspace, RemoteExecutor
from quorate.kernel import Duration, NodeId, milliseconds, seconds
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.paged_collections import TINY_PAGES
from quorate.lab.campaigns.ranges.collections import RangeCollections, has_garbage
from quorate.lab.campaigns.ranges.targeted import run_targeted
from quorate.lab.campaigns.ranges.workload import ACCOUNTS, LISTS, REGISTERS, SLOTS, Workload
from quorate.lab.campaigns.server_run import PROGRESS_BOUND, LoopRun, run_loop
from quorate.node.server import Index, Keyspace, Move, Placement, RangesPart
from quorate.protocols.transactions import STATES, Commit, Scan, Vote
from quorate.sim import LinkPolicy

_NAME: Final = "shop"
_SKEW_MS_MAX: Final = 400
_CLOCK_ERROR_MS: Final = 20
_CLIENT_COUNT: Final = 16
# With more aimed faults, some range is always without a leader, and few transactions meet.
_AIMED_SHARE: Final = 0.1
# An action of the operator → the moment at which faults are aimed after it; see `aims`.
_ACTS: Final = {
    "split": "checkpoint",
    "merge": "checkpoint",
    "move": "changed members",
    "new leader": "handed over",
    "skew, split, new leader": "led",
}


class RangesRun(LoopRun):
    """One run; see the module. The seed selects the isolation level, the kind of time, and an index of the accounts."""

    def _keyspaces(self) -> dict[str, Keyspace]:
        seed, history_s = self.options.seed, self.world.choices.random("history").choice((1, 600))
        isolation = ISOLATIONS[seed % len(ISOLATIONS)]
        self._keyspace = Keyspace(Placement(by="range"), isolation=isolation, database=0, history_s=history_s)
        if seed % 5 == 0:
            self._keyspace = replace(self._keyspace, time="interval", clock_error_ms=_CLOCK_ERROR_MS)
        if seed % 11 < 3:
            self._keyspace = replace(self._keyspace, indexes={"balance": Index("balance", "global")})
        return {_NAME: self._keyspace}

    def _moment(self, name: str, node: NodeId) -> None:
        if self.world.choices.stream("moments").chance(_AIMED_SHARE):
            super()._moment(name, node)

    def _parts(self) -> dict[NodeId, RangesPart]:
        parts = {node: server.node.keyspaces[_NAME] for node, server in self.cluster.live().items()}
        return {node: part for node, part in parts.items() if isinstance(part, RangesPart)}

    def _connect(self, *nodes: NodeId) -> RemoteExecutor:
        addresses = [self.cluster.address_of(node - 1) for node in nodes or [one.node for one in self.cluster.hosts]]
        # Only patient clients see the timeouts of gateways; the others repeat a request that is still running.
        timeout = seconds(6 if self.world.choices.stream("patience").chance(0.5) else 2)
        return RemoteExecutor(self.lab, addresses, timeout=timeout)

    async def _work(self, span: int) -> None:
        rng = self.world.choices.random("operator")
        self._workload = Workload(self._keyspace, self.world.choices.random("workload"), self.recorder.outcomes)
        # The watched part and the error of the clock of each node; range and index → checksum of the state.
        self._watched: dict[NodeId, RangesPart] = {}
        self._skews_ms: dict[NodeId, int] = {}
        self._effects: dict[tuple[int, int], int] = {}
        await self._begin(rng)
        idle = [(RangeKeyspace(one := self._connect(), _NAME), one) for _ in range(_CLIENT_COUNT)]

        async def step(client: tuple[RangeKeyspace, RemoteExecutor]) -> None:
            await asyncio.sleep(rng.random() * 0.02)
            await self._workload.step(*client)
            idle.append(client)

        self._tasks: list[asyncio.Task[None]] = []
        if self.conditions.has_tiny_pages:
            self.exercises = [RangeCollections(self.lab, self.world.choices.random("collections in ranges"))]
            addresses = [self.cluster.address_of(host.node - 1) for host in self.cluster.hosts]
            stop_at = self.lab.clock.now() + span - self.world.now
            self._tasks.append(asyncio.create_task(self.exercises[0].run(addresses, stop_at)))
        while self.world.now < span:
            burst_count = min(len(idle), self.conditions.worker_count + 1)
            self._tasks += [asyncio.create_task(step(idle.pop())) for _ in range(burst_count)]
            await asyncio.sleep(rng.random() * 0.02)
            self._operate(rng)
            await asyncio.sleep(rng.random() ** 2 * 0.5)
        self.world.at(self.world.now + seconds(1), self._end_faults)
        await asyncio.gather(*self._tasks)
        for _shop, executor in idle:
            await executor.close()

    async def _begin(self, rng: random.Random) -> None:
        """Set links and clocks. In most runs, hold faults back until the first range has a leader."""
        links, hosts = self.world.links, self.cluster.hosts
        if self._keyspace.clock_error_ms:
            self.nemesis.atlas = replace(self.nemesis.atlas, drift_ppb_max=0, jump_max=Duration(0))
        links.policy = replace(links.policy, lose=links.policy.lose / 5)  # each loss stops a stream for 200 ms
        # Frames synchronise hybrid clocks, so skew matters only if clients are faster than some of them.
        for host in hosts:
            links.policies[0, host.number] = links.policies[host.number, 0] = LinkPolicy()
            if rng.random() < 0.5:
                links.policies[host.number, rng.choice(hosts).number] = LinkPolicy(latency=milliseconds(25))
            self._skew(host.node, rng.randint(-_SKEW_MS_MAX, _SKEW_MS_MAX))
        if rng.random() < 0.9:
            self.nemesis.is_stopped = self.aimer.is_stopped = True
            await asyncio.sleep(1.2)
            self.nemesis.is_stopped = self.aimer.is_stopped = False

    def _skew(self, node: NodeId, skew_ms: int) -> None:
        if self._keyspace.clock_error_ms:
            skew_ms = max(-_CLOCK_ERROR_MS, min(skew_ms, _CLOCK_ERROR_MS))
        self.cluster.host_of(node).jump_wall(milliseconds(skew_ms - self._skews_ms.get(node, 0)))
        self._skews_ms[node] = skew_ms

    def _operate(self, rng: random.Random) -> None:
        for node, part in self._parts().items():
            if self._watched.get(node) is not part:
                self._watch(node, part)
            host = self.cluster.host_of(node)
            life = host.incarnation  # after a restart, the part is that of the previous life for a moment
            if life and life.loop is part.context.failed.get_loop() and not host.is_paused and rng.random() < 0.7:
                life.enter(self._reshape, node, part, rng)

    def _watch(self, node: NodeId, part: RangesPart) -> None:
        """Compare the effects of a node's entries with those on other nodes, and aim faults at its commits."""
        apply, commit, self._watched[node] = part.copies.apply, part.gateway.commit, part
        part.shared.page_limits = TINY_PAGES

        def watched_apply(copy: Any) -> list[Vote | None]:
            votes, effect = apply(copy), zlib.crc32(STATES.encode(copy.state))
            if self._effects.setdefault((copy.state.id, copy.applied.index), effect) != effect:
                where = f"entry {copy.applied.index} of the range at {copy.state.start!r}"
                raise Failed("divergence", f"{where} had another effect on node {node} than before")
            if copy.state.prepared:
                self._moment("took entries", node)
            return votes

        async def watched_commit(request: Commit, *, is_cleanup: bool = False) -> Vote:
            self._moment("proposed", node)
            return await commit(request, is_cleanup=is_cleanup)

        vars(part.copies)["apply"], vars(part.gateway)["commit"] = watched_apply, watched_commit

    def _reshape(self, node: NodeId, part: RangesPart, rng: random.Random) -> None:
        led = [one for one in part.upkeeps.values() if one.replica.is_leader and one.replica.host.is_running]
        if not led:
            return
        upkeep = rng.choice(led)
        voters = upkeep.replica.raft.configuration.voters
        act = rng.choice(list(_ACTS)) if len(part.shared.directory.reports) > 1 else "split"
        self.nemesis.counts[f"operator: {act}"] += 1
        if "skew" in act:
            self._skew(node, rng.randint(-_SKEW_MS_MAX, _SKEW_MS_MAX))
        if "split" in act:
            if not (self.conditions.has_tiny_pages and rng.random() < 0.5 and _maybe_split_pages(upkeep, rng)):
                upkeep.maybe_split_at(rng.choice(SLOTS[1:]).encode())
            upkeep.replica.end_turn()
        if act == "merge":
            upkeep.maybe_merge_left()
        if act == "move":
            nodes = rng.sample([host.node for host in self.cluster.hosts], len(voters))
            upkeep.order(Move(voters, tuple(sorted(nodes))))
        if "skew" in act and rng.random() < 0.25:
            key = next((key for key in LISTS if key.encode() >= upkeep.replica.state.start), LISTS[-1])
            self._tasks.append(self.world.lab.loop.create_task(self._depose(node, key, rng)))
        elif "leader" in act:
            upkeep.order(Move(voters, voters, rng.choice(voters)))
        self._moment(_ACTS[act], node)

    async def _depose(self, node: NodeId, key: str, rng: random.Random) -> None:
        """Cut off the leader of a key, and advance its clock. A transfer would tell its successor the new time."""
        hosts = self.cluster.hosts
        await asyncio.sleep(rng.random() * 0.03)
        self.world.partitions.isolate(self.cluster.host_of(node), hosts)
        self.world.at(self.world.now + seconds(1.5), self.world.partitions.heal)
        self._skew(node, 5 * _SKEW_MS_MAX)
        if not self._keyspace.clock_error_ms and (part := self._parts().get(node)):
            # The node distrusts such a jump of its wall clock, but safety must not depend on that.
            part.gateway.clock.observe(part.gateway.clock.wall() + 5_000 * _SKEW_MS_MAX)
        old, new = self._connect(node), self._connect(hosts[node % len(hosts)].node)
        await self._workload.probe(RangeKeyspace(old, _NAME), RangeKeyspace(new, _NAME), key)
        await asyncio.gather(old.close(), new.close())

    def _survivors(self, sound: list[int]) -> list[int]:
        return sound

    async def _prove_progress(self) -> None:
        executor, deadline = self._connect(), self.world.now + PROGRESS_BOUND
        shop = RangeKeyspace(executor, _NAME)
        while not await self._workload.maybe_finish(shop):
            if self.world.now > deadline:
                raise Failed("no progress", "all nodes are healthy, but some keys cannot be read or written")
            await asyncio.sleep(0.2)
        if self.conditions.has_tiny_pages:
            await self.exercises[0].finish(self.cluster.address_of(next(iter(self._parts())) - 1))
            while await has_garbage(shop):
                if self.world.now > deadline + PROGRESS_BOUND:
                    raise Failed("no progress", "unused pages are not removed")
                await asyncio.sleep(0.5)
        await executor.close()
        self._workload.judge()
        while problem := self._unrest():
            if self.world.now > deadline + PROGRESS_BOUND:
                raise problem
            await asyncio.sleep(0.5)

    def _unrest(self) -> Failed | None:
        """Return why the cluster is not yet at rest."""
        parts = self._parts()
        for node, part in parts.items():
            for range_id, replica in part.replicas.items():
                where = f"the range at {replica.state.start!r} on node {node}"
                members = replica.copy.applied.configuration.members
                if any(map(self.nemesis.is_damaged, members)):
                    # The range stays awake for its lost copy, and may be unable to finish a move.
                    members = tuple(one for one in members if one in parts and node in members)
                elif range_id in part.shared.awake or not replica.is_idle or node not in members:
                    return Failed("no progress", f"{where} is neither asleep nor removed")
                for other in members:
                    if other not in parts or _content(parts[other], range_id) != _content(part, range_id):
                        return Failed("divergence", f"{where} differs from its copy on node {other}")
        return None


def _maybe_split_pages(upkeep: Any, rng: random.Random) -> bool:
    """Split a range at one of its pages."""
    state, (start, end) = upkeep.replica.state, PAGES
    scan = Scan(max(start, state.start), min(end, state.end), state.time, 200)
    found = upkeep.replica.machine.versions.page(scan).rows if scan.start < scan.end else []
    return bool(found and upkeep.maybe_split_at(rng.choice(found)[0]))


def _content(part: RangesPart, range_id: int) -> object:
    machine = part.copies.machines.get(range_id)
    if machine is None:
        return None
    state = machine.state
    keys = [key for key in map(str.encode, LISTS + REGISTERS + ACCOUNTS) if state.start <= key < state.end]
    return state, [
        row for at in (state.floor, state.time) for row in machine.versions.lookup(keys, at, 0).rows if row[2]
    ]


def run_ranges(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Make one run and return its outcome; see `run_loop`, and `run_targeted` for a `scope` or an `anomaly`."""
    if fixed and fixed.keys() & {"scope", "anomaly"}:
        return run_targeted(options, fixed)
    has_disk_faults = not fixed and options.seed % 5 == 4
    always: dict[str, object] = {
        "has_disk_faults": has_disk_faults,
        "damaged_max": int(has_disk_faults),
        "group_count": 1,
        "exercises": (),
        "node_count": (3, 4, 4, 3, 5, 4, 3)[options.seed % 7],
        "has_random_faults": options.seed % 3 != 0,
        "has_tiny_pages": not fixed and options.seed % 13 < 4,
    }
    return run_loop(options, always | (fixed or {}), trace=trace, kind=RangesRun)
