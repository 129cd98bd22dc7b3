"""The conditions of one run: every seed draws a different subset of the possible faults and settings (swarm testing).

A run with a little of every fault rarely does much of one kind. So each seed leaves some faults out and applies
others often. Source: Groce et al. 2012, "Swarm testing".
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.kernel import MICROSECOND, MILLISECOND, Duration
from quorate.lab.campaigns.exercises import NAMES
from quorate.protocols.ordering import Design
from quorate.sim import Atlas, Choices, DiskPolicy, LinkPolicy, Mix, Stream

MISFORTUNES = ("crash", "tear", "pause", "partition", "clog", "skew", "stall")

# Fixed condition → the setting, its fields, and their unit; otherwise links and disks are drawn as a whole.
_PARTS: Mapping[str, tuple[str, tuple[str, ...], int]] = {
    "lose_share": ("link", ("lose",), 1),
    "repeat_share": ("link", ("repeat",), 1),
    "reorder_share": ("link", ("reorder",), 1),
    "latency_ms": ("link", ("latency", "jitter"), MILLISECOND),
    "sync_min_us": ("disk", ("sync_min",), MICROSECOND),
    "sync_max_us": ("disk", ("sync_max",), MICROSECOND),
    "sync_error": ("disk", ("sync_error",), 1),
}


class Conditions(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions of one run, drawn from the seed. A bug of the museum may fix some of them."""

    node_count: int
    mix: Mix
    link: LinkPolicy
    disk: DiskPolicy
    # Nodes that may be down at the same time; with all of them, the whole cluster may lose power at once.
    down_max: int
    # Nodes whose files may be damaged or lost, or whose disk may hang (loop level).
    damaged_max: int = 0
    # Aim → share of its matches on which the fault is applied; 0: the aim is off.
    aims: dict[str, float]
    worker_count: int
    operations_per_second: int
    checkpoint_entry_count: int
    trailing_entry_count: int
    lease_reads: bool = False
    # Maximum drift of clocks, in parts per billion.
    drift_ppb_max: int = 200_000
    # Commands whose replies are not checked: collections, expiry, random ones.
    has_chores: bool = True
    # Clients with their own checks (loop level).
    exercises: tuple[str, ...] = ()
    # Now and then leadership is transferred and members are exchanged (core level).
    has_operator: bool = True
    # Average time between two exchanges of members, in milliseconds.
    operator_ms: int = 600
    # Unchecked commands write values of several pages, so that a write can be torn.
    large_values: bool = False
    pre_vote: bool = True
    check_quorum: bool = True
    group_count: int = 1
    # Limits of a leader's messages: bytes in one, and number in flight (core level).
    append_bytes_max: int = 400
    inflight_count_max: int = 8
    # Random faults, in addition to the aimed ones.
    has_random_faults: bool = True
    # Byzantine nodes, unless the options give a number (core level).
    liar_count: int = 0
    # Pages hold four elements, and a client checks its collections (loop level).
    has_tiny_pages: bool = False
    # One node may lose a bit or the tail of any file, a file or its directory, or its syncs may hang (loop level).
    has_disk_faults: bool = False

    @property
    def atlas(self) -> Atlas:
        """The limits of the nemesis."""
        return Atlas(down_max=self.down_max, damaged_max=self.damaged_max, drift_ppb_max=self.drift_ppb_max)


