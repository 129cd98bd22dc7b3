"""Leaderless replication, and its anti-entropy."""

from collections.abc import Hashable
from itertools import permutations
from typing import Final, cast

from quorate.check import explore as x
from quorate.kernel import HASH_COUNT, NodeId, Output, Record, errors, hash_key
from quorate.lab.explore.catalogue import campaigns, explorable, nodes_of, scope_of
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.protocols import anti_entropy, leaderless
from quorate.protocols.multi_leader import MultiLeader

_KEY: Final = b"key"
_WALL_NS: Final = 1_700_000_000_000_000_000
CONSTANT: Final = ("config", "rule", "rng", "owners")
"""Fields of the machine that do not change in a scope without moves. Time is included: there are few deadlines."""
REFERENCES: Final = (
    "_config", "_rule", "_step", "_owners", "_stamper", "_hints", "_answers", "_writes", "_reads", "_streams",
)  # fmt: skip
"""Fields of the machine's parts: other parts, which the machine has too."""
_IGNORED: Final = (
    *CONSTANT, *REFERENCES,
    # For the status page only; these fields do not affect any decision.
    "repair_count", "hinted_count", "delivered_count", "reconciled_count", "purged_count", "refused_count",
)  # fmt: skip

# Tokens of the requests.
_FIRST, _SECOND, _READ = 1, 2, 3


