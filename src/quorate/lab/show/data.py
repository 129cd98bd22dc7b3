"""Placement of keys, filters, versions, and consistency models."""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import groupby

from msgspec.structs import replace

from quorate.check import Operation, check, weak
from quorate.kernel import hash_key, spacetime
from quorate.kernel.errors import UsageError
from quorate.lab.show.stage import table
from quorate.node.storage import MemoryBase, Table
from quorate.placement import Modulo, Placement, RangePlacement, Ring
from quorate.protocols.transactions import END, Versions
from quorate.sketches import BloomFilter, QuotientFilter


def shards() -> Iterator[str]:
    """Place names by range, and find a hot range."""
    names, rows = ("Alice", "Heidi", "Mallory", "Oscar", "Victor"), []
    for title, second, third in (("A-G, H-N, O-Z", b"H", b"O"), ("A-L, M-T, U-Z", b"M", b"U")):
        placement = RangePlacement([1, 2, 3], ranges=[(b"", (1,)), (second, (2,)), (third, (3,))])
        rows.append((title, *(placement.owners(name)[0] for name in names)))
    yield table("|".join(["nodes 1, 2, 3", *names]), rows)
    for spot in placement.hot_spots(dict(zip(names, (40, 50, 4, 3, 3), strict=True))):
        yield f"Alice and Heidi get 90% of the requests, so A-L has {spot.heat:.1f} times the mean load."


def hashing() -> Iterator[str]:
    """Look up a key on a ring, then add a fourth node to three."""
    degree = 2**64 // 360
    ring = Ring(["A", "B", "C"], tokens={"A": (30 * degree,), "B": (120 * degree,), "C": (240 * degree,)})
    key = next(key for key in range(10_000) if hash_key(key) // degree == 100)
    yield f"A is at 30°, B at 120°, C at 240°. Key {key} hashes to 100° and belongs to {ring.owner(key)}."
    points = {"A": (0, 120, 240), "B": (60, 180, 300)}
    ring = Ring(list(points), tokens={node: tuple(at * degree for at in points[node]) for node in points})
    owners = groupby(
        ring.owner(key) for key in sorted(range(100), key=lambda key: (hash_key(key) + 60 * degree) % 2**64)
    )
    arcs = " ".join(f"{node}{place // 2 + 1}" for place, (node, _) in enumerate(owners))
    yield f"With three points for each of two nodes, the keys around the circle belong to {arcs}."
    placements: dict[str, Placement] = {"hash % nodes": Modulo([1, 2, 3])}
    for count in (1, 3, 256):
        placements[f"ring, random points: {count} each"] = Ring([1, 2, 3], virtual_nodes=count, allocation="random")
    placements["ring, chosen points: 16 each"] = Ring([1, 2, 3])
    rows = []
    for name, placement in placements.items():
        after, plan = placement.with_nodes(added=[4])
        counts = Counter(after.owners(key)[0] for key in range(5000))
        shares = " ".join(f"{counts[node] / counts.total():3.0%}" for node in (1, 2, 3, 4))
        rows.append((name, f"{plan.proof().moved_share:.0%}", shares))
    yield table("from 3 to 4 nodes|keys moved|shares", rows)


def filters() -> Iterator[str]:
    """Ask two filters of 1,000 keys for present and absent keys."""
    rows = []
    for sketch in (BloomFilter(1000, 0.01), QuotientFilter(1000, 0.01)):
        for key in range(1000):
            sketch.add(key)
        for name, keys in (("present", range(1000)), ("absent", range(1000, 2000))):
            yes_count = sum(key in sketch for key in keys)
            rows.append((type(sketch).__name__, name, yes_count, len(keys) - yes_count))
    yield table("filter|keys|probably yes|definitely no", rows)


def mvcc() -> Iterator[str]:
    """Read old versions of a key, then collect them."""
    versions = Versions(Table(MemoryBase()), b"v")
    for time in (1, 2, 3):
        versions.put(b"x", time, b"%d" % (100 * time))

    def read(time: int) -> int:
        return int(versions.lookup([b"x"], time, 0).rows[0][2] or 0)

    yield "Transactions 1, 2 and 3 write x = 100, 200 and 300."
    yield table("snapshot|reads x", [(time, read(time)) for time in (1, 2, 3)])
    before = len(list(versions.export(b"", END)))
    list(versions.sweep(b"", END, 5))
    after = len(list(versions.export(b"", END)))
    yield f"When no reader is older than 5, {before - after} of {before} versions are removed; x is still {read(5)}."


def history(steps: str = "A:x=1 B:x?1 C:x?1") -> Iterator[str]:
    """Check operations that ran one after another: `A:x=1` writes, `B:x?1` reads 1, and every key starts at 0."""
    operations, rows = [], []
    for place, step in enumerate(steps.split() or [""]):
        if not (match := re.fullmatch(r"([A-Z]):(\w+)([=?])(\d{1,9})", step)):
            raise UsageError(f"a step must look like A:x=1 (a write) or B:x?1 (a read), got {step!r}")
        process, key, sign, number = match.groups()
        verb, value = "write" if sign == "=" else "read", int(number) or None
        values = {"value" if sign == "=" else "result": value}
        operation = Operation(process=ord(process), f=verb, key=key, call=2 * place, done=2 * place + 1)
        operations.append(replace(operation, **values))
        rows.append(spacetime.Row(process, f"{verb} {key} = {number}"))
    findings = {
        "linearizable": check(operations),
        "sequential": weak.check_sequential(operations),
        "causal": weak.check_causal(operations),
        "read your writes": weak.check_sessions(operations, ["read-your-writes"]),
        "monotonic reads and writes": weak.check_sessions(operations, ["monotonic-reads", "monotonic-writes"]),
    }
    yield spacetime.to_text(rows)
    yield table("model|verdict", [(name, finding.verdict) for name, finding in findings.items()])
