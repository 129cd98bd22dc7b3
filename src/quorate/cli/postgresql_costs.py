"""`quorate postgresql statements`, `tables` and `history`: the facts of the console's page for PostgreSQL."""

import os
import time
from collections.abc import Callable
from typing import Annotated, Final

import msgspec
import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.cli.postgresql_activity import AsJson, ask, duration_text, echo_json, one_line, print_table, size_text
from quorate.postgresql.activity.facts import History, MissingIndex, Series, Statements, Table, Tables

_BARS: Final = "▁▂▃▄▅▆▇█"
_BAR_COUNT: Final = 30
_HISTORY_S_MIN: Final = 300


@for_admin
def statements(
    access: Access,
    limit: Annotated[int, typer.Option(help="The number of statements.", min=1, max=100)] = 20,
    as_json: AsJson = False,
) -> None:
    """List the statements that have taken the most time in the last hour."""
    found = msgspec.json.decode(ask(access, b"STATEMENTS"), type=Statements)
    found = msgspec.structs.replace(found, statements=found.statements[:limit])
    if as_json:
        echo_json(found)
        return
    rows = [
        (
            f"{100 * statement.total_ms / (found.total_ms or 1):.0f} %",
            duration_text(statement.total_ms / 1_000),
            f"{statement.call_count:,}",
            duration_text(statement.total_ms / 1_000 / statement.call_count),
            f"{statement.row_count / statement.call_count:,.1f}",
            f"{statement.page_count / statement.call_count:,.0f}",
            statement.database,
            statement.text or "(its text is not known)",
        )
        for statement in found.statements
    ]
    titles = ("share>", "total>", "calls>", "mean>", "rows/call>", "pages/call>", "database", "statement")
    if rows or not found.notes:
        print_table(titles, rows, "No statement has been counted in the last hour. New ones appear within 10 s.")
    for note in found.notes:
        echo(one_line(note))


@for_admin
def tables(
    access: Access,
    database: Annotated[str, typer.Argument(help="Default: the five busiest.", show_default=False)] = "",
    as_json: AsJson = False,
) -> None:
    """Show missing and unused indexes, the largest tables, and dead rows."""
    found = msgspec.json.decode(ask(access, b"TABLES", os.fsencode(database)), type=Tables)
    if as_json:
        echo_json(found)
        return
    for hint in found.missing_indexes:
        _print_hint(hint)
    echo("The largest tables:")
    sizes = [(*_place(table), size_text(table.size_bytes), size_text(table.index_bytes)) for table in found.largest]
    rows = [(*cells, f"{table.row_count:,}") for cells, table in zip(sizes, found.largest, strict=True)]
    print_table(("database", "table", "size>", "of that, indexes>", "rows>"), rows, "none")
    echo("\nTables that are scanned sequentially:")
    print_table(("database", "table", "scans>", "rows/scan>"), map(_scan_cells, found.most_scanned), "none")
    echo("\nDead rows:")
    print_table(("database", "table", "dead rows>", "share>", "vacuumed"), map(_dead_cells, found.most_dead), "none")
    for node, age in sorted(found.standby_xmin_age.items()):
        echo(f"The dead rows of the last {age:,} transactions are kept for the reports on node {node}.")
    echo("\nUnused indexes:")
    unused = [
        (index.database, index.name, index.table, size_text(index.size_bytes), duration_text(index.unused_s))
        for index in found.unused_indexes
    ]
    print_table(("database", "index", "table", "size>", "unused for at least>"), unused, "none")
    if found.other_databases and not database:
        echo(f"\n{len(found.other_databases):,} other databases are not examined. Give the name of one to see it.")
    for note in found.notes:
        echo(one_line(note))


def _print_hint(hint: MissingIndex) -> None:
    statement, table = hint.statement, hint.table
    echo(one_line(f"An index seems to be missing on {table.name} ({', '.join(hint.columns)}) in {table.database}."))
    echo(
        f"This statement reads {statement.recent_pages_per_call:,.0f} pages in each call, "
        f"and has taken {duration_text(statement.total_ms / 1_000)} in the last hour:"
    )
    echo(f"  {one_line(statement.text)}\nTo create the index without blocking writes:\n  {one_line(hint.suggestion)}\n")


def _place(table: Table) -> tuple[str, str]:
    return table.database, table.name


def _scan_cells(table: Table) -> tuple[str, ...]:
    return *_place(table), f"{table.scan_count:,}", f"{table.scanned_row_count // table.scan_count:,}"


def _dead_cells(table: Table) -> tuple[str, ...]:
    share = table.dead_row_count / (table.dead_row_count + table.row_count)
    vacuumed = "" if table.vacuumed_s_ago is None else f"{duration_text(table.vacuumed_s_ago)} ago"
    return *_place(table), f"{table.dead_row_count:,}", f"{100 * share:.0f} %", vacuumed


@for_admin
def history(access: Access, as_json: AsJson = False) -> None:
    """Show the last hour of transactions, WAL, lag, disk space and the load of the relays, and its failovers."""
    found = msgspec.json.decode(ask(access, b"HISTORY"), type=History)
    if as_json:
        echo_json(found)
        return
    # Each ends with the least value that gets a full bar, so that an idle cluster does not look busy.
    plots: list[tuple[str, list[Series], Callable[[float], str], float]] = [
        ("transactions/s", found.transactions_per_s, "{:,.1f}".format, 1),
        ("WAL/s", found.wal_bytes_per_s, size_text, 1 << 10),
        ("lag", found.lag_bytes, size_text, 1 << 20),
        ("free disk space", found.free_bytes, size_text, 1),
        ("busiest relay", found.relay_load, lambda load: f"{100 * load:.0f} %", 1),
    ]
    first_times_s = [series.points[0][0] for _title, lines, *_rest in plots for series in lines]
    start_s = min([found.time_s - _HISTORY_S_MIN, *first_times_s])
    rows = []
    for title, lines, show, full in plots:
        for series in lines:
            values = [value for _time_s, value in series.points]
            figures = map(show, (values[-1], min(values), max(values)))
            rows.append((title, str(series.node or "primary"), *figures, _bars(series, full, start_s, found.time_s)))
    print_table(("", "node", "last>", "least>", "most>", f"since {_clock(start_s)}"), rows, "No samples yet.")
    for failover in found.failovers:
        change = f"node {failover.primary} became the primary after node {failover.former_primary}"
        echo(f"{_clock(failover.time_s)}: {change}")


def _clock(time_s: int) -> str:
    return time.strftime("%H:%M:%S UTC", time.gmtime(time_s))


def _bars(series: Series, full: float, start_s: int, end_s: int) -> str:
    """Each bar has the highest value of its time. A dot stands for a time without samples."""
    highest: dict[int, float] = {}
    for time_s, value in series.points:
        place = (time_s - start_s) * _BAR_COUNT // (end_s - start_s + 1)
        highest[place] = max(value, highest.get(place, value))
    scale = (len(_BARS) - 1) / max(full, *highest.values())
    return "".join(_BARS[round(scale * highest[place])] if place in highest else "·" for place in range(_BAR_COUNT))
