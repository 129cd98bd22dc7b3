"""Presents the result of the demo with the card and the report of a trial, in the words of a shop."""

from collections import Counter

from rich.console import Console

from quorate.lab.demo.rows import Rows
from quorate.lab.demo.terms import BUYERS, PRICES_CENTS
from quorate.lab.trials import TrialResult
from quorate.lab.trials.card import LoadWords, print_card
from quorate.lab.trials.report import write_report

_REPORT_WORDS = {
    "total_label": f"orders of {len(PRICES_CENTS)} products",
    "outcomes_label": "acknowledged · refused · unknown",
    "served_label": "served; a second without an answered order counts as 0",
    "updates": "orders",
    "reads": "pages",
    "cpu_label": "CPU cores: servers · buyers",
    "client": "buyer",
    "key": "product",
    "finding": "The books are wrong",
    "read": "page",
    "update": "order",
    "refused": "",
    "fail": "refused: did not happen",
    "info": "unknown: may have happened",
    "footer": "This file works offline. The history is in history.jsonl, and the final rows are in books.json.",
}


def present(result: TrialResult, console: Console, *, has_bug: bool, rows: Rows) -> None:
    """Write the report, and print the card."""
    title = "A Django shop on three nodes"
    if rows is Rows.PRIVATE_POSTGRESQL:
        title += " and PostgreSQL"
    elif rows is Rows.CLUSTER_POSTGRESQL:
        title += " that run PostgreSQL"
    hit_count = sum(call.result is True for call in result.calls)
    subtitle = (
        f"{len(BUYERS)} buyers · 2 web processes · 2 workers · {result.reads.count} pages, {hit_count} from the cache"
    )
    if has_bug:
        subtitle += " · with the planted bug"

    orders = Counter(call.outcome for call in result.calls if call.is_update)
    figures = {
        "total": f"{orders.total():,}",
        "outcomes": f"{orders['ok']:,} · {orders['fail']:,} · {orders['info']:,}",
    }
    write_report(result, {"title": title, "subtitle": subtitle, **figures, **_REPORT_WORDS})

    words = LoadWords(
        heading="placed",
        counts=f"{orders.total():,} orders: {orders['ok']:,} acknowledged, "
        f"{orders['fail']:,} refused, {orders['info']:,} unknown",
        update="order",
        read="page",
        clients="buyers",
    )
    print_card(console, result, title, words)
