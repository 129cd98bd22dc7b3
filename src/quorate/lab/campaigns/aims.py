"""Aimed faults: faults applied just after a node has made a promise, where bugs of durability show.

A moment is an action of a node: it wrote a vote, appended an entry to its log, began a checkpoint. An aim defines the
faults that may follow within a few milliseconds. They are scheduled in the world's time, not applied inside the node's
own step, so that the schedule of applied faults replays the run.

Most bugs need a rare moment, which random faults almost never hit. Aims use only faults that the protocol promises to
survive, and the correct code runs under all of them.

Figure 8 of the Raft paper needs no prepared schedule. It is found by isolating leaders as they propose, while they send
one entry at a time.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.kernel import MILLISECOND, Duration, NodeId
from quorate.sim import Clog, Crash, Fault, Heal, Nemesis, Partition, Pause, Planned, Restart, Skew, Stream, Tear

Plan = list[Planned]
"""Faults, with their time after the moment in ns."""

# Long enough for a sync and its acknowledgement, too short for much else to happen.
SOON_NS: Final = 4 * MILLISECOND


class Scene(msgspec.Struct):
    """The state of the cluster at a moment."""

    node: NodeId
    nodes: list[NodeId]
    leader: NodeId | None
    drift_ppb_max: int


def _soon(dice: Stream) -> int:
    # Some at once, before anything is stable; the others around the sync and the acknowledgement.
    return 1 + (dice.between(0, SOON_NS) if dice.chance(0.6) else dice.between(0, MILLISECOND // 4))


def _tear(scene: Scene, dice: Stream, fault: type[Tear | Crash] = Tear) -> Plan:
    at = _soon(dice)
    return [Planned(at, fault(scene.node)), Planned(at + dice.between(5, 600) * MILLISECOND, Restart(scene.node))]


def _crash(scene: Scene, dice: Stream) -> Plan:
    return _tear(scene, dice, Crash)


def isolation(node: NodeId, nodes: list[NodeId]) -> Partition:
    """Return the partition that cuts one node off from all others, both ways."""
    cuts = [pair for other in nodes if other != node for pair in ((node, other), (other, node))]
    return Partition("isolate", tuple((int(a), int(b)) for a, b in cuts))


def _isolate(scene: Scene, dice: Stream, span_ms: tuple[int, int] = (700, 2_500)) -> Plan:
    at = _soon(dice)
    return [Planned(at, isolation(scene.node, scene.nodes)), Planned(at + dice.between(*span_ms) * MILLISECOND, Heal())]


def _isolate_briefly(scene: Scene, dice: Stream) -> Plan:
    """Isolate the node until it misses a checkpoint and needs a snapshot, but not beyond the timeouts of clients."""
    return _isolate(scene, dice, (300, 1_000))


def _isolate_with_one(scene: Scene, dice: Stream) -> Plan:
    """Isolate the node together with one other node, or alone in a cluster of three."""
    others = [node for node in scene.nodes if node != scene.node]
    side = [scene.node, others[dice.below(len(others))]] if len(scene.nodes) > 3 else [scene.node]
    rest = [node for node in scene.nodes if node not in side]
    cuts = tuple((int(x), int(y)) for a in side for b in rest for x, y in ((a, b), (b, a)))
    at = _soon(dice)
    return [Planned(at, Partition("minority", cuts)), Planned(at + dice.between(700, 2_500) * MILLISECOND, Heal())]


def _pause(scene: Scene, dice: Stream) -> Plan:
    return [Planned(_soon(dice), Pause(scene.node, Duration(dice.between(600, 2_000) * MILLISECOND)))]


def _tear_and_isolate_leader(scene: Scene, dice: Stream) -> Plan:
    """A follower loses power after it received an entry; the leader is cut off before it can send the entry again."""
    if scene.leader is None or scene.leader == scene.node:
        return []
    at, back = _soon(dice), dice.between(5, 60) * MILLISECOND
    return [
        Planned(at, Tear(scene.node)),
        Planned(at + back // 2, isolation(scene.leader, scene.nodes)),
        Planned(at + back, Restart(scene.node)),
        Planned(at + back + dice.between(1_500, 3_000) * MILLISECOND, Heal()),
    ]


def _blackout(scene: Scene, dice: Stream) -> Plan:
    """All nodes lose power at nearly the same time."""
    at = _soon(dice)
    plan = [Planned(at + dice.between(0, MILLISECOND), Tear(node)) for node in scene.nodes]
    return plan + [Planned(at + dice.between(5, 300) * MILLISECOND, Restart(node)) for node in scene.nodes]


def _revolt(scene: Scene, dice: Stream) -> Plan:
    """A voter restarts while its candidate is cut off, so another election is held in the same term."""
    others = [node for node in scene.nodes if node != scene.node]
    lucky = others[dice.below(len(others))]
    at = _soon(dice)
    return [
        Planned(at, Tear(scene.node)),
        Planned(at + MILLISECOND, isolation(lucky, scene.nodes)),
        Planned(at + dice.between(5, 40) * MILLISECOND, Restart(scene.node)),
        Planned(at + dice.between(40, 900) * MILLISECOND, Heal()),
    ]


def _forget(scene: Scene, dice: Stream) -> Plan:
    """A voter loses power after it has sent its vote, and restarts before another candidate's request arrives."""
    at = dice.between(1, 8) * MILLISECOND
    return [Planned(at, Tear(scene.node)), Planned(at + dice.between(1, 4) * MILLISECOND, Restart(scene.node))]


