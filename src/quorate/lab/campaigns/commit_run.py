"""One run of a commit protocol: one transaction, with faults aimed at nodes that enter or have written a phase.

Three-phase commit gets only what it claims to tolerate: crashes, which may interrupt a broadcast.
"""

import time
from collections import Counter
from functools import partial
from typing import Final

from quorate.kernel import MILLISECOND, Called, Effect, Event, Output, Persisted, marks, milliseconds, seconds
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.outcome import FaultyRun, conclude
from quorate.lab.clusters import commit_cluster
from quorate.protocols.commit import Begin, Decided, Entered, Refuse, TwoPhase
from quorate.sim import Atlas, CoreHost, Heal, LinkPolicy, Nemesis, Partition, Pause, Planned, Restart, Tear, World

_PHASE: Final = seconds(2)
_RELIABLE: Final = LinkPolicy(latency=milliseconds(1), jitter=milliseconds(9))
_UNRELIABLE: Final = LinkPolicy(
    latency=milliseconds(1), jitter=milliseconds(9), lose=0.03, repeat=0.3, reorder=0.2, reorder_delay=milliseconds(200)
)


class CommitRun(FaultyRun):
    """One run; see the module."""

    def __init__(self, options: SimOptions, world: World) -> None:
        self.options = options
        self.world = world
        self.outcomes: Counter[str] = Counter()
        self.cluster = commit_cluster(world, options.design, options.node_count or 3 + options.seed % 3)
        self.cluster.on_deliver = self._on_output
        self.hosts = {int(node): host for node, host in self.cluster.hosts.items()}
        for host in self.hosts.values():
            host.on_step = partial(self._on_step, host)
        self.nemesis = Nemesis(world, self.hosts, atlas=Atlas(down_max=len(self.hosts)))
        self.nemesis.follow(options.faults or ())
        self._phases: dict[int, str] = {}
        self._rng = rng = world.choices.random("faults")
        self._is_synchronous = options.design == "3pc" or rng.random() < 0.4
        self._is_refused = rng.random() < 0.1
        self._fault_share = rng.choice((0.1, 0.3, 0.5))
        world.links.policy = _RELIABLE if self._is_synchronous else _UNRELIABLE

    def _on_step(self, host: CoreHost[TwoPhase], event: Event, effects: list[Effect]) -> None:
        self.world.trace(host.name, f"{host.machine.phase:<12} {event!r}  →  {effects}")
        phase = host.machine.phase
        is_target = isinstance(event, Persisted | Called) or phase != self._phases.get(host.node, phase)
        self._phases[host.node] = phase
        # Otherwise most runs would abort before the coordinator has all votes.
        is_voting = isinstance(event, Called) or (phase == "prepared" and not host.machine.is_coordinator)
        if (
            is_target
            and self.options.faults is None
            and self._rng.random() < self._fault_share / (6 if is_voting else 1)
        ):
            self.nemesis.follow(self._draw_fault(host.node))

    def _draw_fault(self, node: int) -> list[Planned]:
        rng = self._rng
        span = milliseconds(rng.choice((12, 120, 500)))
        unreached = [peer for peer in self.hosts if peer != node and rng.random() < 0.7]
        cut = Planned(1, Partition("outgoing", tuple((node, peer) for peer in unreached)))
        if not self._is_synchronous and rng.random() < 0.4:
            return rng.choice(([cut, Planned(span, Heal())], [Planned(1, Pause(node, span))]))
        restart = [Planned(span, Restart(node))] if rng.random() < 0.6 else []
        # The cut lasts just long enough to lose the messages in flight.
        return [Planned(1, Tear(node)), cut, Planned(11 * MILLISECOND, Heal()), *restart]

    def _on_output(self, host: CoreHost[TwoPhase], output: Output) -> None:
        if not isinstance(output, Decided):
            return
        self.outcomes[output.outcome] = 1
        if len(self.outcomes) > 1:
            raise Failed("invariant", f"node {host.node} has {output.outcome} after the opposite was decided")
        if output.outcome == "committed":
            for node, other in list(self.hosts.items())[1:]:
                if Entered("prepared") not in other.durable:
                    raise Failed("invariant", f"node {host.node} has committed, but node {node} has no vote on disk")
        elif self._is_synchronous and not self._is_refused and not self.nemesis.applied:
            raise Failed("no progress", f"node {host.node} has aborted without a fault or a refusal")

    def run(self) -> None:
        """Run with faults, then with the surviving nodes, then with all nodes."""
        coordinator, *participants = self.hosts.values()
        self.cluster.start()
        coordinator.call(Begin())
        self.world.run_for(milliseconds(5))
        if self._is_refused:
            participants[-1].call(Refuse())
        self.world.run_for(self.options.span or _PHASE)
        self.world.links.policy = _RELIABLE
        running = [node for node, host in self.hosts.items() if host.is_running]
        self.nemesis.mend(keep=running)
        if self.options.design == "3pc":
            self._require_outcome([host for host in participants if host.boot_count == 1])
        elif coordinator.is_running if self.options.design == "2pc" else 2 * len(running) > len(self.hosts):
            self._require_outcome(participants)
        self.nemesis.mend()
        self._require_outcome(participants)

    def _require_outcome(self, hosts: list[CoreHost[TwoPhase]]) -> None:
        self.world.run_for(_PHASE)
        if waiting := [host.node for host in hosts if host.is_running and host.machine.outcome is None]:
            raise Failed("no progress", f"nodes {waiting} are in doubt, although enough nodes are healthy")


def run_commit(options: SimOptions, _fixed: object = None, *, trace: bool = False) -> Outcome:
    """Make one run and return its outcome."""
    began = time.process_time()
    marks.reset()
    with World(options.seed, trace=trace) as world:
        run = CommitRun(options, world)
        return conclude(run, run.outcomes, len(run.hosts), began=began)
