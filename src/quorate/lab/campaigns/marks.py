"""The marks that a campaign of enough seeds must reach at least once; otherwise its faults are not effective.

A mark is a name in the code, or `fault: …`, which counts the faults that the nemesis applied.
"""

from typing import Final

from quorate.lab.campaigns.options import Level

_LOOP: Final = (
    "raft: a leader was deposed",
    "raft: conflicting entries replaced",
    "raft: snapshot installed",
    "raft: a peer needs a snapshot",
    "raft: vote refused",
    "raft: vote refused, the log is not up to date",
    "raft: refused an old leader",
    "raft: leader steps down, no quorum heard",
    "raft: the link to a peer broke",
    "raft: read waits for the first commit of the term",
    "raft: read within the lease",
    "raft: read served to a follower",
    "raft: asked the target of a transfer to campaign",
    "raft: campaigns at the leader's request",
    "snapshots: installed",
    "store: a repeated request was answered from its session",
    "wal: torn tail cut",
    "founding: a node learns that it has lost its data",
    "fault: damage: bit",
    "fault: damage: tail",
    "fault: damage: file",
    "fault: damage: hang",
)

_CORE: Final = (
    "raft: a leader was deposed",
    "raft: conflicting entries replaced",
    "raft: snapshot installed",
    "raft: vote refused",
    "raft: vote refused, the log is not up to date",
    "raft: election lost",
    "raft: entries were already held",
    "raft: refused an old leader",
    "raft: leader steps down, no quorum heard",
    "raft: read within the lease",
    "raft: read served to a follower",
    "raft: leaves the joint configuration",
    "raft: a leader that was removed steps down",
    "raft: ignored a late refusal",
    "raft: a forwarded read expired",
)

_LEADERLESS: Final = (
    "leaderless: a change is forwarded to an owner",
    "leaderless: a repeated forward is not applied again",
    "leaderless: the life of an owner that was asked has ended",
    "leaderless: a stand-in is asked to keep a hint",
    "leaderless: a stand-in takes the place of a silent owner",
    "leaderless: a hint beyond the window is dropped",
    "leaderless: a hint that arrives beyond the window is not taken",
    "leaderless: a hint is kept for the new owners",
    "leaderless: digests differ",
    "leaderless: read repair",
    "leaderless: a speculative retry",
    "leaderless: a tombstone is purged",
    "leaderless: a write above a stamp from the future",
    "leaderless: a joint node takes no writes of the old topology",
    "leaderless: a node that missed a movement takes over its end",
    "leaderless: a write in flight goes to new owners too",
    "anti-entropy: an exchange was given up",
    "swim: a member refuted what was said of it",
)

_RANGES: Final = (
    "ranges: asleep",
    "ranges: bundled commits",
    "ranges: commit wait",
    "ranges: installed a snapshot",
    "ranges: merged",
    "ranges: moved",
    "ranges: recovered a transaction",
    "ranges: removed a copy",
    "ranges: split",
    "ranges: thawed",
)

_WORKERS: Final = (
    "workers: a running job was cancelled",
    "workers: a typo paused a run",
    "workers: the limit of a queue was reached",
)

MARKS: Final[dict[Level, tuple[str, ...]]] = {
    "loop": _LOOP,
    "core": _CORE,
    "leaderless": _LEADERLESS,
    "ranges": _RANGES,
    "workers": _WORKERS,
    "resets": ("splits: two committed histories were found", "resets: all nodes have the orders"),
}
"""Level → the marks that its campaigns must reach."""

DESIGN_MARKS: Final[dict[str, tuple[str, ...]]] = {
    "scp": (
        "scp: followed a blocking set to a higher ballot",
        "scp: a nomination round timed out",
        "scp: a ballot timed out",
    ),
    "multipaxos": (
        "multipaxos: ignored a candidate while there is a leader",
        "multipaxos: a candidate is behind",
        "multipaxos: rejected an old leader",
        "multipaxos: a peer needs a snapshot",
    ),
    "2pc": ("commit: blocked", "commit: a node without a record aborts when it is asked"),
    "2pc-replicated": ("commit: blocked", "commit: a node in doubt proposes abort"),
    "3pc": ("commit: blocked", "commit: a backup coordinator takes over"),
    "multi-leader": ("multi-leader: a stream continues at the cursor of its reader",),
}
"""Name of a design other than Raft → the marks that its campaigns must reach."""

ENOUGH_SEEDS: Final = 300
"""A campaign with at least this many seeds of a level must reach all its marks; a smaller one only reports them."""


def marks_of(level: Level, design: str) -> tuple[str, ...]:
    """Return the marks that the campaigns of a design must reach at a level."""
    return MARKS[level] if design == "raft" else DESIGN_MARKS.get(design.partition(":")[0], ())
