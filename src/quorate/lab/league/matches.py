"""Runs the trials of the league, one after the other, and writes its page."""

from collections.abc import Sequence
from html import escape
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console

from quorate.check import Verdict
from quorate.kernel import SECOND, errors, seconds, spacetime
from quorate.lab.league.entrants import ENTRANTS
from quorate.lab.processes import NotInstalled
from quorate.lab.systems import make_system
from quorate.lab.trials import TrialOptions, run_trial

FAULTS: Final = ("crash-leader", "pause-leader", "isolate-leader")
_WORKLOADS: Final = ("registers", "inserts")
_INTRODUCTION: Final = (
    "<p>Three nodes of each system, on one machine. <b>registers</b>: are reads, writes, compare-and-set and "
    "increments linearizable? <b>inserts</b>: is every acknowledged write still there at the end? A trial can refute a "
    "promise, but cannot prove it. The times are the longest gaps between acknowledged writes. They depend mostly on "
    "the configured timeouts, and are short where a system acknowledges writes that it later loses.</p>"
)


class Match(msgspec.Struct, frozen=True):
    """The result of one workload on one system."""

    system: str
    workload: str
    version: str
    command: str
    verdict: Verdict
    reason: str
    # Fault → its longest outage, as text; None if the system did not start.
    outages: dict[str, str] | None = None

    @property
    def breaks_promise(self) -> bool:
        """Whether the history refutes what the system's documentation promises."""
        return self.verdict == "invalid" and self.workload in ENTRANTS[self.system].promised

    @property
    def result(self) -> str:
        """The verdict in words."""
        words = {"valid": "not refuted", "invalid": "refuted, not promised", "unknown": "no verdict"}
        return "PROMISE REFUTED" if self.breaks_promise else words[self.verdict]


def run_league(names: Sequence[str], output: Path, *, seed: int, fault_s: float, rate: float, console: Console) -> int:
    """Run the trials of some systems, or of all that are installed. The page also shows earlier results in `output`.

    Returns:
        1 if a promise was refuted, 2 if a trial has no verdict, otherwise 0.

    Raises:
        UsageError: a system that was named is unknown or not installed.
    """
    if unknown := [name for name in names if name not in ENTRANTS]:
        raise errors.UsageError(f"unknown system {unknown[0]!r}; choose from {', '.join(ENTRANTS)}")
    matches = []
    for name in names or ENTRANTS:
        try:
            for workload in [known for known in make_system(name).workloads if known in _WORKLOADS]:
                options = TrialOptions(
                    system=name, workload=workload, node_count=3, worker_count=9, rate_per_second=rate, seed=seed,
                    # Long enough for each fault and the pause after it.
                    faults=FAULTS, fault_duration=seconds(fault_s), duration=seconds(round(4.8 * fault_s + 4)),
                    output=output / f"{name}-{workload}",
                )  # fmt: skip
                with console.status(f"{name}, {workload}: {options.duration / SECOND:g} s of load"):
                    matches.append(match := _play(options))
                console.print(f"{name} {match.version}, {workload}: {match.result}", highlight=False)
                (options.output / "match.json").write_bytes(msgspec.json.encode(match))
                (output / "index.html").write_text(league_page(output), "utf-8")
        except NotInstalled as missing:
            if names:
                raise
            console.print(f"{name} is left out: {missing}", highlight=False)
    if not matches:
        raise errors.UsageError("no system could be tested")
    console.print(f"page: {output / 'index.html'}", highlight=False, soft_wrap=True)
    return 1 if any(one.breaks_promise for one in matches) else 2 * any(one.verdict == "unknown" for one in matches)


def _play(options: TrialOptions) -> Match:
    command = (
        f"quorate lab trial --system {options.system} --workload {options.workload} --nodes {options.node_count} "
        f"--acts 1 --workers {options.worker_count} --rate {options.rate_per_second:g} "
        f"--duration {options.duration / SECOND:g} "
        f"--faults {','.join(FAULTS)} --fault-duration {options.fault_duration / SECOND:g} --seed {options.seed}"
    )
    known = (options.system, options.workload, ENTRANTS[options.system].version(), command)
    try:
        result = run_trial(options, console=Console(quiet=True))
    except errors.Unreachable as cause:
        return Match(*known, "unknown", str(cause))
    outages = {
        outage.fault: f"{'' if outage.recovered else 'over '}{outage.gap_ns / SECOND:.1f} s"
        for outage in sorted(result.outages, key=lambda outage: outage.gap_ns)
    }
    return Match(*known, result.verdict, result.reason, outages)


def league_page(output: Path) -> str:
    """Return the page for all results in a directory."""
    rows, findings = [], []
    for path in sorted(output.glob("*/match.json")):
        match = msgspec.json.decode(path.read_bytes(), type=Match)
        entrant, folder, title = ENTRANTS[match.system], path.parent.name, escape(f"{match.system} {match.version}")
        files = ("logs",) if match.outages is None else ("report.html", "history.jsonl", "logs")
        links = " ".join(f'<a href="{folder}/{file}">{Path(file).stem}</a>' for file in files)
        result = f'<a href="#{folder}" class="{"bad" * match.breaks_promise}">{match.result}</a>'
        outages = [(match.outages or {}).get(fault, "") for fault in FAULTS]
        rows.append(f"<tr><td>{'<td>'.join([title, entrant.promise, match.workload, result, *outages, links])}")
        findings.append(
            f'<h2 id="{folder}">{title}, {match.workload}: {match.result}</h2><p>{escape(match.reason)}</p>'
            f"<p>Configuration: {entrant.configuration}. {links}</p><pre>{escape(match.command)}</pre>"
        )
    head = "<th>".join(["<table><tr>", "system", "promise", "workload", "result", *FAULTS, "evidence"])
    return spacetime.to_page("Quorate league", _INTRODUCTION, head, *rows, "</table>", *findings)
