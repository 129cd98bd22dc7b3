"""Draws space-time diagrams as text and as SVG: one lane per actor, one row per event, time running down.

Every diagram of a run is drawn here. The module is loaded only by `from quorate.kernel import spacetime`.

Source: Lamport 1978, figure 1.
"""

from collections.abc import Sequence
from contextvars import ContextVar
from html import escape
from typing import Final, Literal

import msgspec

# fault: drawn as a cross. lost: a message that does not arrive. log: drawn faintly. note: a line across all lanes.
Kind = Literal["event", "fault", "lost", "log", "note"]

# Longer texts are cut; the SVG shows them in a tooltip.
TEXT_LENGTH_MAX: Final = 160

# While this is set, `to_text` adds each diagram as text → SVG, so that a page can replace one with the other.
PICTURES: Final[ContextVar[dict[str, str] | None]] = ContextVar("pictures", default=None)

_MARKS: Final = {"event": "●", "fault": "✗", "lost": "│", "log": "·"}
_ROW_PX: Final = 22
_LETTER_PX: Final = 8
_SVG_HEAD: Final = (
    "<style>text{font:13px ui-monospace,monospace;fill:#222}.name{font-weight:600;text-anchor:middle}"
    ".lane{stroke:#ccc}.message{stroke:#2563a8}.span{stroke:#2563a8;stroke-width:8;opacity:.3}circle{fill:#222}"
    "line.lost{stroke:#b03030;stroke-dasharray:5 4}circle.fault,circle.lost,text.fault,text.lost{fill:#b03030}"
    "circle.log,text.log,text.note{fill:#6b6b6b}rect{fill:#fff}rect.fault{fill:#fbe9e7}rect.note{fill:#eee}</style>"
    '<marker id="tip" viewBox="0 0 8 8" refX="12" refY="4" markerWidth="8" markerHeight="8" orient="auto">'
    '<path d="M0 0L8 4L0 8z" fill="#2563a8"/></marker>'
)
_PAGE_STYLE: Final = (
    "body{font:15px/1.45 system-ui,sans-serif;margin:1.5em 2em;color:#222;background:#fff}h1{font-size:1.4em}"
    "h2{font-size:1.1em;margin-top:1.6em}pre{background:#f5f5f5;padding:.7em;white-space:pre-wrap;"
    "overflow-wrap:anywhere}table{border-collapse:collapse}th,td{text-align:left;vertical-align:top;"
    "padding:.25em 1.2em .25em 0;border-bottom:1px solid #ddd}.bad{color:#b03030;font-weight:600}"
)


class Row(msgspec.Struct, frozen=True):
    """One event of a diagram."""

    # Empty for what concerns all lanes, such as a partition or a note.
    lane: str
    text: str
    # The lane that sent the message that arrives here.
    source: str | None = None
    # The position of the row that sent it; between two rows if it is a fraction. Without a source: where an
    # operation of this lane began.
    sent_row: float | None = None
    kind: Kind = "event"
    # Shown in the left margin: a time, a step or a line number.
    when: str = ""


def _lanes(rows: Sequence[Row], first: Sequence[str]) -> list[str]:
    names = {name for row in rows for name in (row.lane, row.source) if name}
    return [*first, *sorted(names.difference(first))]


def _cut(text: str) -> str:
    line = "".join(letter if letter.isprintable() else " " for letter in text[: TEXT_LENGTH_MAX + 1])
    return line if len(line) <= TEXT_LENGTH_MAX else line[: TEXT_LENGTH_MAX - 1] + "…"


