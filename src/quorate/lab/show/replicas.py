"""Replication lag, quorums, repair and conflicts."""

from collections.abc import Iterator
from itertools import permutations
from typing import Any

from quorate.crdt import GCounter, Insert, MultiValueRegister, ORSet, PNCounter, Retain, Side, TextOperation
from quorate.kernel import NodeId, seconds
from quorate.kernel.errors import UsageError
from quorate.lab.show.stage import table
from quorate.protocols import leaderless
from quorate.protocols.leaderless import testing as leaderless_testing
from quorate.protocols.raft import testing as raft_testing
from quorate.sketches import MerkleTree, TreeWalk


def lag() -> Iterator[str]:
    """Read the copies of one leader and three followers while a write spreads."""
    cluster, rows = raft_testing.RaftCluster(4), []
    cluster.elect(1)
    cluster.propose(1, b"x=1")
    cluster.run(seconds(1))
    cluster.propose(1, b"x=2")
    for _ in range(40):
        rows.append(tuple(box.applied[-1].payload.decode() for box in cluster.boxes.values()))
        if cluster.wire:
            cluster.deliver()
        else:
            cluster.fire(1, min(timers := cluster.box(1).timers, key=timers.__getitem__))
    yield "What a local read returns; time runs down."
    yield table("leader|follower|follower|follower", dict.fromkeys(rows))


def _copies(cluster: leaderless_testing.LeaderlessCluster, node: int) -> str:
    has_hint = any(cluster.machine(node).hints.by_owner.values())
    return b"".join(cluster.seen(node, b"x").values).decode() or ("hint" if has_hint else "-")


def quorums() -> Iterator[str]:
    """Write to the first W replicas only, then read from the last R only."""
    rows = []
    for n, w, r in ((5, 5, 1), (5, 1, 5), (5, 3, 3), (5, 1, 1), (4, 2, 2)):
        cluster, nodes = leaderless_testing.LeaderlessCluster(n, replica_count=n), range(1, n + 1)
        cluster.put(1, b"x", b"old", level="ALL")
        cluster.cut(nodes[:w], nodes[w:])
        is_written = isinstance(cluster.put(1, b"x", b"new", level=str(w)), leaderless.Answered)
        copies = " ".join(_copies(cluster, node) for node in nodes)
        cluster.heal()
        for node in nodes[:-r]:
            cluster.down(node)
        [value] = cluster.get(n, b"x", level=str(r))
        rows.append((n, w, r, w + r > n, "ok" if is_written else "fails", copies, value.decode()))
    yield "The worst case: only the first W replicas answer the write, and only the last R the read."
    yield table("N|W|R|W+R>N|write|copies|read", rows)


def hints() -> Iterator[str]:
    """Write while two of a key's three owners are unreachable."""
    topology = leaderless.topology_of(map(NodeId, range(1, 6)))
    cluster = leaderless_testing.LeaderlessCluster(5, topology=topology, sloppy=True)
    nodes = leaderless.Preferences(topology).walk(b"x", "")
    for node in nodes[:2]:
        cluster.down(node)
    cluster.put(nodes[2], b"x", b"value")
    rows = [("A, B unreachable", *(_copies(cluster, node) for node in nodes))]
    for node in nodes[:2]:
        cluster.up(node)
    cluster.run(seconds(2))
    yield table("owners: A, B, C|A|B|C|D|E", [*rows, ("both are back", *(_copies(cluster, node) for node in nodes))])


def merkle() -> Iterator[str]:
    """Find the difference between two replicas."""
    for extra_count in (0, 1000):
        here, there = MerkleTree(), MerkleTree()
        for tree, y in ((here, b"3"), (there, b"2")):
            tree.update({"x": b"5", "y": y, "z": b"8"})
            tree.update(dict.fromkeys(range(extra_count), b"same"))
        walk = TreeWalk(here)
        while nodes := walk.pending():
            walk.compare(there.digests(nodes))
        keys = [key for key in "xyz" if here.range_of(here.leaf_of(key)) in walk.differing()]
        yield f"x5 y3 z8 and x5 y2 z8, plus {extra_count} equal keys: {walk.compared_count} hashes find {keys}"


def counters() -> Iterator[str]:
    """Change counters on three nodes at the same time, then merge them."""
    accounts, likes = [PNCounter(actor=actor) for actor in (1, 2, 3)], [GCounter(actor=actor) for actor in (1, 2, 3)]
    opening = PNCounter(actor=4).increment(100)
    for account, amount, counter, count in zip(accounts, (50, -30, 50), likes, (5, 3, 2), strict=True):
        account.apply(opening)
        (account.increment if amount > 0 else account.decrement)(abs(amount))
        counter.increment(count)
    rows = []
    groups: dict[str, list[Any]] = {"balance 100: +50, -30, +50": accounts, "likes: +5, +3, +2": likes}
    for name, replicas in groups.items():
        apart = [replica.value for replica in replicas]
        for here, there in permutations(replicas, 2):
            here.merge(there)
        rows.append((name, apart, [replica.value for replica in replicas]))
    yield table("one change on each node|apart|merged", rows)


def merges(steps: str = "L1=1 L2=2") -> Iterator[str]:
    """Resolve concurrent writes of two leaders in three ways. A step is a write at L1 or L2, or `sync`."""
    leaders, writes = {f"L{actor}": MultiValueRegister(actor=actor) for actor in (1, 2)}, []
    for step in [*steps.split(), "sync"]:
        name, _, value = step.partition("=")
        if step == "sync":
            for here, there in permutations(leaders.values()):
                here.merge(there)
        elif name in leaders and value.isdecimal():
            leaders[name].set(int(value))
            seen = dict(leaders[name].context.vector.items())
            writes.append(f"x={value} at [L1:{seen.get(1, 0)}, L2:{seen.get(2, 0)}]")
        else:
            raise UsageError(f"a step must be like L1=5, L2=7 or sync, got {step!r}")
    yield f"keep both: {' and '.join(writes) or 'no writes'} give {leaders['L1'].values}"
    cart = ORSet(actor=1)
    cart.add("milk")
    cart.apply(ORSet(actor=2).add("eggs"))
    yield f"merge:     milk on the phone and eggs on the laptop give {cart.value}"
    left, right = TextOperation([Insert("s"), Retain(3)]), TextOperation([Retain(3), Insert("m")])
    both = left.transform(right, Side.FIRST).apply(right.apply("tea"))
    yield f"transform: 'tea' edited to {left.apply('tea')!r} and to {right.apply('tea')!r} gives {both!r}"
