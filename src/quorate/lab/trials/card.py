"""Print the results of a trial: one card, and another for its second act."""

from collections.abc import Sequence
from dataclasses import dataclass

from rich.console import Console, Group
from rich.padding import Padding
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from quorate.kernel import MILLISECOND, SECOND
from quorate.lab.charts import bars, ruler, spans_line
from quorate.lab.load import Latencies
from quorate.lab.trials.faults import PlannedFault
from quorate.lab.trials.options import TrialOptions, TrialResult
from quorate.lab.trials.partition_act import DESIGNS, ActResult

_COLOURS = {"valid": "green", "invalid": "red", "unknown": "yellow"}
_LEADERS_SHOWN_MAX = 16
_WITNESS_SHOWN_MAX = 12


@dataclass(frozen=True, kw_only=True)
class LoadWords:
    """How a card describes its load: a first line with the counts, and the names of the calls and their senders."""

    heading: str
    counts: str
    update: str
    read: str
    clients: str


def print_schedule(console: Console, options: TrialOptions, system: str, planned: Sequence[PlannedFault]) -> None:
    """Print the load and the planned faults."""
    length_s = options.duration / SECOND
    nodes = f"{options.node_count} node{'s' if options.node_count > 1 else ''}"
    console.print(
        f"{system}, {nodes}, {options.worker_count} clients, up to {options.rate_per_second:.0f} operations/s "
        f"for {length_s:.0f} s, seed {options.seed}",
        highlight=False,
    )
    for fault in planned:
        console.print(f"  {fault}", highlight=False, soft_wrap=True)
    if not planned:
        console.print("  no faults", highlight=False)


def print_card(console: Console, result: TrialResult, title: str = "", words: LoadWords | None = None) -> None:
    """Print the result card of a trial."""
    facts = _facts(result, words or _words_for_keys(result))
    body = Group(*_strip_lines(result), Text(), _outage_table(result), Text(), facts, Text(), *_verdict_lines(result))
    colour = _COLOURS[result.verdict]
    title = title or f"trial of {result.system}, seed {result.options.seed}"
    console.print(Panel(body, title=Text(title), border_style=colour))
    console.print(f"report   {result.report}", highlight=False, soft_wrap=True)
    console.print(f"history  {result.history}", highlight=False, soft_wrap=True)


def letters(result: TrialResult) -> list[str]:
    """Return one letter per fault, in order, starting with a."""
    return [chr(ord("a") + place % 26) for place in range(len(result.spans))]


def _strip_lines(result: TrialResult) -> list[Text]:
    width = len(result.availability)
    marked = [
        (span.start_ns, span.end_ns or result.load_end_ns, letter)
        for span, letter in zip(result.spans, letters(result), strict=True)
    ]
    strips = (
        ("availability", bars(result.availability), "cyan"),
        ("faults", spans_line(marked, step_ns=SECOND, width=width), "red"),
        ("seconds", ruler(width), "dim"),
    )
    return [
        Text(f"{title:>14}  {strip[start : start + 60]}", style=style, no_wrap=True)
        for start in range(0, max(width, 1), 60)  # one minute fits 80 columns
        for title, strip, style in strips
    ]


def _outage_table(result: TrialResult) -> Table:
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    for name in ("", "fault", "target", "at", "duration", "outage"):
        table.add_column(name, justify="right" if name in {"at", "duration", "outage"} else "left")
    for outage, letter in zip(result.outages, letters(result), strict=True):
        lasted_s = ((outage.end_ns or result.load_end_ns) - outage.start_ns) / SECOND
        gap = f"{outage.gap_ns / MILLISECOND:,.0f} ms"
        table.add_row(
            Text(letter, style="red"),
            outage.fault,
            outage.detail,
            f"{outage.start_ns / SECOND:.1f} s",
            f"{lasted_s:.1f} s",
            gap if outage.recovered else f"{gap}, until the end",
        )
    return table


def facts_grid() -> Table:
    """Return an empty table of names and facts."""
    grid = Table.grid(padding=(0, 2))
    grid.add_column(style="dim", justify="right")
    grid.add_column()
    return grid


def _words_for_keys(result: TrialResult) -> LoadWords:
    counts = result.outcomes
    return LoadWords(
        heading="operations",
        counts=f"{sum(counts.values()):,} on {result.key_count} keys: ok {counts.get('ok', 0):,}, "
        f"fail {counts.get('fail', 0):,}, info {counts.get('info', 0):,}",
        update="update",
        read="read",
        clients="clients and proxies",
    )