def to_text(rows: Sequence[Row], lanes: Sequence[str] = ()) -> str:
    """Return the diagram for a terminal. The given lanes come first, and the others follow by name.

    Example:
        >>> print(to_text([Row("ann", "asks"), Row("bob", "PING", "ann"), Row("ann", "PONG", "bob", kind="lost")]))
        ann   bob
        ●     │  asks
        └────▶●  PING
        │✗────┘  PONG
    """
    lanes = _lanes(rows, lanes)
    width = max([4, *map(len, lanes)]) + 2
    margin = max((len(row.when) for row in rows), default=0)
    lines = [("", "".join(lane.ljust(width) for lane in lanes))]
    for row in rows:
        cells = list((" " * (width - 1)).join("│" * len(lanes)))
        if row.kind == "note" or not row.lane:
            cells = ["═" if row.kind == "fault" else "~"] * len(cells)
        else:
            target = lanes.index(row.lane) * width
            cells[target] = _MARKS[row.kind]
            if row.source and row.source != row.lane:
                _draw_arrow(cells, lanes.index(row.source) * width, target, is_lost=row.kind == "lost")
        lines.append((row.when, f"{''.join(cells)}  {_cut(row.text)}"))
    text = "\n".join((f"{when:>{margin}}  {line}" if margin else line).rstrip() for when, line in lines)
    if (pictures := PICTURES.get()) is not None:
        pictures[text] = to_svg(rows, lanes)
    return text


def _draw_arrow(cells: list[str], source: int, target: int, *, is_lost: bool) -> None:
    shaft = "─" * (abs(target - source) - 2)
    if source < target:
        cells[source:target] = "└" + shaft + ("✗" if is_lost else "▶")
    else:
        cells[target + 1 : source + 1] = ("✗" if is_lost else "◀") + shaft + "┘"


def to_svg(rows: Sequence[Row], lanes: Sequence[str] = ()) -> str:
    """Return the diagram as an SVG document, in which a message slopes from where it was sent to where it arrives."""
    lanes = _lanes(rows, lanes)
    step = _LETTER_PX * (max([8, *map(len, lanes)]) + 2)
    left = _LETTER_PX * max((len(row.when) for row in rows), default=0) + step // 2
    x = {lane: left + place * step for place, lane in enumerate(lanes)}
    text_x = left + step * len(lanes) - step // 2
    width = text_x + _LETTER_PX * (max((len(_cut(row.text)) for row in rows), default=0) + 1)
    height = _y(len(rows))
    bands = [f'<rect width="{width}" height="{height}"/>']
    shapes = [
        f'<text x="{x[lane]}" y="16" class="name">{escape(lane)}</text>'
        f'<line x1="{x[lane]}" y1="22" x2="{x[lane]}" y2="{height}" class="lane"/>'
        for lane in lanes
    ]
    for place, row in enumerate(rows):
        y, kind = _y(place), row.kind
        if kind in {"fault", "note"}:
            bands.append(f'<rect y="{y - _ROW_PX // 2}" width="{width}" height="{_ROW_PX}" class="{kind}"/>')
        if row.lane:
            start = y if row.sent_row is None else _y(row.sent_row)
            line = f'<line x1="{x[row.source or row.lane]}" y1="{start}" x2="{x[row.lane]}" y2="{y}"'
            if row.source and row.source != row.lane:
                shapes.append(f'{line} class="message {kind}" marker-end="url(#tip)"/>')
            elif row.sent_row is not None and not row.source:
                shapes.append(f'{line} class="span"/>')
            shapes.append(f'<circle cx="{x[row.lane]}" cy="{y}" r="4" class="{kind}"/>')
        tooltip = f"{row.source} → " * bool(row.source) + f"{row.lane}: " * bool(row.lane) + row.text
        shapes.append(
            f'<text y="{y + 4}" class="log">{escape(row.when)}</text><text x="{text_x}" y="{y + 4}" class="{kind}">'
            f"{escape(_cut(row.text))}<title>{escape(tooltip)}</title></text>"
        )
    return svg_document(width, height, [*bands, *shapes])


def _y(place: float) -> int:
    return round(_ROW_PX * (place + 2))


def svg_document(width: int, height: int, shapes: Sequence[str]) -> str:
    """Return an SVG document with the styles of a diagram."""
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img">{_SVG_HEAD}'
    return "\n".join([head, *shapes, "</svg>"])


def to_page(title: str, *parts: str) -> str:
    """Return an HTML page that loads no other file. The title is plain text; the parts are HTML or SVG."""
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{escape(title)}</title>'
        f"<style>{_PAGE_STYLE}</style></head><body><h1>{escape(title)}</h1>\n{''.join(parts)}\n</body></html>\n"
    )