def _clog_and_isolate(scene: Scene, dice: Stream) -> Plan:
    """The leader's links become slow, and then it is cut off: the responses it receives are old."""
    latency = Duration(dice.between(40, 110) * MILLISECOND)
    span = Duration(2_000 * MILLISECOND)
    at = dice.between(200, 900) * MILLISECOND
    return [
        Planned(1, Clog(scene.node, latency, 0.0, span)),
        Planned(at, isolation(scene.node, scene.nodes)),
        Planned(at + dice.between(700, 2_000) * MILLISECOND, Heal()),
    ]


def _clog(scene: Scene, dice: Stream) -> Plan:
    """Responses in flight to an old leader arrive long after another leader was elected."""
    latency = Duration(dice.between(100, 300) * MILLISECOND)
    return [Planned(_soon(dice), Clog(scene.node, latency, 0.0, Duration(400 * MILLISECOND)))]


def _forget_lease(scene: Scene, dice: Stream) -> Plan:
    """A node that is cut off from the leader campaigns until a voter that can still reach the leader restarts."""
    others = [node for node in scene.nodes if node != scene.node]
    deaf = others.pop(dice.below(len(others)))
    at = dice.between(400, 900) * MILLISECOND
    plan = [Planned(1, Partition("one-pair", ((int(scene.node), int(deaf)), (int(deaf), int(scene.node)))))]
    for place, voter in enumerate(others):
        crash_at = at + 2 * place * MILLISECOND
        plan += [Planned(crash_at, Crash(voter)), Planned(crash_at + MILLISECOND, Restart(voter))]
    return [
        *plan,
        Planned(at + 1, isolation(scene.node, scene.nodes)),
        Planned(at + dice.between(700, 1_500) * MILLISECOND, Heal()),
    ]


def _skew(scene: Scene, dice: Stream) -> Plan:
    most = scene.drift_ppb_max
    return [Planned(_soon(dice), Skew(scene.node, -most if dice.chance(0.7) else most, Duration(0)))]


def _skew_and_isolate(scene: Scene, dice: Stream) -> Plan:
    """The leader's clock runs slowly and the leader is cut off, so it considers its lease valid for too long."""
    return [
        Planned(1, Skew(scene.node, -scene.drift_ppb_max, Duration(0))),
        *(Planned(1, Skew(node, scene.drift_ppb_max, Duration(0))) for node in scene.nodes if node != scene.node),
        *_isolate(scene, dice),
    ]


def _isolate_long_with_one(scene: Scene, dice: Stream) -> Plan:
    """Isolate the node together with one other node, long enough for the rest to elect a leader and commit entries."""
    cut = _isolate_with_one(scene, dice)[0]
    return [cut, Planned(cut.at + 3_000 * MILLISECOND, Heal())]


