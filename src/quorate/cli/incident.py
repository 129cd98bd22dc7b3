"""The command that collects the state of all nodes into one Markdown file for the review of an incident."""

import contextlib
import json
import re
import textwrap
from collections import deque
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.kernel.errors import QuorateError, Unreachable, UsageError

_TIMEOUT_S: Final = 3.0
_LINE_COUNT_MAX: Final = 10_000
_TEXT_LINE: Final = re.compile(r"(?P<time>\d{4}-\S{1,30}\+00:00) (?P<level>[A-Z]+) \S+: (?P<message>.*)")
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
    log: Annotated[
        list[Path] | None, typer.Option(help="Add the log file of a node that is down or restarted; may be repeated.")
    ] = None,
) -> None:
    """Collect events, metrics, members and configuration of all nodes into one file. It needs no quorum."""
    if file.exists():
        raise UsageError(f"{file} already exists; give another name")
    logged = [event for path in log or () for event in _read_log(path)]
    reports: dict[int, Any] = {}
    silent: list[str] = []
    addresses = access.at.split(",")
    for address in addresses:  # grows by the peers that each node names
        try:
            report = json.loads(access._replace(at=address).ask(b"REPORT", timeout=_TIMEOUT_S))
        except QuorateError as cause:
            if addresses.count(address) == 1:  # a busy node can need longer to check the first hashed password
                addresses.append(address)
            else:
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
    sections = _sections(dict(sorted(reports.items())), silent, logged, since)
    file.write_text("\n\n".join(sections) + "\n", encoding="utf-8")
    echo("\n".join([*silent, f"wrote {file} with the reports of nodes {sorted(reports)}"]))


def _read_log(path: Path) -> list[Any]:
    """Return the last events of a log in text or JSON; ignore other lines."""
    from quorate.node.doors.http import LogEvent

    events = []
    with path.open(encoding="utf-8", errors="replace") as lines:  # a crash may leave any bytes in a log
        for line in deque(lines, _LINE_COUNT_MAX):
            if (start := line.find('{"time":')) >= 0:
                with contextlib.suppress(msgspec.DecodeError):
                    events.append(msgspec.to_builtins(msgspec.json.decode(line[start:], type=LogEvent)))
            elif found := _TEXT_LINE.search(line):
                events.append(found.groupdict() | {"node": f"({path.name})"})
    if not events and path.stat().st_size:
        raise UsageError(f"{path} has no event of a node; give the log of `quorate serve`, saved as UTF-8")
    return events


def _sections(reports: dict[int, Any], silent: list[str], logged: list[Any], since: datetime) -> Iterator[str]:
    overviews = [report["overview"] for report in reports.values()]
    yield f"# Incident in cluster {overviews[0]['cluster']}\n\n{_REVIEW}\n\n## Nodes"
    yield _block([*(line for overview in overviews for line in _status(overview)), *silent])
    yield f"## Timeline\n\nSince {since:%Y-%m-%d %H:%M} UTC or the start of each node, by its own clock."
    events = [event for overview in overviews for event in overview["events"]]
    known = {(event["time"], event["message"]) for event in events}
    events += [event for event in logged if (event["time"], event["message"]) not in known]
    recent = sorted((event for event in events if event["time"] >= since.isoformat()), key=lambda one: one["time"])
    yield _block("{time} node {node} {level} {message}".format_map(event) for event in recent)
    for node, report in reports.items():
        yield f"## Node {node}\n\n### Minutes\n\nSums of requests, and the worst sample of the other columns."
        yield _block(_minutes(report["overview"]["samples"], since))
        yield "### Configuration"
        yield _block(f"{name} = {json.dumps(value)}" for name, value in report["config"].items())
        yield "### Slow requests\n\n" + _block(map(json.dumps, report["overview"]["slow"]))
        yield "### Metrics\n\n" + _block(report["metrics"].splitlines())


def _minutes(samples: Iterable[dict[str, int]], since: datetime) -> Iterator[str]:
    heads = ("requests", "failed", "pending", "request p99 ms", "sync p99 ms", "free MiB")
    yield "UTC  " + "".join(f"{head:>16}" for head in heads)
    recent = (one for one in samples if one["time_ms"] >= since.timestamp() * 1_000)
    for minute, group in groupby(recent, key=lambda one: one["time_ms"] // 60_000):
        rows = list(group)
        cells = (
            *(sum(row[name] for row in rows) for name in ("request_count", "failed_count")),
            max(row["pending_count"] for row in rows),
            *(max(row[name] for row in rows) / 1e6 for name in ("request_ns", "sync_ns")),
            min(row["free_bytes"] for row in rows) >> 20,
        )
        yield f"{datetime.fromtimestamp(minute * 60, UTC):%H:%M}" + "".join(f"{cell:>16,}" for cell in cells)


def _status(overview: Any) -> Iterator[str]:
    yield "node {node}: {role} in term {term}, applied {applied_index} of {commit_index}".format_map(overview["node"])
    for group in overview["groups"]:
        yield "  group {id}: leader {leader}, voters {voters}, learners {learners}".format_map(group)
    for name, severity, summary in overview["alerts"]:
        yield f"  {name} ({severity}): {summary}"


def _block(lines: Iterable[str]) -> str:
    """Return an indented code block, which no content can end."""
    return textwrap.indent("\n".join(lines) or "(empty)", "    ")
