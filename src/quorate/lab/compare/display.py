"""Print a comparison in the terminal: one table of all designs, then one card per design."""

from collections.abc import Callable, Sequence

from rich.console import Console, Group, RenderableType
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from quorate.kernel import MILLISECOND
from quorate.lab.charts import bars
from quorate.lab.compare.card import Card, Comparison
from quorate.lab.compare.pacelc import RULES
from quorate.lab.compare.results import RunResult, Service, Side

_WITNESS_SHOWN_MAX = 5
# Column widths of the overview, and the terminal width from which cards have all their columns.
_NAME_WIDTH = 32
_VALUE_WIDTH = 24
_WIDE = 112


def print_comparison(console: Console, comparison: Comparison) -> None:
    """Print the overview, one card per design, and the rules for the PACELC letters."""
    cards, at_once = comparison.cards, max(1, (console.width - _NAME_WIDTH) // _VALUE_WIDTH)
    for start in range(0, len(cards), at_once):
        console.print(summary_table(comparison, cards[start : start + at_once]))
    for card in cards:
        console.print(card_panel(card, is_wide=console.width >= _WIDE))
    console.print(Text("how the PACELC letters are derived", style="bold"))
    for rule in RULES:
        console.print(Text(f"  {rule}", style="dim"))
    within, count = comparison.prediction_counts
    console.print(f"{within} of {count} predictions are within their tolerance", highlight=False)
    console.print(Text(f"to repeat: {comparison.command}", style="dim"), soft_wrap=True)


# -- all designs ------------------------------------------------------------------------------------------------------


def summary_rows(cards: Sequence[Card]) -> list[tuple[str, list[str]]]:
    """Return the rows of the overview as (name, one text per card). The HTML page uses them too."""
    rows: list[tuple[str, Callable[[Card], str]]] = [
        ("PACELC, derived", lambda card: card.letters.text),
        ("strongest model not refuted", lambda card: card.strongest or "none"),
        ("weakest model refuted", _weakest),
        ("reads served under partition, worst side", lambda card: _worst(card, "reads")),
        ("writes served under partition, worst side", lambda card: _worst(card, "writes")),
        ("longest write outage, serving side", _outage),
        ("reads, p50 / p99", lambda card: _latency(card, "reads")),
        ("writes, p50 / p99", lambda card: _latency(card, "writes")),
        ("stale reads, no fault / under faults", _stale),
        ("stalest read: versions / time", _stalest),
        ("read at once is consistent (predicted)", _at_once),
        ("messages / bytes per operation", _traffic),
        ("acknowledged writes lost", _lost),
        ("converged after healing, slowest", lambda card: convergence_words(card.runs)),
        ("predictions within tolerance", _predicted),
    ]
    return [(name, [read(card) for card in cards]) for name, read in rows]


def summary_table(comparison: Comparison, cards: Sequence[Card] | None = None) -> Table:
    """Return the overview with one column per card; by default, for all cards."""
    cards = comparison.cards if cards is None else cards
    options = comparison.options
    seeds = ", ".join(map(str, options.seeds))
    load = f"{options.node_count} nodes, {options.rate:g} operations/s"
    where = "real processes, " if options.is_real else ""
    table = Table(title=f"{where}{load}, {options.span_s:g} s of each fault, seed {seeds}")
    table.add_column("", style="dim")
    for card in cards:
        table.add_column(card.design.replace(":", ":\n").replace(",", ", "), justify="right")
    for name, values in summary_rows(cards):
        style = "bold" if name.startswith("PACELC") else ""
        table.add_row(name, *[Text(value, style=style) for value in values])
    return table


def _weakest(card: Card) -> str:
    name = card.weakest_refuted
    return f"{name} ({card.refuted_by[name]})" if name else "none"


def _cut_runs(card: Card) -> list[RunResult]:
    return [run for run in card.runs if run.plan.fault.is_between_zones]


def _worst(card: Card, word: str) -> str:
    shares = [service_of(side, word).late_share for run in _cut_runs(card) for side in run.sides]
    return f"{min(shares):.0%}" if shares else "-"


def service_of(side: Side | RunResult, word: str) -> Service:
    """Return the service of a side, or of all clients of a run, for "reads" or "writes"."""
    return side.reads if word == "reads" else side.writes


def _outage(card: Card) -> str:
    """Return the longest time without an acknowledged write, over the sides that were served at the end."""
    gaps = [
        side.writes.gap_ns
        for run in card.runs
        if run.plan.scenario not in {"none", "slow-link"}
        for side in run.sides
        if side.writes.late_share > 0.99
    ]
    return f"{max(gaps) / MILLISECOND:,.0f} ms" if gaps else "-"


def _latency(card: Card, word: str) -> str:
    return "-" if card.calm is None else latency_words(service_of(card.calm, word))


def latency_words(service: Service) -> str:
    """Return the latency of served operations: p50 / p99."""
    if not service.served:
        return "none"
    return f"{service.p50_ns / MILLISECOND:.1f} / {service.p99_ns / MILLISECOND:,.1f} ms"


def _stale(card: Card) -> str:
    harmed = [run for run in card.runs if run.plan.scenario != "none"]
    parts = [card.staleness_of(card.of("none")), card.staleness_of(harmed)]
    return " / ".join([f"{part.share:.1%}" if part.read_count else "-" for part in parts])


def _stalest(card: Card) -> str:
    worst = card.staleness_of(card.runs)
    if not worst.stale_count:
        return "never stale"
    return f"{worst.versions_max} / {worst.age_max_ns / MILLISECOND:,.0f} ms"


def _at_once(card: Card) -> str:
    found = [row for row in card.predictions if row.name == "consistent, read at once"]
    return f"{found[0].measured} ({found[0].predicted})" if found else "-"


def _traffic(card: Card) -> str:
    if card.calm is None:
        return "-"
    messages, size = card.per_operation()
    return f"{'-' if card.calm.is_real else f'{messages:.1f}'} / {size:,.0f}"


def _lost(card: Card) -> str:
    undone = sum([run.undone_count for run in card.runs])
    lost = card.lost_count - undone
    more = f", {undone} undone" if undone else ""
    return f"{lost} of {card.acknowledged_count:,}{more}"


def convergence_words(runs: Sequence[RunResult]) -> str:
    """Return the longest time until all replicas had all data after a fault; "-" if it was not measured."""
    spans = [run.observed.converged_ns for run in runs if run.plan.scenario != "none" and not run.is_real]
    if not spans:
        return "-"
    return "> 30 s" if None in spans else f"{max([span or 0 for span in spans]) / MILLISECOND:,.0f} ms"


def _predicted(card: Card) -> str:
    return f"{sum([row.is_within for row in card.predictions])} of {len(card.predictions)}"


# -- one design -------------------------------------------------------------------------------------------------------


def card_panel(card: Card, *, is_wide: bool = True) -> Panel:
    """Return the card of one design; a narrow one omits the strip of writes over time."""
    body: list[RenderableType] = [_scenario_table(card, is_wide=is_wide), Text()]
    body += [Text(f"{card.letters.text}: {reason}", style="cyan") for reason in card.letters.reasons]
    body += [Text(), *_prediction_lines(card)]
    body += _witness_lines(card)
    title = Text.assemble((str(card.design), "bold"), f"  {card.letters.text}")
    return Panel(Group(*body), title=title, title_align="left")


def _scenario_table(card: Card, *, is_wide: bool) -> Table:
    table = Table(box=None, padding=(0, 1, 0, 0), header_style="dim")
    table.add_column("fault")
    table.add_column("side")
    for name in ("reads", "writes", "r p50/p99", "w p50/p99", "gap", "stale", "converged"):
        table.add_column(name, justify="right", no_wrap=True)
    if is_wide:
        table.add_column("writes served over time", no_wrap=True)
    for run in card.runs:
        for place, side in enumerate(run.sides):
            first = place == 0
            table.add_row(
                Text(label_of(run, card) if first else "", style="red" if run.plan.scenario != "none" else ""),
                side.name,
                _share(side.reads),
                _share(side.writes),
                _spans(side.reads),
                _spans(side.writes),
                f"{side.writes.gap_ns / MILLISECOND:,.0f}",
                f"{run.staleness.share:.0%}" if first else "",
                convergence_words([run]) if first else "",
                *([Text(bars(side.write_strip), style="cyan")] if is_wide else []),
            )
    return table


def label_of(run: RunResult, card: Card) -> str:
    """Return the label of a run on its card: the scenario, and the seed if there are several."""
    return run.plan.scenario + (f" #{run.plan.seed}" if len(card.of(run.plan.scenario)) > 1 else "")


def _share(service: Service) -> Text:
    share = service.late_share
    return Text(f"{share:.0%}", style="green" if share >= 0.99 else "red" if share < 0.5 else "yellow")


def _spans(service: Service) -> str:
    if not service.served:
        return "-"
    return f"{_short(service.p50_ns)}/{_short(service.p99_ns)}"


def _short(span_ns: int) -> str:
    span = span_ns / MILLISECOND
    return f"{span:.1f}" if span < 10 else f"{span:.0f}"


def _prediction_lines(card: Card) -> list[Text]:
    """Return all predictions that do not concern single sides, and the others only if out of tolerance."""
    lines: list[Text] = []
    for row in card.predictions:
        is_detail = "served," in row.name or row.name.startswith("without writes")
        if row.is_within and is_detail:
            continue
        mark, style = ("✓", "green") if row.is_within else ("✗", "red")
        lines.append(
            Text.assemble(
                (f"  {mark} ", style),
                f"{row.name}: predicted {row.predicted}, measured {row.measured}",
                (f"  ({row.rule})", "dim"),
            )
        )
    hidden = len(card.predictions) - len(lines)
    if hidden:
        lines.append(Text(f"  ✓ and {hidden} more about service per side and fault", style="green"))
    return [Text("predicted and measured", style="bold"), *lines]


def _witness_lines(card: Card) -> list[Text]:
    weakest = card.weakest_refuted
    if not weakest:
        return []
    run = next(run for run in card.runs if run.judgement.verdicts[weakest] == "invalid")
    lines = [Text(), Text(f"{weakest} is refuted under {run.plan.scenario}", style="bold red")]
    lines.append(Text(f"  {run.judgement.explanation}"))
    shown = run.judgement.witness[:_WITNESS_SHOWN_MAX]
    lines += [Text(f"    {line}", style="dim") for line in shown]
    if run.judgement.witness_count > len(shown):
        lines.append(Text(f"    and {run.judgement.witness_count - len(shown)} more operations", style="dim"))
    return lines
