"""The nemesis: carries out planned and aimed faults, within the limits that the protocol promises to survive."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, Protocol, assert_never

import msgspec

from quorate.kernel import Duration, marks, seconds
from quorate.sim.faults import (
    OTHERS,
    Clog,
    Crash,
    Damage,
    Fault,
    Heal,
    Partition,
    Pause,
    Planned,
    Restart,
    Rot,
    Skew,
    Stall,
    Tear,
    Wipe,
    describe,
    kind_of,
)
from quorate.sim.host import Host
from quorate.sim.links import LinkPolicy
from quorate.sim.world import World

# The share of partitions that also cut off the name server.
NAMES_CUT_SHARE: Final = 0.5
_HANG: Final = seconds(86_400)


class Target(Protocol):
    """A node that faults can hit: a host of the loop level or of the core level."""

    @property
    def number(self) -> int:
        """The host's number in the world."""

    @property
    def is_running(self) -> bool:
        """Whether a process is alive."""

    @property
    def is_paused(self) -> bool:
        """Whether it is stopped."""

    def crash(self) -> None:
        """End the process."""

    def power_cut(self) -> None:
        """Cut the power."""

    def wipe(self) -> None:
        """Cut the power and lose the disk."""

    def restart(self) -> object:
        """Start the process again."""

    def pause(self) -> None:
        """Stop the process."""

    def resume(self) -> None:
        """Continue the process."""


class Atlas(msgspec.Struct, frozen=True, kw_only=True):
    """The faults that a protocol promises to survive; the nemesis refuses all others.

    Fields:
        down_max: nodes that are down or paused at the same time (f of 2f + 1). Partitions are never limited: they may
            cost availability, not safety.
        damaged_max: nodes whose files may ever be damaged or lost, so that a good copy of everything remains.
        drift_ppb_max: maximum drift of any clock.
        jump_max: maximum jump of a wall clock.
    """

    down_max: int
    damaged_max: int = 0
    drift_ppb_max: int = 200_000
    jump_max: Duration = seconds(3600)


class Aim(msgspec.Struct, kw_only=True):
    """A fault that is triggered by a condition on the state of the system.

    Fields:
        name: used in the trace and the counts.
        condition: returns the fault to apply now, or None. A closure over the system.
        share: the share of matches on which the fault is applied.
        restart_after: after a crash or power cut, maximum pause until the node restarts, drawn uniformly.
        cooldown: minimum time between two uses.
    """

    name: str
    condition: Callable[[], Fault | None]
    share: float = 0.5
    restart_after: Duration = seconds(2)
    cooldown: Duration = seconds(1)
    ready_at: int = 0


