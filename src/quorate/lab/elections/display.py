"""Print the comparison as a table."""

from collections.abc import Sequence

from rich import box
from rich.console import Console
from rich.table import Table

from quorate.lab.elections.experiment import CureRow


def print_elections(console: Console, rows: Sequence[CureRow], *, span: float) -> None:
    """Print one row per fault, election and remedy."""
    where = "real processes" if rows and rows[0].is_real else "simulated"
    table = Table(
        title=f"Remedies against two leaders, {where}: five nodes, {span:.0f} s of each fault",
        box=box.SIMPLE_HEAD,
        padding=0,
    )
    for name in ("fault", "election", "remedy"):
        table.add_column(name)
    for name in ("two\nleaders, s", "no\nwrites, s", "stale", "refused", "accepted", "killed"):
        table.add_column(name, justify="right")
    last = ("", "")
    for row in rows:
        is_new = (row.harm, row.kind) != last
        if is_new and last[0]:
            table.add_section()
        table.add_row(
            row.harm if is_new else "",
            row.kind if is_new else "",
            row.cure,
            f"{row.both_span:.2f}",
            f"{row.idle_span:.2f}",
            f"{row.stale_count:,}",
            f"{row.refused_count:,}",
            f"{row.taken_count:,}",
            " ".join(str(node) for node in row.killed) or "-",
        )
        last = (row.harm, row.kind)
    console.print(table)
    console.print(
        "partition: 3 | 2 nodes, with the leader in the minority; pause: the leader is paused for half of the time"
    )
    console.print("stale: accepted from an old leader after a newer one had written; no writes: the longest such time")
