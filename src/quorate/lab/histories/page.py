"""The findings of a check as one HTML page: each witness with its line numbers, its timeline and its cycle."""

import math
from collections.abc import Callable, Iterable, Sequence
from html import escape
from typing import Final

from quorate.check import NEVER, Finding, Operation
from quorate.kernel import spacetime

# Of a larger witness, the operation to blame and the last ones are drawn.
_OPERATION_COUNT_MAX: Final = 100
_NODE_PX: Final = 30


def findings_page(title: str, findings: Iterable[Finding], line_of: Callable[[int], int]) -> str:
    """Return the page. `line_of` returns the line number for the place of an event."""
    parts = []
    for finding in findings:
        style = ' class="bad"' if finding.verdict == "invalid" else ""
        parts.append(f"<h2{style}>{escape(finding.model)}: {finding.verdict}</h2><p>{escape(finding.explanation)}</p>")
        if finding.edges:
            parts.append(_cycle(finding.names, finding.edges))
        if finding.witness:
            parts.append(f"<h2>Witness: {len(finding.witness):,} of {finding.operation_count:,} operations</h2>")
            parts.append(spacetime.to_svg(_timeline(finding, line_of)))
    return spacetime.to_page(title, *parts)


def _timeline(finding: Finding, line_of: Callable[[int], int]) -> list[spacetime.Row]:
    """Return a row for each call and each completion, in the order of the file."""
    shown = [*finding.witness[-_OPERATION_COUNT_MAX:], *([finding.blame] if finding.blame else [])]
    events: dict[int, Operation] = {place: o for o in shown for place in (o.call, o.done) if place != NEVER}
    places = sorted(events)
    rows = []
    for place in places:
        operation = events[place]
        lane, _, text = str(operation).partition(": ")
        name, line = finding.prefix_of(operation), f"line {line_of(place)}"
        if place == operation.call and operation.done != NEVER:
            rows.append(spacetime.Row(lane, f"{name}calls {operation.f}", kind="log", when=line))
        else:
            kind: spacetime.Kind = "fault" if operation == finding.blame else "event"
            rows.append(spacetime.Row(lane, name + text, None, places.index(operation.call), kind, line))
    return rows


def _cycle(names: Sequence[str], edges: Sequence[str]) -> str:
    """Return transactions on a circle, each with an arrow to the one that must come after it."""
    radius = max(80, 18 * len(names))
    middle, step, gap = radius + 70, math.tau / len(names), _NODE_PX / radius

    def point(angle: float, distance: int = radius) -> tuple[int, int]:
        return round(middle - distance * math.cos(angle)), round(middle - distance * math.sin(angle))

    shapes = []
    for place, (name, edge) in enumerate(zip(names, edges, strict=True)):
        angle = place * step
        (x1, y1), (x2, y2) = point(angle + gap), point(angle + step - gap)
        arc = f"M{x1} {y1}A{radius} {radius} 0 0 1 {x2} {y2}"
        shapes.append(f'<path d="{arc}" class="message" fill="none" marker-end="url(#tip)"/>')
        for (x, y), text, style in ((point(angle), name, ""), (point(angle + step / 2, radius + 30), edge, "fault")):
            shapes.append(f'<text x="{x}" y="{y + 4}" class="name {style}">{escape(text)}</text>')
    return spacetime.svg_document(2 * middle, 2 * middle, shapes)
