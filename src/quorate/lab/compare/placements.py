"""Compare placement algorithms: balance, movement, memory, data loss, repair, and the time of a lookup."""

import timeit
from collections.abc import Callable, Sequence

from quorate.kernel import Seeds
from quorate.kernel.errors import UsageError
from quorate.lab.charts import Series, chart, colour_of, figure, fitted_axis, spans
from quorate.placement import (
    AnchorHash,
    BoundedLoad,
    ComparisonRow,
    FixedPartitions,
    HashPlacement,
    Jump,
    Maglev,
    Modulo,
    Rendezvous,
    Ring,
    compare,
)

_ROUND_COUNT = 5


def placements(node_count: int) -> list[tuple[str, HashPlacement]]:
    """Return the placements to compare, with distinct names."""
    nodes = range(1, node_count + 1)
    partition_count = max(1024, 1 << (16 * node_count - 1).bit_length())
    return [
        ("ring 16 allocated", Ring(nodes, virtual_nodes=16)),
        ("ring 16 random", Ring(nodes, virtual_nodes=16, allocation="random")),
        ("ring 256 random", Ring(nodes, virtual_nodes=256, allocation="random")),
        (f"fixed {partition_count}", FixedPartitions(nodes, partition_count=partition_count)),
        ("rendezvous", Rendezvous(nodes)),
        ("jump", Jump(nodes)),
        ("maglev 65537", Maglev(nodes)),
        (f"bounded 1.25 of {partition_count}", BoundedLoad(nodes, partition_count=partition_count)),
        ("anchor", AnchorHash(nodes, capacity=2 * node_count)),
        ("modulo", Modulo(nodes)),
    ]


def lookup_ns(placement: HashPlacement, key_count: int) -> tuple[float, float]:
    """Return the time of a single lookup, and of one in a batch of `key_count` keys. Needs NumPy."""
    import numpy as np

    # Rendezvous asks every node for each key, so it is measured with fewer keys.
    is_slow = placement.kind == "rendezvous"
    keys = [f"key {number}" for number in range(500 if is_slow else 5_000)]
    batch = np.arange(key_count // 10 if is_slow else key_count)

    def look_up_each() -> None:
        for key in keys:
            placement.owner(key)

    return _best_ns(look_up_each, len(keys)), _best_ns(lambda: placement.owner_places(batch), len(batch))


def _best_ns(call: Callable[[], object], item_count: int) -> float:
    return min(timeit.repeat(call, number=1, repeat=_ROUND_COUNT)) * 1e9 / item_count


def compare_placements(
    *, node_count: int = 100, replica_count: int = 3, key_count: int = 1_000_000, seed: int = 1
) -> list[ComparisonRow]:
    """Return one row per placement, including speed. It takes about 30 s for 100 nodes.

    Raises:
        UsageError: there are fewer nodes than copies, or NumPy is not installed.
    """
    if replica_count > node_count:
        raise UsageError(
            f"{replica_count} copies of each key need {replica_count} nodes, but there are only {node_count}"
        )
    rows = []
    for name, placement in placements(node_count):
        try:
            single_ns, batch_ns = lookup_ns(placement, key_count)
        except ModuleNotFoundError as cause:
            raise UsageError(
                "the comparison of placements needs NumPy: install Quorate with the extra 'numpy'"
            ) from cause
        row = compare(
            placement,
            newcomer=node_count + 1,
            replica_count=replica_count,
            key_count=key_count,
            rng=Seeds(seed).stream("dead nodes", name),
        )
        rows.append(row._replace(kind=name, single_lookup_ns=single_ns, batch_lookup_ns=batch_ns))
    return rows


def placement_table(rows: Sequence[ComparisonRow]) -> str:
    """Return the comparison as text, with one line per placement."""
    head = (
        f"{'placement':22} {'max/mean':>8} {'dev':>6} {'join %':>7} {'least':>6} {'leave %':>7} {'least':>6}"
        f" {'KiB':>7} {'enc KiB':>7} {'2 dead':>7} {'3 dead':>7} {'fan-out':>7} {'one ns':>7} {'many ns':>7}"
    )
    lines = [
        f"{row.kind:22} {row.balance_max:8.3f} {row.balance_deviation:6.3f}"
        f" {100 * row.join_moved:7.2f} {100 * row.join_ideal:6.2f}"
        f" {100 * row.leave_moved:7.2f} {100 * row.leave_ideal:6.2f}"
        f" {row.memory_bytes / 1024:7.0f} {row.encoded_bytes / 1024:7.1f}"
        f" {row.two_dead_loss:7.3f} {row.three_dead_loss:7.3f} {row.repair_fanout:7.1f}"
        f" {row.single_lookup_ns:7.0f} {row.batch_lookup_ns:7.1f}"
        for row in rows
    ]
    return "\n".join([head, *lines])


def placement_svg(rows: Sequence[ComparisonRow]) -> str:
    """Return two charts: balance against the risk of losing a majority (best at the lower left), and movement."""
    if not rows:
        raise UsageError("there are no results to draw")
    series = [
        Series(
            name=row.kind,
            points=((row.two_dead_loss, 100 * (row.balance_max - 1)),),
            colour=colour_of(number),
            is_line=False,
            # A circle within a larger one shows placements with the same figures.
            radius=12 - number,
        )
        for number, row in enumerate(rows)
    ]
    x = fitted_axis("probability that two failed nodes lose a majority", [row.two_dead_loss for row in rows])
    y = fitted_axis("load of the fullest node above the mean, %", [100 * (row.balance_max - 1) for row in rows])
    moved = [
        (row.kind, colour_of(number), 100 * row.join_ideal, 100 * row.join_moved) for number, row in enumerate(rows)
    ]
    share = fitted_axis(
        "minimum · moved, % of keys", [end for *_, low, high in moved for end in (low, high)], is_log=True
    )
    return figure(
        [
            ("balance and fault tolerance", chart(series, x=x, y=y, height=300)),
            ("keys moved when a node joins", spans(moved, x=share, left=170)),
        ]
    )
