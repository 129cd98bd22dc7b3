"""The steps of a run as text, with one column for each request or task."""

import textwrap
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final, TypeAlias

Story: TypeAlias = Sequence[tuple[float, str, str, str]]
"""Seconds, actor, place and event of each step."""

_WIDTH: Final = 116
_COLUMN_WIDTH_MIN: Final = 36
_GAP: Final = 3


def side_by_side(
    story: Story, marks: Mapping[int, str], names: Mapping[str, str], kept: Container[int] | None = None
) -> Iterator[str]:
    """Yield the lines of the steps that are kept; by default of all.

    `marks` has a remark for some steps, and `names` a longer title for some actors.
    """
    actors = sorted({actor for _, actor, _, _ in story})
    width = max(_COLUMN_WIDTH_MIN, _WIDTH // max(1, len(actors)))
    titles = [f"{actor}: {names[actor]}" if actor in names else actor for actor in actors]
    yield "  " + "".join(title[: width - _GAP].ljust(width) for title in titles).rstrip()
    yield "  " + (" " * _GAP).join("-" * (width - _GAP) for _ in actors)
    last_heading = ""
    for index, (_, actor, place, text) in enumerate(story):
        margin = " " * (2 + width * actors.index(actor))
        is_shown = kept is None or index in kept
        heading = margin + (place if is_shown else "…")
        if index in marks:
            yield f"{heading}  <-- {marks[index]}"
        elif heading.strip() and heading != last_heading:
            yield heading
        last_heading = heading
        if not is_shown:
            continue
        for line in textwrap.wrap(text, width - _GAP - 2, break_long_words=False, break_on_hyphens=False):
            yield f"{margin}  {line}"
