"""Space-time diagrams of a happened-before graph, as text and as SVG."""

from quorate.clocks.happened import HappenedBefore
from quorate.kernel import spacetime


def to_text(graph: HappenedBefore) -> str:
    """Return the diagram as text: one lane per actor, one row per event, time running down.

    Complexity: O(events · actors).
    """
    return spacetime.to_text(_rows(graph), graph.actors)


def to_svg(graph: HappenedBefore) -> str:
    """Return the diagram as an SVG document.

    Complexity: O(events + actors).
    """
    return spacetime.to_svg(_rows(graph), graph.actors)


def _rows(graph: HappenedBefore) -> list[spacetime.Row]:
    rows: list[spacetime.Row] = []
    for event in graph.events:
        sent = event.sent_by
        text, source = (event.label, None) if sent is None else (f"{event.label} (sent at {sent})", rows[sent].lane)
        rows.append(spacetime.Row(graph.actors[event.actor], text, source, sent, when=str(event.index)))
    return rows
