"""The command that collects the state of all nodes into one Markdown file for the review of an incident."""

import json
import textwrap
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from quorate.cli.access import Access, for_admin
from quorate.kernel.errors import QuorateError, Unreachable, UsageError

_TIMEOUT_S: Final = 3.0
_REVIEW: Final = """## Review

- **Impact.** Which requests failed or were slow, and for how long? Was data lost?
- **Detection.** What reported the problem, and how long after it began?
- **Cause.** What triggered it, and which conditions allowed it?
- **Recovery.** What ended it? What delayed the recovery?
- **Actions.** What prevents it or detects it sooner? Give each action an owner and a date."""


@for_admin
def incident(
    access: Access,
    file: Annotated[Path, typer.Argument(help="The file to create.")] = Path("incident.md"),
    minutes: Annotated[int, typer.Option(help="Length of the timeline.", min=1, max=525_600)] = 60,
) -> None:
    """Collect events, metrics, members and configuration of all nodes into one file. It needs no quorum."""
    if file.exists():
        raise UsageError(f"{file} already exists; give another name")
    reports: dict[int, Any] = {}
    silent: list[str] = []
    addresses = access.at.split(",")
    for address in addresses:  # grows by the peers that each node names
        try:
            report = json.loads(access._replace(at=address).ask(b"REPORT", timeout=_TIMEOUT_S))
        except QuorateError as cause:
            silent.append(f"no report from {address}: {cause}")
            continue
        info = report["overview"]["node"]
        reports[info["node"]] = report
        addresses.extend(sorted({peer["address"] for peer in info["peers"]} - {"", *addresses}))
    if not reports:
        raise Unreachable("; ".join(silent))
    now_ms = min(report["overview"]["time_ms"] for report in reports.values())
    since = datetime.fromtimestamp(now_ms / 1_000, UTC) - timedelta(minutes=minutes)
    file.touch(0o600)
    file.write_text("\n\n".join(_sections(dict(sorted(reports.items())), silent, since)) + "\n", encoding="utf-8")
    typer.echo("\n".join([*silent, f"wrote {file} with the reports of nodes {sorted(reports)}"]))


def _sections(reports: dict[int, Any], silent: list[str], since: datetime) -> Iterator[str]:
    overviews = [report["overview"] for report in reports.values()]
    yield f"# Incident in cluster {overviews[0]['cluster']}\n\n{_REVIEW}\n\n## Nodes"
    yield _block([*(line for overview in overviews for line in _status(overview)), *silent])
    yield f"## Timeline\n\nSince {since:%Y-%m-%d %H:%M} UTC or the start of each node, by its own clock."
    events = sorted((event for overview in overviews for event in overview["events"]), key=lambda one: one["time"])
    recent = [event for event in events if datetime.fromisoformat(event["time"]) >= since]
    yield _block("{time} node {node} {level} {message}".format_map(event) for event in recent)
    for node, report in reports.items():
        yield f"## Node {node}\n\n### Configuration"
        yield _block(f"{name} = {json.dumps(value)}" for name, value in report["config"].items())
        yield "### Slow requests\n\n" + _block(map(json.dumps, report["overview"]["slow"]))
        yield "### Metrics\n\n" + _block(report["metrics"].splitlines())


def _status(overview: Any) -> Iterator[str]:
    yield "node {node}: {role} in term {term}, applied {applied_index} of {commit_index}".format_map(overview["node"])
    for group in overview["groups"]:
        yield "  group {id}: leader {leader}, voters {voters}, learners {learners}".format_map(group)
    for name, severity, summary in overview["alerts"]:
        yield f"  {name} ({severity}): {summary}"


def _block(lines: Iterable[str]) -> str:
    """Return an indented code block, which no content can end."""
    return textwrap.indent("\n".join(lines) or "(empty)", "    ")