class Nemesis:
    """Applies faults, and records them as a schedule that replays without the aims.

    Args:
        world: the world of the nodes.
        targets: the nodes by number.
        atlas: the faults that they promise to survive.
        clogs_others: whether a slow node is slow for all hosts, not only for the other nodes.
    """

    def __init__(
        self, world: World, targets: Mapping[int, Target], *, atlas: Atlas, clogs_others: bool = False
    ) -> None:
        self.world = world
        self.targets = dict(targets)
        self.atlas = atlas
        self.clogs_others = clogs_others
        self.counts: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.applied: list[Planned] = []
        self.aims: list[Aim] = []
        self.is_stopped = False
        # Whether a node has recovered from its last crash. Until then, `Damage` could look like a torn write.
        self.has_recovered: Callable[[int], bool] = lambda _node: True
        self._began_at = world.now
        self._dice = world.choices.stream("nemesis")
        self._damaged: dict[int, None] = {}
        self._clogs: dict[int, int] = {}

    # -- plans ------------------------------------------------------------------------------------------------------

    def follow(self, items: Iterable[Planned]) -> None:
        """Apply a schedule, starting now."""
        began_at = self.world.now
        for item in items:
            self.world.at(began_at + item.at, partial(self._planned, item.fault, began_at + item.at))

    def _planned(self, fault: Fault, when: int | None = None) -> None:
        if not self.is_stopped and self.apply(fault) and when is not None:
            # A long turn delays a fault. The record keeps the planned time, by which shrinking finds it in the plan.
            self.applied[-1] = Planned(when - self._began_at, fault)

    def aim(self, aim: Aim, *, period: Duration | None = None) -> None:
        """Check for an aim's condition on every `consider`, and also periodically if a period is given."""
        self.aims.append(aim)
        if period is not None:
            self._watch(aim, period)

    def _watch(self, aim: Aim, period: Duration) -> None:
        if not self.is_stopped:
            self._consider(aim)
            self.world.at(self.world.now + period, lambda: self._watch(aim, period))

    def consider(self, *_: object) -> None:
        """Check whether an aim's condition holds; can be used as `CoreCluster.after_step`."""
        if not self.is_stopped:
            for aim in self.aims:
                self._consider(aim)

    def _consider(self, aim: Aim) -> None:
        if self.world.now < aim.ready_at:
            return
        fault = aim.condition()
        if fault is None or not self._dice.chance(aim.share):
            return
        if self.apply(fault):
            self.counts[f"aim: {aim.name}"] += 1
            aim.ready_at = self.world.now + aim.cooldown
            if isinstance(fault, Crash | Tear | Wipe | Damage):
                after = self._dice.between(0, aim.restart_after)
                restart = Restart(fault.node)
                self.world.at(self.world.now + after, lambda: self._planned(restart))

    def stop(self) -> None:
        """Start no more faults; existing ones stay until `mend`."""
        self.is_stopped = True

    # -- permission -------------------------------------------------------------------------------------------------

    def down(self) -> list[int]:
        """Return the nodes that are down or paused."""
        return [node for node, target in self.targets.items() if not target.is_running or target.is_paused]

    def permits(self, fault: Fault) -> bool:
        """Return whether the protocol promises to survive this fault now."""
        match fault:
            case Crash(node) | Tear(node) | Pause(node):
                target = self.targets[node]
                return target.is_running and (target.is_paused or len(self.down()) < self.atlas.down_max)
            case Restart(node):
                return not self.targets[node].is_running
            case Wipe(node):
                return self.targets[node].is_running and self._may_damage(node)
            case Damage(node):
                return self.targets[node].is_running and self.has_recovered(node) and self._may_damage(node)
            case Rot(node):
                return self._may_damage(node)
            case Skew(_, drift_ppb, jump):
                return abs(drift_ppb) <= self.atlas.drift_ppb_max and abs(jump) <= self.atlas.jump_max
            case Partition() | Clog() | Stall() | Heal():
                return True
            case _:
                assert_never(fault)

    def _may_damage(self, node: int) -> bool:
        return node in self._damaged or len(self._damaged) < self.atlas.damaged_max

    def is_damaged(self, node: int) -> bool:
        """Return whether files of a node were damaged or lost."""
        return node in self._damaged

    # -- faults -----------------------------------------------------------------------------------------------------

    def apply(self, fault: Fault) -> bool:
        """Apply a fault now if the atlas permits it; return whether it was applied."""
        name = kind_of(fault)
        if not self.permits(fault):
            self.refused[name] += 1
            return False
        self.counts[name] += 1
        self.applied.append(Planned(self.world.now - self._began_at, fault))
        self.world.trace("nemesis", describe(fault, self._name_of), is_fault=True)
        match fault:
            case Crash(node):
                self.targets[node].crash()
            case Tear(node):
                self.targets[node].power_cut()
            case Wipe(node):
                self.targets[node].wipe()
                self._damaged[node] = None
            case Restart(node):
                self.targets[node].restart()
            case Pause(node, span):
                target = self.targets[node]
                target.pause()
                self.world.at(self.world.now + span, target.resume)
            case Partition(_, cuts):
                for source, to in cuts:
                    for one, other in itertools.product(self._hosts_of(source), self._hosts_of(to)):
                        self.world.partitions.cut(one, other)
                # Lookups involve a name server only in worlds with turns.
                if self.world.scheduler.turns is not None and self.world.choices.stream("names").chance(
                    NAMES_CUT_SHARE
                ):
                    self.world.partitions.cut_names()
            case Heal():
                self.world.partitions.heal()
            case _:
                self._apply_to_machine(fault)
        return True

    def _apply_to_machine(self, fault: Clog | Skew | Rot | Damage | Stall) -> None:
        host = self._host(fault.node)
        match fault:
            case Clog(_, latency, lose, span):
                self._clog(host.number, latency, lose, span)
            case Skew(_, drift_ppb, jump):
                host.set_drift(drift_ppb)
                host.jump_wall(jump)
            case Rot(node, prefix):
                if host.disk.rot(prefix) is not None:
                    self._damaged[node] = None
            case Damage(node, harm):
                self._damaged[node] = None
                marks.hit(f"fault: damage: {harm}")
                if harm == "hang":
                    host.disk.stalled_until = self.world.now + _HANG
                else:
                    self.targets[node].crash()
                    self.world.trace("nemesis", f"the damaged file is {host.disk.damage(harm)}")
            case Stall(_, span):
                host.disk.stalled_until = self.world.now + span
            case _:
                assert_never(fault)

    def _hosts_of(self, node: int) -> list[int]:
        """Return the number of a node's host; for `OTHERS` the numbers of all hosts that are not targets."""
        if node != OTHERS:
            return [self.targets[node].number]
        harmed = [target.number for target in self.targets.values()]
        return [host.number for host in (self.world.lab.host, *self.world.hosts) if host.number not in harmed]

    def _name_of(self, node: int) -> str:
        return self._host(node).name if node in self.targets else "other hosts"

    def _host(self, node: int) -> Host:
        number = self.targets[node].number
        return self.world.hosts[number - 1]

    def _clog(self, number: int, latency: Duration, lose: float, span: Duration) -> None:
        links = self.world.links
        policy: LinkPolicy = msgspec.structs.replace(links.policy, latency=latency, jitter=latency, lose=lose)
        others = self._hosts_of(OTHERS) if self.clogs_others else []
        for other in [*(target.number for target in self.targets.values()), *others]:
            if other != number:
                links.policies[number, other] = links.policies[other, number] = policy
        until = self.world.now + span
        self._clogs[number] = until
        self.world.at(until, lambda: self._unclog(number, until))

    def _unclog(self, number: int, until: int) -> None:
        # A later clog of the same node ends at its own time.
        if self._clogs.get(number) == until:
            del self._clogs[number]
            links = self.world.links
            links.policies = {pair: policy for pair, policy in links.policies.items() if number not in pair}

    def mend(self, *, keep: Iterable[int] | None = None) -> None:
        """Stop all faults, heal every link and disk, and run the nodes to keep (default: all); the others stay dead."""
        self.stop()
        kept = list(self.targets) if keep is None else list(keep)
        self.world.partitions.heal()
        self.world.links.policies.clear()
        for node, target in self.targets.items():
            host = self._host(node)
            host.disk.stalled_until = 0
            host.disk.is_failing = False
            if node not in kept:
                if target.is_running:
                    target.power_cut()
            elif not target.is_running:
                target.restart()
            else:
                target.resume()