@explorable(
    "leaderless", "three owners of a key, a write at one and a read at another, quorums", states=110,
    machines=(leaderless.Leaderless,), campaign_count=0, proposal_count=1,
)  # fmt: skip
def leaderless_quorums(options: ExploreOptions) -> Explorable:
    """Return owners of one key; `--proposals 2` writes at two nodes, `--campaigns` allows deadlines to pass."""
    if (options.proposal_count or 0) > 2:
        raise errors.UsageError(f"--proposals of leaderless must be between 0 and 2, got {options.proposal_count}")
    nodes = nodes_of(options)
    topology = leaderless.topology_of(nodes, replica_count=len(nodes))

    def make(node: NodeId, records: tuple[Record, ...]) -> leaderless.Leaderless:
        config = leaderless.LeaderlessConfig(node=node, topology=topology)
        return leaderless.Leaderless(config, records, x.Still(), rule=leaderless.rule_named("lww"))

    def observe(_node: NodeId, output: Output) -> Hashable | None:
        match output:
            case leaderless.Answered(token, cell):
                return (token, cell)
            case leaderless.Failed(token, code):
                return (token, code)
            case _:
                return None

    requests = [
        (nodes[0], leaderless.Request(_FIRST, _KEY, leaderless.Put(b"one"))),
        (nodes[-1], leaderless.Request(_SECOND, _KEY, leaderless.Put(b"two"))),
    ][: options.proposal_count or 0]
    requests.append((nodes[len(nodes) // 2], leaderless.Request(_READ, _KEY)))
    calls = tuple((node, leaderless.Batch((request,), _WALL_NS)) for node, request in requests)
    count = campaigns(options)
    scope = scope_of(options, timers=(("due", count), ("hints", count)), calls=calls, is_punctual=True)
    quorum = len(nodes) // 2 + 1
    claims = [
        x.always("an acknowledged write is on the disks of a quorum", lambda state: _is_kept(state, quorum)),
        x.always("reads return only written values", _reads_what_was_written),
    ]
    if options.proposal_count:
        claims += [
            x.sometimes(
                "a write is acknowledged", lambda state: any(_cells(state, token) for token in (_FIRST, _SECOND))
            ),
            x.sometimes("a read returns it", lambda state: any(_cells(state, _READ))),
            x.sometimes("all owners hold it, and no message is in flight", _has_settled),
        ]
    return Explorable(x.Cluster(make, scope, observe=observe, ignore=_IGNORED), tuple(claims))


def _cells(state: x.ClusterState, wanted: int) -> list[bytes]:
    answers = [cast("tuple[int, bytes | str]", seen) for node in state.nodes for seen in node.seen]
    return [cell for token, cell in answers if token == wanted and isinstance(cell, bytes)]


def _on_disk(node: x.Node) -> bytes:
    """Return the newest cell that a node has persisted; of last-writer-wins cells the larger is the later."""
    return max([record.cell for record in node.records if isinstance(record, leaderless.Stored)], default=b"")


def _is_kept(state: x.ClusterState, quorum: int) -> bool:
    return all(
        sum(_on_disk(node) >= cell for node in state.nodes) >= quorum
        for token in (_FIRST, _SECOND)
        for cell in _cells(state, token)
    )


def _reads_what_was_written(state: x.ClusterState) -> bool:
    values = [leaderless.rule_named("lww").seen(cell).values for cell in _cells(state, _READ) if cell]
    return all(value in {b"one", b"two"} for seen in values for value in seen)


def _has_settled(state: x.ClusterState) -> bool:
    held = [_on_disk(node) for node in state.nodes]
    return not state.network and not state.calls_left and held[0] != b"" and held.count(held[0]) == len(held)


@explorable(
    "multi-leader", "two leaders write one key concurrently", states=54, machines=(MultiLeader,), node_count=2,
    campaign_count=0,
)  # fmt: skip
def multi_leader(options: ExploreOptions) -> Explorable:
    """Return leaders that keep siblings, of which the first two write; `--campaigns` allows heartbeats."""
    nodes, rule = nodes_of(options), leaderless.rule_named("siblings")
    topology = leaderless.topology_of(nodes, replica_count=len(nodes))

    def make(node: NodeId, records: tuple[Record, ...]) -> MultiLeader:
        return MultiLeader(leaderless.LeaderlessConfig(node=node, topology=topology), records, x.Still(), rule=rule)

    def are_cursors_true(state: x.ClusterState) -> bool:
        return all(
            leaderless.contains(rule, reader.cells.get(_KEY, b""), writer.cells.get(_KEY, b""))
            for reader, writer in permutations(cast("list[MultiLeader]", state.machines()), 2)
            if reader.cursors.get(writer.stamper.actor, 0) >= writer.feed.last
        )

    def has_merged(state: x.ClusterState) -> bool:
        leaders = cast("list[MultiLeader]", state.machines())
        return all(rule.sibling_count(one.cells.get(_KEY, b"")) == len(calls) for one in leaders)

    writes = [leaderless.Request(_FIRST, _KEY, leaderless.Put(value)) for value in (b"one", b"two")]
    calls = tuple((node, leaderless.Batch((write,), _WALL_NS)) for node, write in zip(nodes, writes, strict=False))
    scope = scope_of(options, timers=(("heartbeat", campaigns(options)),), calls=calls, is_punctual=True)
    # After a fault, the heartbeats that repair it may be used up.
    finally_ = x.sometimes if scope.lose_count or scope.crash_count else x.eventually
    claims = (
        x.always("a leader that has read a whole feed has all its writes", are_cursors_true),
        finally_("all leaders have both writes", has_merged),
    )
    return Explorable(x.Cluster(make, scope, ignore=_IGNORED), claims)


@explorable(
    "anti-entropy", "two replicas, one lacks a key; a message is lost, one is repeated", states=480,
    machines=(anti_entropy.AntiEntropy,), node_count=2, campaign_count=2, quiet=(2,), lose_count=1, repeat_count=1,
)  # fmt: skip
def comparing(options: ExploreOptions) -> Explorable:
    """Return replicas that hold the same keys, except that the first node has one more."""
    nodes = nodes_of(options)
    digest = anti_entropy.digest_of

    def make(node: NodeId, records: tuple[Record, ...]) -> anti_entropy.AntiEntropy:
        # One key per run, so that a difference is searched below the top-level sums.
        config = anti_entropy.AntiEntropyConfig(node=node, list_key_count=1)
        machine = anti_entropy.AntiEntropy(config, records, x.Still())
        others = tuple(other for other in nodes if other != node)
        machine.version, machine.ranges = 1, (anti_entropy.SharedRange(0, HASH_COUNT, others),)
        for key in (b"a", b"b", *([_KEY] if node == nodes[0] else [])):
            machine.index.put(key, digest(key, b"value"))
        return machine

    def observe(_node: NodeId, output: Output) -> Hashable | None:
        match output:
            case anti_entropy.Divergent(_, keys):
                return keys
            case anti_entropy.Agreed(_, start, end):
                return (start, end)
            case _:
                return None

    # The index is excluded from states, because no node changes data here.
    count = campaigns(options)
    scope = scope_of(options, timers=(("begin", count), ("answer/", 1)), is_punctual=True)
    claims = (
        x.always("only differing keys are reported", lambda state: all(key == _KEY for key in _named(state))),
        x.always("no run that is reported equal contains the differing key", _agrees_where_it_may),
        x.sometimes("the key is found", lambda state: bool(_named(state))),
    )
    return Explorable(x.Cluster(make, scope, observe=observe, ignore=("config", "rng", "index")), claims)


def _named(state: x.ClusterState) -> list[bytes]:
    seen = [cast("tuple[bytes | int, ...]", item) for node in state.nodes for item in node.seen]
    return [key for keys in seen for key in keys if isinstance(key, bytes)]


def _agrees_where_it_may(state: x.ClusterState) -> bool:
    seen = [cast("tuple[bytes | int, ...]", item) for node in state.nodes for item in node.seen]
    runs = [cast("tuple[int, int]", run) for run in seen if run and isinstance(run[0], int)]
    return not any(start <= hash_key(_KEY) < end for start, end in runs)
