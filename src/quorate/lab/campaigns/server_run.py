"""One run at loop level: the whole shipped server on simulated machines, with faults, recovery and checks.

Phase one: clients use every node's Redis port while drawn and aimed faults are applied. Phase two: the faults end, a
quorum is kept and all other nodes stay dead; the quorum must serve again, and every key is read once more. Then the
histories of the clients are checked. Invariants across nodes are checked during the whole run (see `invariants`).
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, TypeVar

from quorate.base.env import Address
from quorate.kernel import MILLISECOND, SECOND, Duration, GroupId, NodeId, marks, milliseconds, seconds
from quorate.kernel.errors import Corrupt, SyncFailed
from quorate.lab.campaigns.aims import AIM_NAMES
from quorate.lab.campaigns.amnesia import AmnesiaCheck
from quorate.lab.campaigns.clients import ShippedClient, do_chores, operate
from quorate.lab.campaigns.conditions import Conditions, draw_conditions
from quorate.lab.campaigns.exercises import Sessions, make_exercises
from quorate.lab.campaigns.invariants import Watcher
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.outcome import FaultyRun, conclude, require_linearizable
from quorate.lab.campaigns.paged_collections import TINY_PAGES, PagedCollections
from quorate.lab.campaigns.views import await_full_views
from quorate.lab.load import Bucket, Intent, Recorder, Worker, Workload, final_reads
from quorate.lab.systems import Client
from quorate.node.server import Keyspace, Storage
from quorate.protocols.ordering import Replicator
from quorate.races.cluster.cluster import SimClient, SimCluster
from quorate.sim import (
    Nemesis,
    Stream,
    TCPPolicy,
    World,
    choose_quorum,
    make_env,
)

CALL_TIMEOUT_S = 1.6
# The shipped client makes three attempts within this time.
SHIPPED_TIMEOUT_S = 2.4
T = TypeVar("T")

# A healthy quorum must serve again within this time. The longest pause between retransmissions is one second here, so
# that a slow reconnect is not mistaken for a node that hangs.
PROGRESS_BOUND = seconds(20)
# Maximum number of callbacks on a node's loop per group in an idle second; heartbeats and timers take up to 120.
QUIET_CALLBACKS_MAX = 400
# A longer turn would act as a pause of all nodes, also while they must make progress.
TURN_NS_MAX = milliseconds(50)
KEY_COUNT = 5
OPERATIONS_PER_KEY_MAX = 70


class LoopRun(FaultyRun):
    """One run at loop level; see the module."""

    def __init__(self, options: SimOptions, world: World, conditions: Conditions, *, is_traced: bool = False) -> None:
        self.options = options
        self.world = world
        self.conditions = conditions
        self.recorder = Recorder(lambda: world.now)
        self.watcher = Watcher(self._machines, self._moment, self._tell if is_traced else None)
        self.cluster = SimCluster(
            world,
            node_count=conditions.node_count,
            replica_class=self.watcher.watched(
                Sessions.TABLE_COUNT_MAX if "sessions" in conditions.exercises else 0,
                TINY_PAGES if conditions.has_tiny_pages else None,
            ),
            storage=Storage(
                checkpoint_entry_count=conditions.checkpoint_entry_count,
                trailing_entry_count=conditions.trailing_entry_count,
                segment_bytes_max=16 << 10,
                # Half of the runs write beyond the file's end, where a torn write changes the file's length.
                reserve_bytes=world.choices.stream("reserved space").below(2) << 12,
                # Half of the runs sync in the background, where a power cut can happen between a write and its sync.
                inline_sync_bytes_max=world.choices.stream("inline sync").below(2) << 18,
                free_bytes_min=0,
            ),
            group_count=conditions.group_count,
            lease_reads=conditions.lease_reads,
            design=options.design,
            keyspaces=self._keyspaces(),
        )
        hosts = {host.number: host for host in self.cluster.hosts}
        self.promises = self.cluster.design.promises(sorted(hosts))
        self._data_count = len(hosts) - self.promises.witness_count
        self.nemesis = Nemesis(world, hosts, atlas=conditions.atlas)
        self.cluster.is_damaged = self.nemesis.is_damaged
        self._amnesia = AmnesiaCheck(self.cluster)
        self.nemesis.has_recovered = self._amnesia.has_recovered
        self._aim(conditions.aims, [host.node for host in self.cluster.hosts], self.cluster.leader)
        if conditions.has_random_faults:
            self._draw_faults(sorted(hosts), options.time, conditions.mix)
        self.lab = make_env(world.lab)
        self.exercises = make_exercises(conditions.exercises, self.lab, world.choices.random("exercises"))
        if conditions.has_tiny_pages:
            self.exercises.append(PagedCollections(self.lab, world.choices.random("collections")))

    def _keyspaces(self) -> dict[str, Keyspace]:
        return {}

    def _machines(self, group: GroupId) -> Sequence[Replicator]:
        return [server.node.replicas[group].machine for server in self.cluster.live().values()]

    def _all_machines(self) -> Sequence[Replicator]:
        return [replica.machine for server in self.cluster.live().values() for replica in server.node.replicas.values()]

    def _tell(self, node: NodeId, text: str) -> None:
        self.world.trace(f"node-{node}", text)

    def _moment(self, name: str, node: NodeId) -> None:
        self.aimer.happened(name, node)

    # -- the run ------------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run both phases and the checks; raise Failed, or the world's own error."""
        world, span = self.world, self.options.time
        self.cluster.start()
        self._revive()
        world.run(self._work(span), timeout=seconds(span / SECOND + 60))
        self._end_faults()
        world.run(self._prove_progress(), timeout=seconds(PROGRESS_BOUND / SECOND + 60))
        self._raise_if_broken()
        if not (self.watcher.losses.uncommitted or self.promises.has_stale_reads):
            require_linearizable(self.recorder.history())

    def _revive(self) -> None:
        """Restart nodes that stopped after a failed sync, as a supervisor would. Nodes with damaged files stay down.

        Any other reason fails the run.
        """
        self._amnesia.check_invariants()
        for server in self.cluster.live().values():
            server.node.check_invariants()
        stopped = self.cluster.stopped
        for node, cause in list(stopped.items()):
            if isinstance(cause, Corrupt) and self.cluster.is_damaged(node):
                continue
            if not isinstance(cause, SyncFailed):
                raise Failed("node stopped", f"node {node} stopped: {cause.code.lower()}: {cause}")
            host = self.cluster.host_of(node)
            if not host.is_running:
                del stopped[node]
                host.restart()
        self.world.at(self.world.now + 300 * MILLISECOND, self._revive)

    def _clients(self) -> list[Worker]:
        conditions, cluster = self.conditions, self.cluster
        addresses = [cluster.address_of(place) for place in range(len(cluster.hosts))]
        workers = []
        for number in range(conditions.worker_count):
            place = number % len(addresses)
            around = addresses[place:] + addresses[:place]
            client: Client = SimClient(self.lab, around[0])
            timeout_s = CALL_TIMEOUT_S
            # If sessions are forgotten quickly, the first request of a session may be applied twice.
            if number % 2 and "sessions" not in conditions.exercises:
                client = ShippedClient(self.lab, around, timeout_s=SHIPPED_TIMEOUT_S)
                # A compare-and-set takes two requests.
                timeout_s = 2 * SHIPPED_TIMEOUT_S
            workers.append(
                Worker(
                    number=number,
                    worker_count=100,
                    client=client,
                    recorder=self.recorder,
                    timeout_s=timeout_s,
                )
            )
        return workers

    async def _work(self, span: int) -> None:
        world, conditions = self.world, self.conditions
        self.workload = Workload(
            world.choices.random("workload"), key_count=KEY_COUNT, operation_count_max=OPERATIONS_PER_KEY_MAX
        )
        bucket = Bucket(rate=conditions.operations_per_second)
        workers = self._clients()
        tasks = [worker.run(self.workload, bucket, span) for worker in workers]
        addresses = [self.cluster.address_of(place) for place in range(self._data_count)]
        stop_at = self.lab.clock.now() + span - world.now
        tasks += [exercise.run(addresses, stop_at) for exercise in self.exercises]
        if conditions.has_chores:
            tasks.append(
                do_chores(
                    self.lab, self.cluster, world.choices.random("chores"), span, large_values=conditions.large_values
                )
            )
        if conditions.has_operator:
            tasks.append(operate(self.cluster, world.choices.random("operator"), span))
        await asyncio.gather(*tasks)
        for worker in workers:
            await worker.close()

    def _end_faults(self) -> None:
        """Keep a quorum, leave all other nodes dead, and heal everything else."""
        self.aimer.is_stopped = True
        world = self.world
        sound = [node for node in sorted(self.nemesis.targets) if not self.nemesis.is_damaged(node)]
        kept = self._survivors(sound)
        world.trace("nemesis", f"faults end; nodes {kept} are kept")
        # A kept node whose sync failed may still be stopping: it is restarted afterwards.
        self.cluster.stopped = {node: cause for node, cause in self.cluster.stopped.items() if node in kept}
        for host in self.cluster.hosts:
            host.disk.policy = type(host.disk.policy)(sync_max=host.disk.policy.sync_max)
        world.links.policy = type(world.links.policy)()
        if self.promises.has_views:
            await_full_views(world, self.nemesis, self._all_machines, self.conditions.group_count)
        self.nemesis.mend(keep=kept)
        self.kept = [node for node in kept if node <= self._data_count]

    def _survivors(self, sound: list[int]) -> Sequence[int]:
        nodes = sorted(self.nemesis.targets)
        needed_count = len(nodes) - self.promises.crash_count
        return choose_quorum(sound, self.world.choices.stream("quorum"), needed_count)

    async def _prove_progress(self) -> None:
        recorder = self.recorder
        deadline = recorder.now_ns() + PROGRESS_BOUND
        workers = [
            Worker(
                number=50 + node,
                worker_count=100,
                client=SimClient(self.lab, Address(self.cluster.hosts[node - 1].ip, 6379)),
                recorder=recorder,
                timeout_s=CALL_TIMEOUT_S,
            )
            for node in self.kept
        ]
        self.workload.keys.append("counter-last")
        for worker in workers:
            while (await worker.perform(Intent("increment", "counter-last", 1))).outcome != "ok":
                if recorder.now_ns() > deadline:
                    why = "; ".join(f"node {node}: {cause}" for node, cause in self.cluster.stopped.items())
                    raise Failed(
                        "no progress",
                        f"nodes {self.kept} are healthy, but a write through node {worker.number - 50} was not "
                        f"accepted within {PROGRESS_BOUND / SECOND:.0f} s {why}".strip(),
                    )
                await asyncio.sleep(0.1)
        unread = await final_reads(workers, self.workload.keys, deadline_ns=deadline + SECOND, now_ns=recorder.now_ns)
        if unread:
            raise Failed("no progress", f"{len(unread)} keys could not be read from a healthy quorum: {unread[:5]}")
        for worker in workers:
            await worker.close()
        for exercise in self.exercises:
            await exercise.finish(self.cluster.address_of(self.kept[0] - 1))
        await self._compare_states()

    async def _compare_states(self) -> None:
        """Save the state of every kept node, and compare the saved values, expiry indexes, sessions and members."""
        servers = self.cluster.live()
        for group in next(iter(servers.values())).node.replicas:
            replicas = {
                node: server.node.replicas[group] for node, server in servers.items() if node <= self._data_count
            }
            for _ in range(100):
                indexes = [await self._result(node, replica.checkpoint) for node, replica in replicas.items()]
                # A node that has applied more since then may have taken another checkpoint by itself.
                if len({*indexes, *(replica.state.applied_index for replica in replicas.values())}) == 1:
                    break
                await asyncio.sleep(0.1)
            else:
                raise Failed("no progress", f"group {group}: healthy nodes do not apply the same entries: {indexes}")
            self.watcher.compare(group, {node: replica.base for node, replica in replicas.items()})
            self.watcher.audit(group, next(iter(replicas.values())).state)
        callbacks = self.world.scheduler.step_count
        await asyncio.sleep(1)
        callbacks = (self.world.scheduler.step_count - callbacks) // (len(servers) * self.conditions.group_count)
        if callbacks > QUIET_CALLBACKS_MAX:
            raise Failed("too costly", f"a node made {callbacks} callbacks per group in an idle second")

    async def _result(self, node: NodeId, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on a node's own loop."""
        incarnation = self.cluster.host_of(node).incarnation
        assert incarnation is not None, "the node is running"
        task: asyncio.Future[T] = incarnation.loop.create_task(function())
        return await self.world.result(task)

    def _raise_if_broken(self) -> None:
        if self.watcher.broken is not None:
            raise self.watcher.broken


def run_loop(
    options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False, kind: type[LoopRun] = LoopRun
) -> Outcome:
    """Run one plan at loop level and return its outcome; never raises for a failure of the system.

    Args:
        options: the options of the run.
        fixed: conditions to use instead of drawn ones.
        trace: print one line per notable event to standard error.
        kind: the clients and checks.
    """
    began = time.process_time()
    marks.reset()
    lag = TURN_NS_MAX if options.has_turns else Duration(0)
    world = World(options.seed, tcp=TCPPolicy(retransmit_max=SECOND), trace=trace, buggify=True, lag=lag)
    # A run with fixed conditions looks for one thing, and another client would only slow it down.
    drawn: dict[str, object] = {"has_disk_faults": world.choices.stream("disk faults").chance(0.25)}
    fixed = drawn if fixed is None else {"has_tiny_pages": False, **fixed}
    conditions = draw_conditions(world.choices, AIM_NAMES, fixed, options.node_count, options.design)
    world.links.policy, world.disk_policy = conditions.link, conditions.disk
    with _silence(), _yields_take_time(world.choices.stream("yields")), world:
        run = kind(options, world, conditions, is_traced=trace)
        return conclude(
            run, run.recorder.outcomes, conditions.node_count, began=began, broken=lambda: run.watcher.broken
        )


@contextlib.contextmanager
def _yields_take_time(dice: Stream) -> Iterator[None]:
    """Make half of all `asyncio.sleep(0)` take up to 20 ms.

        Long work yields to the loop that way, and a simulated processor is infinitely fast. Without this, a checkpoint
    would be finished before the next message arrives.
    """
    sleep = asyncio.sleep

    async def sleep_a_little(delay: float, result: object = None) -> object:
        return await sleep(delay or max(0, dice.between(-20_000, 20_000)) / 1e6, result)

    asyncio.sleep = sleep_a_little  # type: ignore[assignment]
    try:
        yield
    finally:
        asyncio.sleep = sleep


@contextlib.contextmanager
def _silence() -> Iterator[None]:
    """Keep the log lines of simulated nodes off the terminal."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)
