"""A card as a page that works offline, with the requests of the failing run side by side."""

from collections.abc import Collection, Iterator, Sequence
from html import escape
from importlib.resources import files
from typing import Final

_BADGES: Final = {"held": "valid", "refuted": "invalid", "unknown": "unknown"}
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
a { color: var(--update); }
"""


def render_card(
    title: str,
    verdict: str,
    rows: Sequence[tuple[str, str]],
    story: Sequence[tuple[float, str, str, str]],
    blamed: Collection[int],
) -> str:
    """Return the page. `blamed` are the steps of the story that race."""
    style = files("quorate.lab").joinpath("trials/report/page.css").read_text(encoding="utf-8")
    badge = _BADGES[verdict.partition(" ")[0]]
    lines = [
        '<!doctype html><html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<title>{escape(title)}: {verdict}</title><style>{style}{_STYLE}</style></head><body>",
        f'<header><h1>{escape(title)}</h1><span class="badge {badge}">{verdict}</span></header>',
        '<section class="panel"><table class="card">',
        *(f"<tr><td>{escape(label)}</td><td>{escape(text)}</td></tr>" for label, text in rows),
        "</table></section>",
    ]
    if story:
        lines += _steps(story, blamed)
    return "\n".join([*lines, "</body></html>\n"])


def _steps(story: Sequence[tuple[float, str, str, str]], blamed: Collection[int]) -> Iterator[str]:
    actors = sorted({actor for _, actor, _, _ in story})
    yield '<section class="panel"><h2>The failing run</h2>'
    if blamed:
        links = " and ".join(f'<a href="#step-{index + 1}">step {index + 1}</a>' for index in sorted(blamed))
        yield f'<p class="hint">The race is between {links}.</p>'
    heads = "".join(f"<th>{escape(actor)}</th>" for actor in actors)
    yield f'<table class="card steps"><thead><tr><th></th>{heads}</tr></thead><tbody>'
    for index, (_, actor, place, text) in enumerate(story):
        mark = ' class="blame"' if index in blamed or text.startswith("FAULT") else ""
        cells = ["<td></td>"] * len(actors)
        cells[actors.index(actor)] = f"<td{mark}><code>{escape(text)}</code><small>{escape(place)}</small></td>"
        yield f'<tr id="step-{index + 1}"><td>{index + 1}</td>{"".join(cells)}</tr>'
    yield "</tbody></table></section>"
