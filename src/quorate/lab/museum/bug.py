"""The description of a planted bug, and how it is planted.

A bug is a small subclass of a production class. Planting it replaces the class by the subclass wherever a module of
this package names it, for as long as the bug is planted. Production code contains no reference to bugs.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Literal

import msgspec

from quorate.kernel import errors

CHECKERS: Final = {
    "invariant": "the safety properties of the protocol, over all nodes after every step",
    "divergence": "the same entry has the same effect on every node and after every restart",
    "not linearizable": "the histories of clients are checked key by key",
    "anomaly": "transactions keep their isolation level, and each read shows exactly the commits before its time",
    "lost write": "acknowledged writes are in every overlapping read, and on every owner at the end",
    "resurrection": "deleted keys that were not written again are absent at the end",
    "no convergence": "after all faults are healed, replicas become equal and no hint is left",
    "applied twice": "a sum is at least the acknowledged increments, at most these plus the unknown ones",
    "swallowed write": "a write that followed a read is newer than the value read",
    "happened after all": "a write that definitely failed is never visible",
    "sibling explosion": "there are no more siblings than writers",
    "too costly": "a cluster without work does little more than its heartbeats",
    "no progress": "a healthy quorum must serve again in the second phase",
    "node stopped": "a node's own assertions",
    "exception": "an uncaught exception",
}
"""The checks, by the kind of failure that they report."""


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A known bug, and how to plant and catch it."""

    name: str
    # The mistake and its consequence, in up to five lines.
    story: str
    # The paper, issue or system in which it was seen.
    source: str
    # Layer: raft, storage, replication, store, server.
    layer: str
    # Kinds of failure that count as caught; any other kind is an error of the museum.
    caught_by: tuple[str, ...]
    # The level of `lab.campaigns` at which it is run.
    level: Literal["loop", "core", "leaderless", "ranges"]
    # The protocol with which it is run.
    design: str = "raft"
    # Production class or function → its replacement.
    plants: tuple[tuple[Any, Any], ...]
    # Conditions that are fixed; all others are drawn from the seed.
    conditions: Mapping[str, Any] = {}
    # The seed at which tests start to search: one that is known to fail saves time.
    first_seed: int = 1
    # Must be caught within this many seeds; tests check it.
    seeds_max: int = 50
    # Finding it takes long, so only the long test runs do it.
    is_slow: bool = False


BUGS: dict[str, Bug] = {}
"""All bugs, by name; filled by the modules of this package."""


def exhibit(**fields: Any) -> Callable[[type], type]:
    """Register a bug: the decorated class replaces its first base class. See `Bug` for the fields."""

    def show(kind: type) -> type:
        add(Bug(plants=((kind.__mro__[1], kind),), **fields))
        return kind

    return show


def add(bug: Bug) -> None:
    """Register a bug."""
    assert bug.name not in BUGS, "names of bugs are unique"
    assert len(bug.story.strip().splitlines()) <= 5, "a story has up to five lines"
    assert all(checker in CHECKERS for checker in bug.caught_by), "every kind in caught_by has a checker"
    BUGS[bug.name] = bug


def bug_named(name: str) -> Bug:
    """Return a bug by name; raise UsageError with the known names."""
    if name not in BUGS:
        raise errors.UsageError(f"no bug is named {name!r}; known are {', '.join(sorted(BUGS))}")
    return BUGS[name]


@contextmanager
def planted(bug: Bug | None) -> Iterator[None]:
    """Plant a bug for the duration of a block; None plants nothing.

    Import the modules that the block uses before entering it. A module that is first loaded inside the block gets its
    names restored afterwards, but objects that it derived from them, such as subclasses, keep the bug.

    Complexity: O(names in the modules of this package).
    """
    plants = bug.plants if bug is not None else ()
    for original, replacement in plants:
        _rename(original, replacement)
    try:
        yield
    finally:
        for original, replacement in reversed(plants):
            _rename(replacement, original)


def _rename(old: Any, new: Any) -> None:
    """Replace one object by another in every module outside the museum."""
    for name, module in list(sys.modules.items()):
        if not name.startswith("quorate.") or name.startswith("quorate.lab.museum"):
            continue
        names = vars(module)
        for key in [key for key, value in names.items() if value is old]:
            names[key] = new
