"""The inputs of one simulated run, and its result."""

import shlex
from typing import Literal

import msgspec

from quorate.kernel import Duration, seconds
from quorate.sim import FaultSchedule

Level = Literal["loop", "core", "leaderless", "ranges", "workers", "resets"]
LEVELS: tuple[Level, ...] = ("loop", "core", "leaderless", "ranges", "workers", "resets")
"""Whole servers; Raft machines alone; leaderless machines alone; servers with ranges; with workers; with a reset."""

# The kind of failure; "" if the run passed.
Kind = Literal[
    "",
    "invariant",
    "divergence",
    "not linearizable",
    "anomaly",
    "undecided",
    "no progress",
    "data lost",
    "lost write",
    "resurrection",
    "no convergence",
    "applied twice",
    "swallowed write",
    "happened after all",
    "sibling explosion",
    "too costly",
    "node stopped",
    "exception",
]

SPANS: dict[Level, Duration] = {
    "loop": seconds(6),
    "core": seconds(12),
    "leaderless": seconds(15),
    "ranges": seconds(6),
    "workers": seconds(9),
    "resets": seconds(6),
}
"""Default simulated time under faults."""


class SimOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs of one run. Equal options give exactly the same run.

    Fields:
        seed: the source of every choice.
        level: loop runs the whole shipped server on its own event loop, core runs only Raft's machines, leaderless only
            those of a leaderless keyspace, ranges the whole server with transactions over ranges, workers the whole
            server with processes that run jobs and workflows, resets also a machine that returns from a snapshot.
        design: the protocol at loop and core level, such as `multipaxos:write=2`.
        node_count: 0: drawn.
        liar_count: Byzantine nodes, at core level.
        span: time under faults, before the second phase; 0: the default of the level.
        bug: a planted bug of the museum, by name.
        has_turns: at the levels with whole servers, event loops have turns that take time, as real ones do.
        faults: replaces drawn and aimed faults; what an earlier run applied replays it.
    """

    seed: int
    level: Level = "loop"
    design: str = "raft"
    node_count: int = 0
    liar_count: int = 0
    span: Duration = Duration(0)
    bug: str | None = None
    has_turns: bool = False
    faults: FaultSchedule | None = None

    @property
    def time(self) -> Duration:
        """Simulated time under faults, ns."""
        return self.span or SPANS[self.level]

    @property
    def command(self) -> str:
        """The shell command that replays this run."""
        parts = [f"quorate lab sim --seed {self.seed} --level {self.level}"]
        if self.design != "raft":
            parts.append(f"--design {shlex.quote(self.design)}")
        if self.node_count:
            parts.append(f"--nodes {self.node_count}")
        if self.liar_count:
            parts.append(f"--liars {self.liar_count}")
        if self.span:
            parts.append(f"--span {self.span / 1e9:g}")
        if self.bug:
            parts.append(f"--bug {self.bug}")
        if self.has_turns:
            parts.append("--turns")
        return " ".join(parts)


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a run."""

    options: SimOptions
    # As drawn, if the options left it open.
    node_count: int
    kind: Kind
    # Why it failed; "" if it passed.
    sentence: str
    # Every fault that was applied. As `faults` of the options it replays the run without drawing or aiming.
    applied: FaultSchedule
    fault_counts: dict[str, int]
    operations: dict[str, int]
    # Mark of the code → how often it was reached.
    marks: dict[str, int]
    trace_hash: int
    simulated_ns: int
    # Depends on the machine, so it is ignored when runs are compared.
    wall_s: float = 0.0

    @property
    def is_failed(self) -> bool:
        """Whether a check failed."""
        return self.kind != ""


class Failed(Exception):
    """A check failed in a run."""

    def __init__(self, kind: Kind, sentence: str) -> None:
        super().__init__(sentence)
        self.kind = kind
        self.sentence = sentence
