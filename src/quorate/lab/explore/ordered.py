"""Any ordered protocol in a small scope, with the claims of the contract; also with bugs of the museum."""

from collections.abc import Callable, Hashable
from itertools import pairwise
from typing import Any, cast

from quorate.check import explore as x
from quorate.kernel import Machine, NodeId, Output, Record, errors
from quorate.lab.clusters import LIES, Liar, Lie, choose_liars
from quorate.lab.explore.catalogue import campaigns, explorable, nodes_of, scope_of
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.museum import bug_named
from quorate.protocols.ordering import COMMAND, Committed, Configuration, Design, Entry, Propose, Replicator, Settings


class _OneOrder(x.Cluster):
    def choices(self, state: x.ClusterState) -> list[x.Choice]:
        """Return the choices about the first message in flight, and those that concern no message."""
        found = super().choices(state)
        return [one for one in found if not one.sender or (one.node, one.sender) == (found[0].node, found[0].sender)]


def ordered(
    text: str,
    words: str,
    *,
    states: int,
    timers: tuple[str, ...],
    ignore: tuple[str, ...] = (),
    without: tuple[str, ...] = (),
    has_one_order: bool = False,
    **defaults: Any,
) -> None:
    """Register a design with the explorer. Node 1 proposes the commands.

    Args:
        text: the design, which is also its name on the command line.
        words: a short description.
        states: number of states of its documented scope.
        timers: the timers that may fire.
        ignore: attributes of the machines on which no decision depends.
        without: switches of the machine's `create` to turn off, because they depend on clocks.
        has_one_order: a search branches only at calls, timers and faults, because it could not finish otherwise.
        defaults: the documented scope, as fields of `ExploreOptions`.
    """
    design = Design.parse(text)

    @explorable(text, words, states=states, machines=(design.machine,), **defaults)
    def system(options: ExploreOptions) -> Explorable:
        nodes, kind = nodes_of(options), machine_with(options.bug, design.machine)
        if len(nodes) >= kind.NODE_COUNTS[0]:  # smaller scopes tolerate no fault, but can be explored completely
            design.promises(nodes)

        def make(node: NodeId, records: tuple[Record, ...]) -> Replicator:
            given = {**kind.OPTIONS, **design.options}
            settings = Settings(node=node, configuration=Configuration(nodes), options=given)
            return kind.create(settings, records, x.Still(), **dict.fromkeys(without, False))

        calls = proposals_of(options)
        scope = scope_of(options, timers=tuple((timer, campaigns(options)) for timer in timers), calls=calls)
        network = _OneOrder if has_one_order and not options.walk_count else x.Cluster
        cluster = network(
            with_liars(make, options),
            scope,
            observe=committed,
            ignore=("now", "rng", "settings", "_announced", "leader_commit_index", *ignore),
        )
        safe = (AGREEMENT, x.always("epochs never fall", _are_epochs_ordered))
        goals = (PROGRESS,) if calls else ()
        return Explorable(cluster, safe + goals)


def proposals_of(options: ExploreOptions) -> tuple[tuple[NodeId, Propose], ...]:
    """Return the calls with which node 1 proposes its commands."""
    numbers = range(1, (options.proposal_count or 0) + 1)
    return tuple((nodes_of(options)[0], Propose((b"x%d" % number,), number)) for number in numbers)


def with_liars(
    make: Callable[[NodeId, tuple[Record, ...]], Replicator], options: ExploreOptions
) -> Callable[[NodeId, tuple[Record, ...]], Machine]:
    """Make the first nodes Byzantine. Their victims are the last half of the honest nodes."""
    nodes, kinds = nodes_of(options), tuple((options.lies or "").split(","))
    liars = choose_liars(len(nodes), options.liar_count or 0)
    if not set(kinds) <= set(LIES):
        raise errors.UsageError(f"--lies takes any of {','.join(LIES)}, got {options.lies!r}")
    if liars and options.is_symmetric:
        raise errors.UsageError("--symmetry cannot be combined with --liars, because they treat nodes differently")
    lie = Lie(kinds, nodes[(len(liars) + len(nodes) + 1) // 2 :])
    return lambda node, records: Liar(make(node, ()), liars, lie) if node in liars else make(node, records)


def machine_with(bug: str, kind: type[Replicator]) -> type[Replicator]:
    """Return the subclass of a machine that has a bug of the museum; without a bug, the machine."""
    found: type[Replicator] | None = dict(bug_named(bug).plants).get(kind) if bug else kind
    if found is None:
        raise errors.UsageError(f"--bug {bug} is not a bug of {kind.__name__}; `quorate lab museum` lists all bugs")
    return found


def committed(_node: NodeId, output: Output) -> Hashable | None:
    """Return what the properties need to see of an output."""
    return output.entries if isinstance(output, Committed) else None


def _entries(state: x.ClusterState) -> list[Entry]:
    found = [entry for node in state.nodes for batch in node.seen for entry in cast("tuple[Entry, ...]", batch)]
    return sorted(found, key=lambda entry: entry.index)


def _agree(state: x.ClusterState) -> bool:
    return all(one == other or one.index < other.index for one, other in pairwise(_entries(state)))


def _are_epochs_ordered(state: x.ClusterState) -> bool:
    return all(one.epoch <= other.epoch for one, other in pairwise(_entries(state)))


def _has_committed(state: x.ClusterState) -> bool:
    return any(entry.kind == COMMAND for entry in _entries(state))


AGREEMENT = x.always("one entry per index", _agree)
PROGRESS = x.sometimes("a command is committed", _has_committed)
