"""The conditions of one run of a leaderless keyspace: a drawn configuration, and drawn faults."""

from typing import Any, Final, Literal

import msgspec

from quorate.kernel import MICROSECOND, MILLISECOND, Duration, seconds
from quorate.kernel.errors import UsageError
from quorate.lab.campaigns.aims import AIM_NAMES
from quorate.lab.campaigns.conditions import draw_link
from quorate.protocols.leaderless import Purge, ReadRepair
from quorate.sim import Atlas, Choices, DiskPolicy, LinkPolicy, Mix, Stream

REQUEST_TIMEOUT: Final = seconds(1)
MISFORTUNES: Final = ("crash", "tear", "pause", "partition", "clog", "skew", "stall")
LEVEL_PAIRS: Final = (("QUORUM", "QUORUM"), ("ONE", "ALL"), ("ALL", "ONE"), ("ONE", "ONE"), ("ONE", "QUORUM"))
"""(read, write); the first three overlap."""
FAR_LEVEL_PAIRS: Final = (("LOCAL_QUORUM", "LOCAL_QUORUM"), ("LOCAL_ONE", "EACH_QUORUM"), ("QUORUM", "QUORUM"))
"""The same for two data centres; the last one overlaps."""


class LeaderlessConditions(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions of one run, drawn from the seed. A bug of the museum may fix some of them."""

    node_count: int
    mix: Mix
    link: LinkPolicy
    disk: DiskPolicy
    # Nodes that may be down at the same time, and nodes whose disk may be lost.
    down_max: int
    wipe_max: int = 0
    # Maximum jump of wall clocks, and maximum drift of clocks.
    jump_max: Duration = Duration(0)
    drift_ppb_max: int = 200_000
    # The configuration of the keyspace.
    conflicts: Literal["lww", "siblings", "merge:lines"] = "lww"
    # Per data centre; with two data centres, the nodes alternate between them.
    replica_count: int = 3
    datacenter_count: int = 1
    read_level: str = "QUORUM"
    write_level: str = "QUORUM"
    sloppy: bool = False
    read_repair: ReadRepair = "blocking"
    digest_reads: bool = True
    purge: Purge = "grace"
    grace: Duration = seconds(600)
    hint_window: Duration = seconds(300)
    has_hints: bool = True
    has_anti_entropy: bool = True
    has_membership: bool = True
    # Fields that differ from SWIM's local profile.
    swim_fields: dict[str, Any] = {}
    # Other fields of `LeaderlessConfig`.
    machine_fields: dict[str, Any] = {}
    # Nodes are added and removed during the run.
    has_movement: bool = False
    # Nodes are also replaced, and moves in progress are cancelled or replaced by others.
    has_replans: bool = False
    # Node 1 owns no key and is repeatedly away for longer than the grace period: it returns with old hints.
    has_outsider: bool = False
    # Minimum length of an absence; 0: the grace period.
    absence: Duration = Duration(0)
    # Clients: workers, load, share of deletes; sets and counters beside strings.
    worker_count: int = 4
    operations_per_second: int = 80
    key_count: int = 6
    delete_share: float = 0.1
    has_collections: bool = True
    # Writes without a context. Where siblings are kept, each of them adds one.
    blind_share: float = 0.0
    # Faults end this long before the clients do; 0: at the same time.
    calm: Duration = Duration(0)
    has_random_faults: bool = True
    # Aim → share of its moments on which its faults are applied.
    aims: dict[str, float] = {}

    @property
    def purge_age(self) -> int:
        """Age from which a tombstone may be purged, ns."""
        # With `repair`: when all hints and repairs of older writes are complete.
        return self.grace if self.purge == "grace" else self.hint_window + REQUEST_TIMEOUT

    @property
    def atlas(self) -> Atlas:
        """The limits of the nemesis."""
        return Atlas(
            down_max=self.down_max,
            damaged_max=self.wipe_max,
            drift_ppb_max=self.drift_ppb_max,
            jump_max=self.jump_max,
        )

    @property
    def is_overlapping(self) -> bool:
        """Whether every read overlaps every acknowledged write: R + W > N, and only owners count."""
        copy_count = self.replica_count * self.datacenter_count
        # LOCAL levels of two data centres may not overlap.
        counts = {"ONE": 1, "QUORUM": copy_count // 2 + 1, "ALL": copy_count, "EACH_QUORUM": copy_count // 2 + 1}
        least = counts.get(self.read_level, 0) + counts.get(self.write_level, 0)
        return not self.sloppy and least > copy_count

    @property
    def is_strict(self) -> bool:
        """Whether overlap is checked. It is not in runs that lose disks, because a lost disk loses copies."""
        return self.is_overlapping and self.wipe_max == 0


def draw_leaderless(choices: Choices, fixed: dict[str, Any], node_count: int = 0) -> LeaderlessConditions:
    """Draw the conditions of a run.

    Args:
        choices: of the run.
        fixed: fields that are not drawn; latency_ms and lose_share are parts of the links, mix_fields of the mix.
        node_count: 0: drawn, 3 to 6.
    """
    dice = choices.stream("conditions")
    # All values are drawn whatever the number of nodes: shrinking changes it, and nothing else may change.
    drawn_count = 3 + dice.below(4)
    nodes = node_count or fixed.get("node_count", drawn_count)
    weights = _draw_weights(dice)
    is_lossy_disk = dice.chance(0.15)
    jump = Duration(dice.between(1, 2_000) * MILLISECOND) if dice.chance(0.5) else Duration(0)
    gap = Duration(dice.between(50, 800) * MILLISECOND)
    mix = Mix(
        **weights,
        wipe=2 if is_lossy_disk else 0,
        gap_min=gap,
        gap_max=Duration(3 * gap),
        span_min=Duration(100 * MILLISECOND),
        span_max=Duration(dice.between(300, 3_000) * MILLISECOND),
        jump_max=jump,
    )
    mix = msgspec.structs.replace(mix, **fixed.get("mix_fields", {}))
    read_level, write_level = LEVEL_PAIRS[dice.below(len(LEVEL_PAIRS))]
    # In every configuration, an owner that misses a delete for longer than the grace period brings the value back. So
    # the grace period is longer than the longest absence and a cycle of anti-entropy.
    grace_s = dice.between(7, 10) if dice.chance(0.3) else 600
    drawn: dict[str, Any] = {
        "node_count": nodes,
        "mix": mix,
        "link": _draw_link(dice, fixed),
        "disk": _draw_disk(dice),
        "down_max": nodes if dice.chance(0.4) else nodes - 1,
        "wipe_max": 1 if is_lossy_disk and write_level != "ONE" else 0,
        "jump_max": jump,
        "conflicts": "siblings" if dice.chance(0.5) else "lww",
        "read_level": read_level,
        "write_level": write_level,
        "sloppy": dice.chance(0.3),
        "read_repair": ("blocking", "background", "none")[dice.below(3)],
        "digest_reads": dice.chance(0.7),
        "grace": seconds(grace_s),
        "hint_window": seconds(grace_s / 2),
        "has_hints": dice.chance(0.8),
        "has_membership": dice.chance(0.7),
        "has_movement": dice.chance(0.4) and nodes >= 4,
        "has_outsider": dice.chance(0.5) and nodes >= 4 and grace_s <= 10,
        "worker_count": dice.between(2, 6),
        "operations_per_second": dice.between(40, 160),
        "delete_share": 0.3 if dice.chance(0.3) else 0.1,
        "purge": "repair" if dice.chance(0.25) else "grace",
        "aims": {name: 0.3 * dice.draw() if dice.chance(0.3) else 0.0 for name in AIM_NAMES},
    }
    is_far, far_levels = dice.chance(0.2), FAR_LEVEL_PAIRS[dice.below(len(FAR_LEVEL_PAIRS))]
    if is_far and nodes >= 4 and not drawn["has_outsider"]:
        read_level, write_level = far_levels
        drawn |= {"datacenter_count": 2, "replica_count": 2, "read_level": read_level, "write_level": write_level}
        drawn["has_movement"] = False
    drawn |= _only_hints(mix, drawn["link"]) if dice.chance(0.15) else {}
    drawn["blind_share"] = dice.below(5) / 10 if drawn["conflicts"] == "lww" else 0.0
    # An outsider that became an owner would have been away for longer than the grace period.
    drawn["has_movement"] = drawn["has_movement"] and not drawn["has_outsider"]
    drawn |= {name: value for name, value in fixed.items() if name not in _PARTS}
    conditions = msgspec.convert(drawn, LeaderlessConditions, from_attributes=True)
    if conditions.has_outsider and nodes <= conditions.replica_count:
        raise UsageError(f"a node without keys needs more than {conditions.replica_count} nodes, got {nodes}")
    return conditions


# Fields that fix a part of a setting that is otherwise drawn as a whole.
_PARTS: Final = ("latency_ms", "lose_share", "mix_fields", "node_count")


def _only_hints(mix: Mix, link: LinkPolicy) -> dict[str, Any]:
    """Return a configuration in which only hints bring a write to an owner that missed it.

    A coordinator that crashes may not have stored its hints yet, so coordinators do not crash.
    """
    return {
        "mix": msgspec.structs.replace(mix, crash=0, tear=0, wipe=0, partition=max(1, mix.partition)),
        "link": msgspec.structs.replace(link, lose=max(link.lose, 0.1)),
        "key_count": 2,
        "aims": {},
        "wipe_max": 0,
        "has_hints": True,
        "hint_window": seconds(300),
        "grace": seconds(600),
        "has_anti_entropy": False,
        "read_repair": "none",
        "has_movement": False,
        "has_outsider": False,
    }


def _draw_weights(dice: Stream) -> dict[str, Any]:
    weights = {name: dice.below(6) if dice.chance(0.7) else 0 for name in MISFORTUNES}
    return weights if any(weights.values()) else weights | {"partition": 1}


def _draw_link(dice: Stream, fixed: dict[str, Any]) -> LinkPolicy:
    link = draw_link(dice, lossy_share=0.4, percent_max=15)
    if "latency_ms" in fixed:
        latency = Duration(fixed["latency_ms"] * MILLISECOND)
        link = msgspec.structs.replace(link, latency=latency, jitter=latency)
    if "lose_share" in fixed:
        link = msgspec.structs.replace(link, lose=fixed["lose_share"])
    return link


def _draw_disk(dice: Stream) -> DiskPolicy:
    return DiskPolicy(
        sync_max=Duration(dice.between(500, 6_000) * MICROSECOND),
        stall_share=0.02 if dice.chance(0.25) else 0.0,
        stall=Duration(dice.between(20, 400) * MILLISECOND),
    )