def _facts(result: TrialResult, words: LoadWords) -> Table:
    table = facts_grid()
    table.add_row(words.heading, words.counts)
    if result.error_codes:
        codes = sorted(result.error_codes.items(), key=lambda item: (-item[1], item[0]))
        table.add_row("errors", ", ".join(f"{code} {count:,}" for code, count in codes))
    table.add_row(f"{words.update}s", _latency_words(result.updates))
    table.add_row(f"{words.read}s", _latency_words(result.reads))
    table.add_row("leaders", _leader_words(result))
    recovery = "never" if result.recovery_ns is None else f"{result.recovery_ns / MILLISECOND:,.0f} ms"
    table.add_row(
        "recovery", f"first acknowledged write after the last fault: {recovery}" if result.spans else "no faults"
    )
    table.add_row(
        "CPU",
        f"servers {result.server_cpu:.2f} cores, {words.clients} {result.generator_cpu:.2f} cores",
    )
    return table


def _latency_words(found: Latencies) -> str:
    if not found.count:
        return "none succeeded"
    parts = (("p50", found.p50_ns), ("p99", found.p99_ns), ("max", found.max_ns))
    return f"{found.count:,} ok, " + ", ".join(f"{name} {ns / MILLISECOND:,.1f} ms" for name, ns in parts)


def _leader_words(result: TrialResult) -> str:
    words = [
        f"{at_ns / SECOND:.1f} s {'no leader' if seen.node is None else f'node {seen.node}'} (term {seen.term})"
        for at_ns, seen in result.leaders
    ]
    left_count = len(words) - _LEADERS_SHOWN_MAX
    shown = words[:_LEADERS_SHOWN_MAX] + ([f"and {left_count} more"] if left_count > 0 else [])
    return " → ".join(shown) or "unknown"


def _verdict_lines(result: TrialResult) -> list[Text | Padding]:
    lines: list[Text | Padding] = [
        Text(f"{'verdict':>10}  {result.verdict.upper()}", style=f"bold {_COLOURS[result.verdict]}"),
        Padding.indent(Text(f"{result.reason} (checked in {result.judge_ns / SECOND:.2f} s)"), 12),
    ]
    if result.verdict != "invalid":
        return lines
    for operation in result.finding.witness[:_WITNESS_SHOWN_MAX]:
        blamed = operation == result.finding.blame
        lines.append(Text(f"{'':>10}  {'→' if blamed else ' '} {operation}", style="bold red" if blamed else ""))
    left_count = len(result.finding.witness) - _WITNESS_SHOWN_MAX
    if left_count > 0:
        lines.append(Text(f"{'':>12}and {left_count} more in the report", style="dim"))
    return lines


def print_act(console: Console, result: ActResult) -> None:
    """Print the result card of the second act."""
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    for name in ("keyspace", "side", "writes", "p50", "reads", "p50"):
        table.add_column(name, justify="left" if name in {"keyspace", "side"} else "right")
    for side in result.sides:
        table.add_row(
            f"{side.keyspace} ({DESIGNS[side.keyspace]})",
            f"{side.side}: nodes {', '.join(map(str, side.nodes))}",
            _share_word(side.write_share),
            _p50(side.writes),
            _share_word(side.read_share),
            _p50(side.reads),
        )
    facts = facts_grid()
    converged = "never"
    if result.convergence_ns is not None:
        converged = f"all carts equal on all nodes {result.convergence_ns / MILLISECOND:,.0f} ms after healing"
    facts.add_row("converged", converged)
    if result.carts.verdict == "valid":
        facts.add_row("kept", f"{result.minority_item_count:,} items added on the minority side, none lost")
    facts.add_row("ledger", result.registers.explanation)
    facts.add_row("carts", result.carts.explanation)
    colour = _COLOURS[result.verdict]
    verdict = Text.assemble(("verdict  ", "dim"), (result.verdict.upper(), f"bold {colour}"))
    body = Group(
        Text("Share of calls that succeeded during the partition:"),
        Text(),
        table,
        Text(),
        facts,
        Text(),
        verdict,
        Text(result.reason),
    )
    console.print(Panel(body, title="second act: one partition, two keyspaces", border_style=colour))


def _share_word(share: float | None) -> str:
    if share is None:
        return "-"
    return "refused" if share == 0 else f"{share:.0%}"


def _p50(found: Latencies) -> str:
    return f"{found.p50_ns / MILLISECOND:,.1f} ms" if found.count else ""
