"""The systems that can be explored by name, and the small documented scope of each.

A new machine is one function in a file of this package:

    @explorable("gossip", "rumours among three", machines=(Gossip,), states=1234, node_count=3, campaign_count=1)
    def gossip(options: ExploreOptions) -> Explorable:
        system = x.Cluster(make, scope_of(options, timers=(("gossip", campaigns(options)),)), ignore=("now", "config"))
        return Explorable(system, (x.always("…", …),))

`states` is the number that `quorate lab explore gossip` reports; `tests/exhaustive` asserts it.
"""

from collections.abc import Callable
from typing import Any, Final, cast

import msgspec

from quorate.check import explore as x
from quorate.kernel import Call, Machine, NodeId, errors
from quorate.lab.explore.options import WORDS, Explorable, ExploreOptions


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One system, and its documented scope."""

    name: str
    # A short description.
    words: str
    make: Callable[[ExploreOptions], Explorable]
    # Number of states of the documented scope; None: the search ends at a counterexample on purpose.
    state_count: int | None
    # Classes of `protocols` that it explores.
    machines: tuple[type[Machine], ...]
    # The default options.
    defaults: dict[str, Any]
    can_rename: bool = False


EXPLORABLE: Final[dict[str, Entry]] = {}
"""All systems by name; filled by the modules of this package."""

_DEFAULTS: Final[dict[str, Any]] = {
    "node_count": 3, "campaign_count": 1, "proposal_count": 0, "quiet": (), "lose_count": 0, "repeat_count": 0,
    "crash_count": 0, "liar_count": 0, "lies": "equivocation",
}  # fmt: skip

_Make = Callable[[ExploreOptions], Explorable]


def explorable(
    name: str,
    words: str,
    *,
    states: int | None,
    machines: tuple[type[Machine], ...] = (),
    can_rename: bool = False,
    **defaults: Any,
) -> Callable[[_Make], _Make]:
    """Register a function's system under a name.

    Args:
        name: the name on the command line.
        words: a short description.
        states: number of states of its documented scope.
        machines: classes of `protocols` that it covers.
        can_rename: whether `--symmetry` is supported.
        defaults: the documented scope, as fields of `ExploreOptions`.
    """

    def note(make: _Make) -> _Make:
        assert name not in EXPLORABLE, "names of systems are unique"
        assert defaults.keys() <= _DEFAULTS.keys(), "a default is an option of the scope"
        EXPLORABLE[name] = Entry(
            name=name, words=words, make=make, state_count=states, machines=machines,
            defaults={**_DEFAULTS, **defaults}, can_rename=can_rename,
        )  # fmt: skip
        return make

    return note


def filled(options: ExploreOptions) -> ExploreOptions:
    """Return the options, completed with the documented scope; raise UsageError for invalid combinations."""
    entry = _entry(options.name)
    missing = {name: value for name, value in entry.defaults.items() if getattr(options, name) is None}
    if options.node_count is not None and "quiet" in missing:
        # The quiet nodes of the documented scope that exist in this one.
        missing["quiet"] = tuple(node for node in missing["quiet"] if node <= options.node_count)
    options = msgspec.structs.replace(options, **missing)
    assert options.quiet is not None, "set by the defaults"
    assert options.node_count is not None, "set by the defaults"
    if options.sleep_sets and (options.order == "breadth" or options.is_symmetric or options.name == "2pc-symmetric"):
        raise errors.UsageError("--sleep-sets needs --order depth and a system without symmetry")
    if options.worker_count > 1 and (options.order == "depth" or options.walk_count):
        raise errors.UsageError("--workers needs --order breadth")
    if options.is_symmetric and not entry.can_rename:
        able = ", ".join(name for name, known in EXPLORABLE.items() if known.can_rename)
        raise errors.UsageError(
            f"--symmetry: the nodes of {options.name} are not interchangeable; it works for: {able}"
        )
    if options.quiet and not set(options.quiet) <= set(range(1, options.node_count + 1)):
        raise errors.UsageError(f"--quiet must name nodes between 1 and {options.node_count}")
    return options


class _Recorder:
    """Options that record which of their fields are read."""

    def __init__(self, options: ExploreOptions) -> None:
        self._options = options
        self.names: dict[str, None] = {}

    def __getattr__(self, name: str) -> object:
        self.names[name] = None
        return getattr(self._options, name)


def refuse_unused(options: ExploreOptions) -> None:
    """Raise UsageError for an option that the system ignores, because the result would not cover what was asked."""
    recorder = _Recorder(filled(options))
    EXPLORABLE[options.name].make(cast("ExploreOptions", recorder))
    for word, name in WORDS.items():
        if getattr(options, name) and name not in recorder.names:
            able = ", ".join(f"--{known}" for known, field in WORDS.items() if field in recorder.names) or "none"
            raise errors.UsageError(f"{options.name} does not use --{word}; it supports: {able}")
    if (options.pct_depth or options.is_guided) and not options.walk_count:
        raise errors.UsageError("--pct and --guided are for random walks: give --walks N too")


def make_explorable(options: ExploreOptions) -> Explorable:
    """Return a system by name, in the scope of the options, or else in its documented scope.

    Raises:
        UsageError: there is no system with this name, or the options do not fit it.
    """
    return _entry(options.name).make(options)


def _entry(name: str) -> Entry:
    if name not in EXPLORABLE:
        raise errors.UsageError(f"no system is named {name!r}; there are {', '.join(EXPLORABLE)}")
    return EXPLORABLE[name]


def nodes_of(options: ExploreOptions) -> tuple[NodeId, ...]:
    """Return the nodes of a scope: 1 to `node_count`."""
    assert options.node_count is not None, "options are filled in before a system is made"
    kind = x.Name if options.is_symmetric else int
    return tuple(NodeId(kind(place)) for place in range(1, options.node_count + 1))


def campaigns(options: ExploreOptions) -> int:
    """Return how often each node's timers may fire."""
    assert options.campaign_count is not None, "options are filled in before a system is made"
    return options.campaign_count


def alike_of(options: ExploreOptions, *, special: tuple[NodeId, ...] = ()) -> tuple[tuple[NodeId, ...], ...]:
    """Return the groups of interchangeable nodes: those whose timers fire, and the quiet ones.

    Args:
        options: without `is_symmetric` there are no groups.
        special: nodes that receive calls, or differ in another way.
    """
    if not options.is_symmetric:
        return ()
    rest = [node for node in nodes_of(options) if node not in special]
    quiet = tuple(node for node in rest if node in (options.quiet or ()))
    return tuple(group for group in (tuple(node for node in rest if node not in quiet), quiet) if len(group) > 1)


def scope_of(
    options: ExploreOptions,
    *,
    timers: tuple[tuple[str, int], ...],
    calls: tuple[tuple[NodeId, Call], ...] = (),
    is_punctual: bool = False,
) -> x.Scope:
    """Return a scope with the faults and links of the options."""
    return x.Scope(
        nodes=nodes_of(options),
        calls=calls,
        timers=timers,
        quiet=tuple(NodeId(node) for node in options.quiet or ()),
        lose_count=options.lose_count or 0,
        repeat_count=options.repeat_count or 0,
        crash_count=options.crash_count or 0,
        is_fifo=not options.is_unordered,
        is_punctual=is_punctual,
        is_disk_instant=not options.is_disk_slow,
    )
