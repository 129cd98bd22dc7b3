"""Isolation levels, and the anomalies that refute them.

A level is refuted by anomalies that are not cycles, such as aborted reads, and by the cycles that its rule forbids.
Levels are listed from weak to strong. `weaker` lists the levels that each implies, so that refutations carry over.

Source: Adya 1999 (PL levels: read uncommitted to repeatable read, consistent view, update serializability); Bailis et
al. 2013 (monotonic atomic view); Cerone, Bernardi & Gotsman 2015 and Cerone & Gotsman 2018 (read atomic, causal,
parallel snapshot isolation, prefix, snapshot isolation as dependency graphs); Kingsbury & Alvaro 2020 (session and
real-time variants, and the lattice).

Adya's names, such as `PL-2.99`, work too. Monotonic-view, monotonic-snapshot-read and forward-consistent-view are
decided only through other levels. Elle's view-serializable, session-serializable and 1SR are not supported.
`--anomalies` and `--keys` are Elle's options, and its `wfr-keys?` is always on. The counts of cycles are lower bounds.
"""

from collections.abc import Sequence
from functools import cache
from typing import Final, Literal

import msgspec

from quorate.check.txn.graph import PROCESS, REALTIME, RW, RWP, WR, WRP, WW, Graph

Rule = Literal["acyclic", "snapshot", "prefix", "one-anti", "atomic", "updates"]
"""The forbidden cycles, with base edges B (the edges of the level without RW) and anti-dependencies A (RW):

acyclic   any cycle of edges of the level
snapshot  a cycle of B edges, each followed by at most one A
prefix    a cycle of WW edges and of other B edges, each of these followed by at most one A
one-anti  a cycle of B edges with at most one A
atomic    a cycle of B edges, or one WR edge followed by one A back
updates   a cycle through at most one transaction that only reads
"""


class Level(msgspec.Struct, frozen=True):
    """One isolation level."""

    name: str
    # The kinds of edges that the rule uses.
    kinds: int
    # Levels that it implies directly.
    weaker: tuple[str, ...] = ()
    # Anomalies without a cycle, and shapes of cycles, that refute it.
    forbids: tuple[str, ...] = ()
    rule: Rule = "acyclic"
    # Base edges that an anti-dependency may follow; 0: all of them.
    before_anti: int = 0


_WR: Final = WR | WRP
_ITEM: Final = WW | _WR | RW
_ALL: Final = _ITEM | RWP

_UNCOMMITTED: Final = ("duplicate-elements", "garbage-read", "cyclic-versions")
_COMMITTED: Final = (*_UNCOMMITTED, "incompatible-order", "dirty-update", "g1a", "g1b", "future-read")
_MONOTONIC: Final = (*_COMMITTED, "otv")
# "internal" includes two reads of one transaction that saw different versions.
_VIEW: Final = (*_MONOTONIC, "lost-update", "internal")
_ATOMIC: Final = (*_MONOTONIC, "internal", "fractured-read")
_SNAPSHOT: Final = (*_ATOMIC, "lost-update", "pmp", "predicate-read-miss")
# Adya defines these by when reads and starts took place, which clients do not see. As in Elle, they are refuted through
# weaker levels. They are proved through stronger ones, and never reported as the strongest.
_TIMED: Final = ("monotonic-view", "monotonic-snapshot-read", "forward-consistent-view")


def _family(prefix: str, more: int) -> tuple[Level, ...]:
    """Return the four levels that have variants with process order and with real-time order."""
    ru, rc, si = (f"{prefix}{name}" for name in ("read-uncommitted", "read-committed", "snapshot-isolation"))
    top = "strict-serializable" if prefix == "strong-" else f"{prefix}serializable"
    below = "" if prefix == "strong-session-" else "strong-session-"
    si_above = (f"{below}snapshot-isolation", rc, "causal")
    return (
        Level(ru, WW | more, (f"{below}read-uncommitted",), _UNCOMMITTED),
        Level(rc, WW | _WR | more, (f"{below}read-committed", ru), _COMMITTED),
        Level(si, _ALL | more, si_above, _SNAPSHOT, "snapshot"),
        Level(top, _ALL | more, (f"{below}serializable", si), _SNAPSHOT),
    )


