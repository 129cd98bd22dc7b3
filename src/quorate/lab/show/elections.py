"""Elections, gossip and consensus, message by message."""

from collections.abc import Iterator

from quorate.kernel import NodeId, seconds, spacetime
from quorate.lab.elections import ElectionOptions, compare_elections
from quorate.lab.show.stage import Stage, table
from quorate.protocols import election, swim
from quorate.protocols.paxos import Acceptor, Decide, Paxos
from quorate.protocols.quorums import MajorityQuorum
from quorate.protocols.raft import testing
from quorate.protocols.scp import Trust, TrustSearch

# With this seed, no message among four gossiping nodes is wasted, as in the textbook figure.
_LUCKY_SEED = 19


def _elected(kind: type[election.Elector], node_count: int, *, quorum: bool = False) -> Stage[election.Elector]:
    stage = Stage(
        node_count,
        lambda node, nodes, rng: kind(election.ElectionConfig(node=node, nodes=nodes, quorum=quorum), [], rng),
    )
    stage.run(seconds(2))
    return stage


def _replace_leader(kind: type[election.Elector]) -> Iterator[str]:
    stage = _elected(kind, 4)
    [old] = election.leaders(stage.alive)
    stage.crash(old)
    stage.rows = [spacetime.Row(str(old), f"leader {old} crashes", kind="fault")]
    stage.run(seconds(3))
    yield spacetime.to_text([row for row in dict.fromkeys(stage.rows) if "Result(" not in row.text])
    yield f"Acknowledgements and repetitions are not drawn. Leaders now: {election.leaders(stage.alive)}"


def bully() -> Iterator[str]:
    """Crash the highest of four nodes."""
    return _replace_leader(election.Bully)


def ring() -> Iterator[str]:
    """Crash the highest node of the ring 1 → 2 → 3 → 4 → 1."""
    return _replace_leader(election.Ring)


def split_brain() -> Iterator[str]:
    """Partition an election, with and without the need for a majority."""

    def leaders(left: list[int], right: list[int], *, quorum: bool) -> object:
        stage = _elected(election.Bully, len(left + right), quorum=quorum)
        stage.cut(left, right)
        stage.run(seconds(3))
        return election.leaders(stage.alive) or "no leader"

    rows = [
        (f"{left} ‖ {right}", leaders(left, right, quorum=False), leaders(left, right, quorum=True))
        for left, right in (([1, 2], [3, 4]), ([1], [2, 3]))
    ]
    yield table("partition|leaders|if a majority is required", rows)


def stonith() -> Iterator[str]:
    """Cut off or pause a leader that writes to shared storage, with each remedy."""
    rows = [
        (row.harm, row.cure, f"{row.both_span:.1f} s", row.stale_count, len(row.killed))
        for row in compare_elections(ElectionOptions(kinds=("bully",), span=seconds(3)))
    ]
    yield table("fault|remedy|two leaders|stale writes|nodes killed", rows)


def fencing() -> Iterator[str]:
    """Write with a current and a stale token."""
    disk, rows = election.FencedResource(), []
    for writer, epoch, value in (("old", 1, "V"), ("new", 2, "W"), ("old", 1, "X"), ("new", 2, "Y")):
        verdict = "accepted" if disk.write(election.Token(epoch, epoch), value.encode()) else "rejected"
        rows.append(spacetime.Row("disk", f"write({epoch}, {value}) {verdict}", writer))
    rows.insert(1, spacetime.Row("old", "pauses, and is replaced", kind="fault"))
    yield spacetime.to_text(rows, ["old", "disk", "new"])


def gossip() -> Iterator[str]:
    """Spread one change with SWIM; each node tells one peer per round."""
    for node_count in (4, 32):
        yield f"{node_count} nodes; * has the news"
        yield from _spread(node_count)


def _spread(node_count: int) -> Iterator[str]:
    known = swim.Known(swim.Member(node, 0, swim.ALIVE) for node in range(1, node_count + 1))
    stage = Stage(
        node_count,
        lambda node, _, rng: swim.Swim(swim.SwimConfig(node=node, known=known, gossip_count=1), [], rng),
        _LUCKY_SEED,
    )
    stage.call(1, swim.UpdateMetadata(b"news"))
    for turn in range(15):
        signs = "".join("*" if node == 1 or "news" in str(box.outputs) else "." for node, box in stage.boxes.items())
        yield f"  T{turn:<2} {signs} {signs.count('*')}"
        if "." not in signs:
            return
        for node in [node for node, box in stage.boxes.items() if "gossip" in box.timers]:
            stage.fire(node, "gossip")
        stage.settle()


def majorities() -> Iterator[str]:
    """Find the smallest quorum of each cluster."""
    rows = []
    for count in range(1, 8):
        nodes = [NodeId(node) for node in range(1, count + 1)]
        size = next(size for size in nodes if MajorityQuorum(nodes).has(nodes[:size]))
        rows.append((count, size, count - size, "●" * size + "○" * (count - size)))
    yield table("nodes|majority|may crash|votes", rows)


def proposals() -> Iterator[str]:
    """Propose three values at the same time."""
    for values in ("575", "XYX"):
        stage = Stage(3, lambda node, nodes, rng: Paxos(node, nodes, [], rng))
        for node, value in enumerate(values, 1):
            stage.call(node, Decide(value.encode()))
        stage.run(seconds(1))
        chosen = b", ".join(machine.chosen or b"?" for machine in stage.alive).decode()
        yield f"Three nodes propose {', '.join(values)} and decide {chosen}, with {len(stage.rows)} messages."


def ballots() -> Iterator[str]:
    """Run ballot 5, and deliver a request of ballot 4 late."""
    stage = Stage(4, lambda node, nodes, rng: Paxos(node, nodes, [Acceptor((4 if node == 1 else 3, 1))], rng))
    stage.call(4, Decide(b"Y"))
    late, stage.wire = stage.wire[-1], []
    stage.call(1, Decide(b"X"))
    stage.settle()
    stage.wire.append(late)
    stage.settle()
    yield spacetime.to_text(stage.rows)


def raft() -> Iterator[str]:
    """Elect a leader, then cut off its followers one by one."""
    cluster = testing.RaftCluster(4, pre_vote=False)
    roles = [cluster.machine(1).role]
    cluster.time_out(1)
    roles.append(cluster.machine(1).role)
    cluster.settle()
    roles.append(cluster.machine(1).role)
    yield "Node 1 times out and collects votes: " + " → ".join(type(role).__name__ for role in roles)
    yield "It appends entries, and loses contact with node 4, then with node 2."
    for unreachable in ([], [4], [2]):
        cluster.cut([1], unreachable)
        cluster.propose(1, b"command")
        cluster.settle()
    logs = [(node, list(range(1, box.machine.log.last_index + 1))) for node, box in cluster.boxes.items()]
    yield table("node|log", logs)
    yield f"Committed: {cluster.machine(1).commit_index}, the last entry that a majority has."


def slices() -> Iterator[str]:
    """Check networks in which each node needs some number of all nodes."""
    rows = []
    for needed, nodes in ((2, "abcd"), (2, "abc"), (3, "abcd"), (5, "abcdefg")):
        rule = f"{needed} of ({' '.join(nodes)})"
        search = TrustSearch(Trust(dict.fromkeys(nodes, rule)))
        liars = "splits without any" if search.split() else len(search.fewest_liars()) - 1
        rows.append((rule, len(search.fewest_crashes()) - 1, liars))
    yield table("each node trusts|crashes tolerated|liars tolerated", rows)
