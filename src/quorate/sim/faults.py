"""Faults as data: a schedule can be printed, edited, replayed and shrunk."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal

import msgspec

from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.sim.choices import Stream
from quorate.sim.partitions import SHAPES, shape

# In partitions: all hosts that are not targets of faults, such as clients and the test.
OTHERS: Final = 0
# The faults that a `Mix` draws. `Restart` and `Heal` only end one of them.
KINDS: Final = ("crash", "tear", "pause", "partition", "clog", "skew", "rot", "stall", "wipe", "damage")
Harm = Literal["bit", "tail", "file", "hang"]
_HARMS: Final[dict[Harm, str]] = {
    "bit": "crashes, and has a bit flipped on its disk",
    "tail": "crashes, and loses the end of a file",
    "file": "crashes, and loses a file",
    "hang": "has a disk whose syncs no longer return",
}


class Crash(msgspec.Struct, frozen=True, tag="crash"):
    """End a node's process at once; its page cache survives."""

    node: int


class Tear(msgspec.Struct, frozen=True, tag="tear"):
    """Cut a node's power: un-synced writes are lost, torn or reordered."""

    node: int


class Wipe(msgspec.Struct, frozen=True, tag="wipe"):
    """Cut a node's power and erase its disk; it restarts empty, with its old node id."""

    node: int


class Restart(msgspec.Struct, frozen=True, tag="restart"):
    """Start a node that is down."""

    node: int


class Pause(msgspec.Struct, frozen=True, tag="pause"):
    """Stop a node's process for a span."""

    node: int
    span: Duration


class Partition(msgspec.Struct, frozen=True, tag="partition"):
    """Cut directed links, in addition to existing cuts."""

    # The name of the drawn shape, for display only.
    shape: str
    # Directed pairs of nodes, (from, to); a node may be `OTHERS`.
    cuts: tuple[tuple[int, int], ...]


class Clog(msgspec.Struct, frozen=True, tag="clog"):
    """Make every link of a node slow and lossy for a span."""

    node: int
    latency: Duration
    lose: float
    span: Duration


class Skew(msgspec.Struct, frozen=True, tag="skew"):
    """Change a node's clocks: the rate, and a jump of the wall clock."""

    node: int
    drift_ppb: int
    jump: Duration


class Rot(msgspec.Struct, frozen=True, tag="rot"):
    """Flip a bit in one of a node's files."""

    node: int
    prefix: str = ""


class Damage(msgspec.Struct, frozen=True, tag="damage"):
    """Break the disk of a running node.

    With `hang`, its syncs never return. Otherwise the process ends, its writes reach the disk, and then one of its
    files has a `bit` flipped or loses its `tail`, or the whole `file` is removed.
    """

    node: int
    harm: Harm


class Stall(msgspec.Struct, frozen=True, tag="stall"):
    """Delay all syncs of a node's disk for a span."""

    node: int
    span: Duration


class Heal(msgspec.Struct, frozen=True, tag="heal"):
    """Restore all links."""


Fault = Crash | Tear | Wipe | Restart | Pause | Partition | Clog | Skew | Rot | Damage | Stall | Heal


class Planned(msgspec.Struct, frozen=True):
    """A fault and its true time in nanoseconds since the nemesis began."""

    at: int
    fault: Fault


def kind_of(fault: Fault) -> str:
    """Return a fault's name."""
    return type(fault).__name__.lower()


def describe(fault: Fault, name_of: Callable[[int], str]) -> str:
    """Return a fault in words, with the names of its hosts."""
    if isinstance(fault, Heal):
        return "all links heal"
    if isinstance(fault, Partition):
        cuts = [(one, (other, one) in fault.cuts, other) for one, other in fault.cuts]
        links = [f"{name_of(a)} {'↔' if both else '→'} {name_of(b)}" for a, both, b in cuts if a < b or not both]
        return f"partition cuts {', '.join(links) or 'no link'}"
    match fault:
        case Pause(_, span):
            text = f"is paused for {span / SECOND:.3f} s"
        case Stall(_, span):
            text = f"cannot sync its disk for {span / SECOND:.3f} s"
        case Clog(_, latency, lose, span):
            text = f"has slow links for {span / SECOND:.3f} s: {latency / MILLISECOND:.0f} ms, {lose:.0%} lost"
        case Skew(_, drift_ppb, jump):
            text = f"has its clock moved by {jump / SECOND:+.3f} s, with a drift of {drift_ppb / 1000:+.0f} ppm"
        case Damage(_, harm):
            text = _HARMS[harm]
        case Rot():
            text = "has a bit flipped on its disk"
        case _:
            text = {Crash: "crashes", Tear: "loses power", Wipe: "loses its disk", Restart: "restarts"}[type(fault)]
    return f"{name_of(fault.node)} {text}"