def draw_conditions(
    choices: Choices, aims: tuple[str, ...], fixed: dict[str, Any], node_count: int = 0, design: str = "raft"
) -> Conditions:
    """Draw the conditions of a run.

    Args:
        choices: of the run.
        aims: the names of all aims.
        fixed: fields that are not drawn, and parts of links and disks (see below).
        node_count: 0: drawn.
        design: the protocol.
    """
    dice = choices.stream("conditions")
    # Drawn even if it is given: shrinking fixes it, and all later draws must stay the same.
    drawn_count = Design.parse(design).machine.NODE_COUNTS[dice.chance(0.3)]
    nodes = node_count or fixed.get("node_count", drawn_count)
    promises = Design.parse(design).promises(range(1, nodes + 1))
    weights: dict[str, Any] = {name: dice.below(6) if dice.chance(0.7) else 0 for name in MISFORTUNES}
    drawn_exercises = tuple(name for name in NAMES if dice.chance(0.2))
    exercises = fixed.get("exercises", () if promises.may_lose_writes or promises.has_stale_reads else drawn_exercises)
    if "expiry" in exercises:
        weights["skew"] = 0  # keys expire by wall clocks, which must not jump while expiry is checked
    if not any(weights.values()):
        weights["partition"] = 1
    gap = Duration(dice.between(50, 800) * MILLISECOND)
    # With views, a damaged node may be the only one in sync.
    damaged_max = int(dice.chance(0.1) and promises.crash_count > 0 and not promises.has_views)
    mix = Mix(
        **weights,
        rot=3 * damaged_max,
        rot_prefix="state",
        gap_min=gap,
        gap_max=Duration(3 * gap),
        span_min=Duration(100 * MILLISECOND),
        span_max=Duration(dice.between(300, 2_500) * MILLISECOND),
    )
    drawn: dict[str, Any] = {
        "node_count": nodes,
        "mix": mix,
        "link": draw_link(dice),
        "disk": _draw_disk(dice),
        "down_max": nodes if dice.chance(0.4) else (nodes - 1) // 2,
        "damaged_max": damaged_max,
        "aims": {name: (0.05 + 0.25 * dice.draw()) if dice.chance(0.5) else 0.0 for name in aims},
        "worker_count": dice.between(3, 6),
        "operations_per_second": dice.between(60, 160),
        "checkpoint_entry_count": dice.between(15, 80),
        "trailing_entry_count": 0 if dice.chance(0.25) else dice.between(1, 30),
        "lease_reads": dice.chance(0.25) and design == "raft",
        "has_chores": dice.chance(0.5),
        "has_operator": dice.chance(0.5),
        "pre_vote": not dice.chance(0.2),
        "check_quorum": not dice.chance(0.1),
        "large_values": dice.chance(0.2),
        "group_count": dice.between(2, 3) if dice.chance(0.2) else 1,
        "exercises": exercises,
        "has_tiny_pages": choices.stream("pages").chance(0.3)
        and not (promises.may_lose_writes or promises.has_stale_reads),
    }
    if fixed.get("has_disk_faults") and promises.crash_count > 0 and not promises.has_views:
        drawn |= {"damaged_max": 1, "mix": msgspec.structs.replace(mix, damage=10, wipe=2)}
    return _with_fixed(drawn, fixed, aims)


def _with_fixed(drawn: dict[str, Any], fixed: dict[str, Any], aims: tuple[str, ...]) -> Conditions:
    for name, value in fixed.items():
        if name in _PARTS:
            setting, fields, unit = _PARTS[name]
            drawn[setting] = msgspec.structs.replace(drawn[setting], **dict.fromkeys(fields, value * unit))
        elif name == "aims":
            drawn["aims"] = {aim: value.get(aim, 0.0) for aim in aims}
        elif name != "node_count":  # the argument has priority
            drawn[name] = value
    if drawn["lease_reads"]:
        # A lease is safe only if a leader without a quorum steps down, and voters with a leader ignore candidates.
        drawn["check_quorum"] = True
    return msgspec.convert(drawn, Conditions, from_attributes=True)


def draw_link(dice: Stream, *, lossy_share: float = 0.3, percent_max: int = 10) -> LinkPolicy:
    """Return the links of a run. Those of a share of all runs lose messages, below this percentage."""
    is_far = dice.chance(0.3)
    return LinkPolicy(
        latency=Duration((dice.between(1_000, 15_000) if is_far else dice.between(50, 500)) * MICROSECOND),
        jitter=Duration((dice.between(1_000, 20_000) if is_far else dice.between(0, 1_000)) * MICROSECOND),
        lose=dice.below(percent_max) / 100 if dice.chance(lossy_share) else 0.0,
        repeat=dice.below(20) / 100 if dice.chance(0.4) else 0.0,
        reorder=dice.below(20) / 100 if dice.chance(0.4) else 0.0,
        reorder_delay=Duration(dice.between(1, 60) * MILLISECOND),
    )


def _draw_disk(dice: Stream) -> DiskPolicy:
    slow_share = 0.02 if dice.chance(0.25) else 0.0
    # As on a rotating disk, or a busy one.
    is_slow = dice.chance(0.1)
    return DiskPolicy(
        sync_min=Duration((20_000 if is_slow else 200) * MICROSECOND),
        sync_max=Duration((60_000 if is_slow else dice.between(500, 6_000)) * MICROSECOND),
        stall_share=slow_share,
        stall=Duration(dice.between(20, 400) * MILLISECOND),
        sync_error=0.004 if dice.chance(0.15) else 0.0,
    )
