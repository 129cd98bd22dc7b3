"""A card as a page that works offline, with the requests of the failing run side by side."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from importlib.resources import files
from typing import Final

from quorate.races.columns import Story

_BADGES: Final = {"held": "valid", "refuted": "invalid", "found": "invalid", "unknown": "unknown"}
# In addition to the style of the report of a trial.
_STYLE: Final = """
header { margin-bottom: 16px; }
.badge { white-space: nowrap; }
.card { width: 100%; border-collapse: collapse; table-layout: fixed; }
.card th, .card td { text-align: left; vertical-align: top; white-space: normal; overflow-wrap: anywhere; }
.card tr > :first-child { width: 7em; color: var(--soft); }
.steps tr > :first-child { width: 3.5em; }
.steps thead th { position: sticky; top: 0; background: var(--panel); }
.steps td, .steps th { padding: 4px 10px; }
.steps td + td { border-left: 1px solid var(--line); }
.steps small { display: block; color: var(--soft); }
.steps .blame { background: var(--band); box-shadow: inset 3px 0 var(--invalid); }
.steps strong { display: block; color: var(--invalid); }
article, article + header { margin-top: 40px; }
article h1 { font-size: 18px; overflow-wrap: anywhere; }
pre { margin: 4px 0; white-space: pre-wrap; overflow-wrap: anywhere; }
.ranking a { display: block; padding: 4px 0; color: inherit; text-decoration: none; }
.ranking a + a { border-top: 1px solid var(--line); }
.ranking a:hover { text-decoration: underline; }
"""


def render_page(title: str, parts: Iterable[str]) -> str:
    """Return a whole page with some parts in HTML."""
    style = files("quorate.races").joinpath("page.css").read_text(encoding="utf-8")
    lines = [
        '<!doctype html><html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<title>{escape(title)}</title><style>{style}{_STYLE}</style></head><body>",
    ]
    return "\n".join([*lines, *parts, "</body></html>\n"])


def render_card(
    title: str,
    verdict: str,
    rows: Sequence[tuple[str, str]],
    story: Story,
    marks: Mapping[int, str],
    names: Mapping[str, str],
    before_run: str = "",
) -> str:
    """Return a card as a part of a page. `before_run` is HTML; see `side_by_side` for the three arguments before it."""
    badge = _BADGES[verdict.partition(" ")[0]]
    lines = [
        f'<header><h1>{escape(title)}</h1><span class="badge {badge}">{verdict}</span></header>',
        '<section class="panel"><table class="card">',
        *(f"<tr><td>{escape(label)}</td><td>{escape(text)}</td></tr>" for label, text in rows),
        f"</table></section>{before_run}",
    ]
    if story:
        lines += _steps(story, marks, names)
    return "\n".join(lines)


def _steps(story: Story, marks: Mapping[int, str], names: Mapping[str, str]) -> Iterator[str]:
    actors = sorted({actor for _, actor, _, _ in story})
    yield '<section class="panel"><h2>The failing run</h2>'
    if marks:
        steps = " and ".join(f"step {index + 1}" for index in sorted(marks))
        yield f'<p class="hint">The race is between {steps}.</p>'
    heads = "".join(f"<th>{escape(f'{actor}: {names[actor]}' if actor in names else actor)}</th>" for actor in actors)
    yield f'<table class="card steps"><thead><tr><th></th>{heads}</tr></thead><tbody>'
    for index, (_, actor, place, text) in enumerate(story):
        style = ' class="blame"' if index in marks or text.startswith("FAULT") else ""
        mark = f"<strong>{escape(marks[index])}</strong>" if index in marks else ""
        cell = f"<td{style}>{mark}<code>{escape(text)}</code><small>{escape(place)}</small></td>"
        cells = ["<td></td>"] * len(actors)
        cells[actors.index(actor)] = cell
        yield f"<tr><td>{index + 1}</td>{''.join(cells)}</tr>"
    yield "</tbody></table></section>"