class Mix(msgspec.Struct, frozen=True, kw_only=True):
    """The relative frequency of each kind of fault, and how long faults last."""

    crash: int = 4
    tear: int = 2
    pause: int = 2
    partition: int = 6
    clog: int = 2
    skew: int = 1
    rot: int = 0
    stall: int = 1
    wipe: int = 0
    damage: int = 0
    # Files that may be damaged, by prefix.
    rot_prefix: str = ""
    # Range of the pause between two faults, and of their duration; both are drawn uniformly.
    gap_min: Duration = Duration(200 * MILLISECOND)
    gap_max: Duration = Duration(3 * SECOND)
    span_min: Duration = Duration(100 * MILLISECOND)
    span_max: Duration = Duration(4 * SECOND)
    drift_ppb_max: int = 200_000
    jump_max: Duration = Duration(60 * SECOND)

    def fitted(self, span: Duration) -> "Mix":
        """Return a mix of which at least three faults begin within a span, and are as much shorter."""
        ratio = 0.3 * span / max(1, self.gap_max)
        if ratio >= 1:
            return self
        names = ("gap_min", "gap_max", "span_min", "span_max")
        return msgspec.structs.replace(self, **{name: max(1, int(getattr(self, name) * ratio)) for name in names})


class FaultSchedule(msgspec.Struct, frozen=True):
    """Planned faults in order of time."""

    items: tuple[Planned, ...] = ()

    @classmethod
    def drawn(
        cls,
        dice: Stream,
        nodes: Sequence[int],
        span: Duration,
        mix: Mix | None = None,
        *,
        cuts_others: bool = False,
    ) -> "FaultSchedule":
        """Draw a schedule for a span; each fault is planned together with its end.

        Args:
            dice: the source of every choice.
            nodes: the nodes that faults may hit.
            span: no fault begins later.
            mix: kinds, frequencies and durations of the faults.
            cuts_others: whether partitions also cut links to all other hosts.
        """
        mix = mix or Mix()
        items: list[Planned] = []
        at = dice.between(mix.gap_min, mix.gap_max)
        while at < span:
            items += _drawn_harm(dice, nodes, [*nodes, OTHERS] if cuts_others else nodes, at, mix)
            at += dice.between(mix.gap_min, mix.gap_max)
        return cls(tuple(sorted(items, key=lambda item: item.at)))

    def __iter__(self) -> Iterator[Planned]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def only(self, kept: Sequence[Planned]) -> "FaultSchedule":
        """Return some of the faults, each with the restart or heal that ends it.

        A correct program could also fail under a fault that never ends.
        """
        items, ends = [], set[Fault]()
        for item in self.items:
            if item in kept or item.fault in ends:
                items.append(item)
                ends.discard(item.fault)
                if isinstance(item.fault, Crash | Tear | Wipe | Damage):
                    ends.add(Restart(item.fault.node))
                elif isinstance(item.fault, Partition):
                    ends.add(Heal())
        return FaultSchedule(tuple(items))

    def starting_at(self, at: int) -> "FaultSchedule":
        """Return the same faults, moved so that the first one begins at a time."""
        return FaultSchedule(tuple(Planned(item.at - self.items[0].at + at, item.fault) for item in self.items))

    def to_json(self) -> bytes:
        """Return the schedule as readable JSON."""
        return msgspec.json.format(msgspec.json.encode(self))

    @classmethod
    def from_json(cls, text: bytes | str) -> "FaultSchedule":
        """Parse a schedule; raise msgspec.DecodeError if it is invalid."""
        return msgspec.json.decode(text, type=cls)


def _drawn_harm(dice: Stream, nodes: Sequence[int], parted: Sequence[int], at: int, mix: Mix) -> list[Planned]:
    place = dice.below(sum(getattr(mix, name) for name in KINDS))
    name = next(name for name in KINDS for _ in range(getattr(mix, name)) if (place := place - 1) < 0)
    node = nodes[dice.below(len(nodes))]
    span = Duration(dice.between(mix.span_min, mix.span_max))
    match name:
        case "crash":
            return [Planned(at, Crash(node)), Planned(at + span, Restart(node))]
        case "tear":
            return [Planned(at, Tear(node)), Planned(at + span, Restart(node))]
        case "pause":
            return [Planned(at, Pause(node, span))]
        case "partition":
            chosen = SHAPES[dice.below(len(SHAPES))]
            return [
                Planned(at, Partition(chosen, tuple(shape(chosen, parted, dice)))),
                Planned(at + span, Heal()),
            ]
        case "clog":
            latency = Duration(dice.between(MILLISECOND, 300 * MILLISECOND))
            return [Planned(at, Clog(node, latency, dice.below(30) / 100, span))]
        case "skew":
            drift = dice.between(-mix.drift_ppb_max, mix.drift_ppb_max)
            return [Planned(at, Skew(node, drift, Duration(dice.between(-mix.jump_max, mix.jump_max))))]
        case "rot":
            return [Planned(at, Rot(node, mix.rot_prefix))]
        case "damage":
            return [Planned(at, Damage(node, list(_HARMS)[dice.below(len(_HARMS))])), Planned(at + span, Restart(node))]
        case "wipe":
            return [Planned(at, Wipe(node)), Planned(at + span, Restart(node))]
        case _:
            return [Planned(at, Stall(node, span))]
