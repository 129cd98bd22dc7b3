"""The options of an exploration."""

import hashlib
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from quorate.check import explore as x

WORDS: Final = {
    "nodes": "node_count", "campaigns": "campaign_count", "proposals": "proposal_count", "quiet": "quiet",
    "losses": "lose_count", "duplications": "repeat_count", "crashes": "crash_count", "unordered": "is_unordered",
    "slow-disk": "is_disk_slow", "bug": "bug", "liars": "liar_count", "lies": "lies",
}  # fmt: skip
"""Word on the command line and in transcripts → the field of `ExploreOptions` that a system may use."""


class ExploreOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The command-line options. The first block defines the system and the search; a checkpoint belongs to these.

    None: use the value of the system's documented scope.
    """

    name: str
    # Nodes, or resource managers.
    node_count: int | None = None
    # How often each node's timers may fire: campaigns, expired patience, probes, heartbeats.
    campaign_count: int | None = None
    # Number of proposed commands.
    proposal_count: int | None = None
    # Nodes whose timers never fire.
    quiet: tuple[int, ...] | None = None
    # Total number of faults.
    lose_count: int | None = None
    repeat_count: int | None = None
    crash_count: int | None = None
    # The first nodes are Byzantine and do this, separated by commas.
    liar_count: int | None = None
    lies: str | None = None
    # Links may reorder.
    is_unordered: bool = False
    # The time at which a write becomes stable is a choice, and a crash loses unstable writes.
    is_disk_slow: bool = False
    # States that differ only by renaming count as one.
    is_symmetric: bool = False
    # A planted bug of the museum.
    bug: str = ""
    order: Literal["breadth", "depth"] = "breadth"
    sleep_sets: bool = False
    depth_max: int | None = None

    # 0: no bound.
    state_count_max: int = 0
    # Processes that expand states; 1: only this one.
    worker_count: int = 1
    # Number of random walks; 0: search. With `pct_depth` they follow priorities; guided ones vary earlier ones.
    walk_count: int = 0
    pct_depth: int = 0
    is_guided: bool = False
    step_count_max: int = 200
    seed: int = 1
    checkpoint: Path | None = None
    checkpoint_seconds: float = 20.0
    html: Path | None = None
    # The file to which the counterexample is written, and whether to run it in the simulator.
    transcript: Path | None = None
    is_simulated: bool = False

    def digest(self) -> bytes:
        """Return the options that a checkpoint must match."""
        names = self.__struct_fields__[: self.__struct_fields__.index("depth_max") + 1]
        return hashlib.blake2b(repr([getattr(self, name) for name in names]).encode(), digest_size=16).digest()


class Explorable(msgspec.Struct, frozen=True):
    """A system and its properties. Types of states and choices differ between systems, so they are not named here."""

    system: x.System[Any, Any]
    properties: tuple[x.Property, ...]