def _leave_with_one(scene: Scene, dice: Stream) -> Plan:
    """Heal the links, then leave the node with one other node, which has not received much yet either."""
    cut = _isolate_with_one(scene, dice)[0]
    return [Planned(cut.at // 8 + 1, Heal()), Planned(cut.at // 8 + 2, cut.fault)]


class AimKind(msgspec.Struct, frozen=True):
    """A moment, and the faults that may follow it."""

    name: str
    moment: str
    plan: Callable[[Scene, Stream], Plan]
    # The faults that follow if another node becomes leader during the first ones.
    sequel: Callable[[Scene, Stream], Plan] | None = None


AIMS: Final = (
    AimKind("cut the power of a voter", "voted", _tear),
    AimKind("crash a voter", "voted", _crash),
    AimKind("cut a voter, then its candidate", "voted", _revolt),
    AimKind("restart a voter at once", "granted", _forget),
    AimKind("isolate a leader that changes members", "changed members", _isolate),
    AimKind("isolate a leader that changes members with one other", "changed members", _isolate_with_one),
    AimKind("split twice around a change of members", "changed members", _isolate_long_with_one, _leave_with_one),
    AimKind("isolate a leader that hands over", "handed over", _isolate),
    AimKind("clog a leader that hands over", "handed over", _clog),
    AimKind("restart the voters of a lease", "proposed", _forget_lease),
    AimKind("clog and isolate the leader", "proposed", _clog_and_isolate),
    AimKind("cut the power of a proposing leader", "proposed", _tear),
    AimKind("crash a proposing leader", "proposed", _crash),
    AimKind("isolate a proposing leader", "proposed", _isolate),
    AimKind("isolate a proposing leader with one other", "proposed", _isolate_with_one),
    AimKind("pause a proposing leader", "proposed", _pause),
    AimKind("cut the power of a follower that takes entries", "took entries", _tear),
    AimKind("isolate a follower that takes entries", "took entries", _isolate_briefly),
    AimKind("cut a follower, then isolate the leader", "took entries", _tear_and_isolate_leader),
    AimKind("black out", "took entries", _blackout),
    AimKind("isolate a new leader", "led", _isolate),
    AimKind("cut the power of a new leader", "led", _tear),
    AimKind("cut the power during a checkpoint", "checkpoint", _tear),
    AimKind("crash during a checkpoint", "checkpoint", _crash),
    AimKind("crash after a checkpoint", "marked", _crash),
    AimKind("cut the power during an installation", "install", _tear),
    AimKind("skew the leader", "led", _skew),
    AimKind("skew and isolate the leader", "proposed", _skew_and_isolate),
)
"""All aims; each run draws which of them it uses."""

AIM_NAMES: Final = tuple(aim.name for aim in AIMS)


class Aimer:
    """Schedules aimed faults when their moments occur.

    Args:
        nemesis: applies the faults, and refuses those that the protocol does not promise to survive.
        shares: aim → share of its moments on which its faults are applied.
        leader: returns the current leader.
        dice: the source of every choice.
    """

    def __init__(
        self,
        nemesis: Nemesis,
        shares: dict[str, float],
        *,
        nodes: list[NodeId],
        leader: Callable[[], NodeId | None],
        dice: Stream,
    ) -> None:
        self.is_stopped = False
        self._nemesis = nemesis
        self._nodes = nodes
        self._leader = leader
        self._dice = dice
        self._awake: dict[str, list[tuple[AimKind, float]]] = {}
        for aim in AIMS:
            if shares.get(aim.name, 0.0) > 0:
                self._awake.setdefault(aim.moment, []).append((aim, shares[aim.name]))
        self._ready_at = 0
        # The pending sequel: its plan, the node that the first faults hit, and its deadline.
        self._sequel: tuple[Callable[[Scene, Stream], Plan], NodeId, int] | None = None

    def happened(self, moment: str, node: NodeId) -> None:
        """Record an action of a node; schedule faults if an aim matches."""
        awake = self._awake.get(moment)
        world = self._nemesis.world
        if moment == "led" and self._sequel is not None and not self.is_stopped:
            sequel, first, until = self._sequel
            if node != first and world.now < until:
                self._sequel = None
                for item in sequel(self._scene(node), self._dice):
                    self._plan(world.now + item.at, item.fault)
                return
        if awake is None or self.is_stopped or world.now < self._ready_at:
            return
        for aim, share in awake:
            # Moments that occur hundreds of times a second are used less often.
            if not self._dice.chance(share * _RARITY.get(moment, 1.0)):
                continue
            plan = aim.plan(self._scene(node), self._dice)
            if plan:
                self._nemesis.counts[f"aim: {aim.name}"] += 1
                self._ready_at = world.now + plan[-1].at + 100 * MILLISECOND
                for item in plan:
                    self._plan(world.now + item.at, item.fault)
                if aim.sequel is not None:
                    self._sequel = (aim.sequel, node, world.now + plan[-1].at)
                return

    def _scene(self, node: NodeId) -> Scene:
        return Scene(node, self._nodes, self._leader(), self._nemesis.atlas.drift_ppb_max)

    def _plan(self, at: int, fault: Fault) -> None:
        def strike() -> None:
            if not self.is_stopped:
                self._nemesis.apply(fault)

        self._nemesis.world.at(at, strike)


_RARITY: Final = {"proposed": 0.1, "took entries": 0.06}