LEVELS: Final = (
    Level("read-uncommitted", WW, (), _UNCOMMITTED),
    Level("read-committed", WW | _WR, ("read-uncommitted",), _COMMITTED),
    Level("cursor-stability", WW | _WR, ("read-committed",), (*_COMMITTED, "lost-update")),
    Level("monotonic-atomic-view", WW | _WR, ("read-committed",), _MONOTONIC),
    Level("read-atomic", _ALL, ("monotonic-atomic-view",), _ATOMIC, "atomic"),
    Level("monotonic-view", WW | _WR, ("read-committed",), _MONOTONIC),
    Level("monotonic-snapshot-read", WW | _WR, ("read-committed",), _COMMITTED),
    Level("update-atomic", _ALL, ("read-atomic", "cursor-stability"), (*_ATOMIC, "lost-update"), "atomic"),
    Level("causal-cerone", _ALL, ("read-atomic",), _ATOMIC, "one-anti", before_anti=_WR),
    # Causality includes process order, so only levels that keep process order imply it.
    Level("causal", _ALL | PROCESS, ("causal-cerone",), _ATOMIC, "one-anti", before_anti=_WR | PROCESS),
    Level("prefix", _ALL, ("causal-cerone",), (*_ATOMIC, "long-fork"), "prefix", before_anti=_WR),
    Level("consistent-view", _ALL, ("cursor-stability", "monotonic-atomic-view", "monotonic-view"), _VIEW, "one-anti"),
    Level("forward-consistent-view", _ALL, ("consistent-view",), _VIEW, "one-anti"),
    Level(
        "parallel-snapshot-isolation",
        _ALL,
        ("causal-cerone", "update-atomic", "consistent-view"),
        _SNAPSHOT,
        "one-anti",
    ),
    Level("snapshot-isolation", _ALL, ("prefix", "parallel-snapshot-isolation", *_TIMED), _SNAPSHOT, "snapshot"),
    Level("repeatable-read", _ITEM, ("cursor-stability", "monotonic-atomic-view"), _VIEW),
    Level("update-serializable", _ALL, ("forward-consistent-view",), _VIEW, "updates"),
    Level("serializable", _ALL, ("repeatable-read", "update-serializable", "snapshot-isolation"), _SNAPSHOT),
    *_family("strong-session-", PROCESS),
    *_family("strong-", PROCESS | REALTIME),
)
# Levels that are refuted by shapes and not only by cycles, so some violations may be missed.
SHAPED: Final = ("cursor-stability", "monotonic-atomic-view", "read-atomic", "update-atomic", *_TIMED)
LEVEL_NAMES: Final = tuple(level.name for level in LEVELS)
_BY_NAME: Final = {level.name: level for level in LEVELS}
# The names of Adya and Elle.
_ALIASES: Final = {
    "pl-1": "read-uncommitted", "pl-2": "read-committed", "pl-cs": "cursor-stability", "pl-2l": "monotonic-view",
    "pl-msr": "monotonic-snapshot-read", "pl-2+": "consistent-view", "pl-fcv": "forward-consistent-view",
    "pl-si": "snapshot-isolation", "pl-2.99": "repeatable-read", "pl-3u": "update-serializable", "pl-3": "serializable",
    "conflict-serializable": "serializable", "pl-ss": "strict-serializable",
    "strong-serializable": "strict-serializable",
}  # fmt: skip


def level_named(name: str) -> Level | None:
    """Return a level by one of its names, or None."""
    return _BY_NAME.get(_ALIASES.get(name.lower(), name))


def names_above(name: str) -> tuple[str, ...]:
    """Return a level and all levels that imply it, from weak to strong."""
    return tuple(level.name for level in LEVELS if implies(level, _BY_NAME[name]))


def graph_of_level(graph: Graph, name: str) -> Graph:
    """Return a copy of a graph with only the edges that a level uses. Complexity: O(edges)."""
    kinds = _BY_NAME[name].kinds
    part = Graph(graph.size)
    for number, row in enumerate(graph.edges):
        part.edges[number] = {target: bits & kinds for target, bits in row.items() if bits & kinds}
    return part


def strongest_of(names: Sequence[str]) -> tuple[str, ...]:
    """Return the given levels without those that another one implies."""
    held = [level for level in LEVELS if level.name in names and level.name not in _TIMED]
    return tuple(
        level.name for level in held if not any(other is not level and implies(other, level) for other in held)
    )


def shows(name: str, level: Level) -> bool:
    """Return whether every anomaly of this name refutes a level."""
    if name in level.forbids:
        return True
    base, _, suffix = name.rpartition("-")
    needed = {"process": PROCESS, "realtime": REALTIME}.get(suffix, 0)
    if needed & ~level.kinds:
        return False
    base = base if needed else name
    anti = RWP if base.endswith("-predicate") or base == "g2" else RW
    match base.removesuffix("-predicate"):
        case "g0":
            return True
        case "g1c":
            return bool(level.kinds & WR)
        case "g-single":
            is_forbidden = level.rule in {"acyclic", "snapshot"} or level.name in _NO_SINGLE
        case "g-nonadjacent":
            is_forbidden = level.rule in {"acyclic", "snapshot"}
        case "g2-item" | "write-skew" | "g2":
            is_forbidden = level.rule == "acyclic"
        case _:
            return False
    return is_forbidden and bool(level.kinds & anti)


_NO_SINGLE: Final = ("consistent-view", "forward-consistent-view", "parallel-snapshot-isolation")


@cache
def implies(stronger: Level, weaker: Level) -> bool:
    """Return whether every history that keeps one level also keeps the other."""
    return stronger is weaker or any(implies(_BY_NAME[name], weaker) for name in stronger.weaker)
