"""The diagram and the page of a failed run. Loaded only when a run has failed."""

import traceback
from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Sequence
from html import escape
from typing import Final

from quorate.kernel import spacetime
from quorate.sim.payloads import Decoder
from quorate.sim.postgres_payloads import decoder_for
from quorate.sim.sights import Recording, Sight

PAGE_ROW_COUNT_MAX: Final = 600


def rows_of(observer: Recording, row_count_max: int) -> list[spacetime.Row]:
    """Return the events that are nearest to a fault or to the end of the run, with a note for each gap."""
    sights = list(observer.sights)
    centres = [*(place for place, sight in enumerate(sights) if sight.kind == "fault"), len(sights) - 1]

    def distance(place: int) -> tuple[int, int]:
        after = bisect_left(centres, place)
        return min(centres[after] - place, abs(place - centres[after - 1])), -place

    texts = _texts(sights)
    rows: list[spacetime.Row] = []
    times: list[int] = []
    previous = len(sights) - observer.count - 1
    for place in sorted(sorted(range(len(sights)), key=distance)[:row_count_max]):
        sight = sights[place]
        if place > previous + 1:
            rows.append(spacetime.Row("", f"events not shown: {place - previous - 1:,}", kind="note"))
            times.append(sights[max(place - 1, 0)].at)
        sent_row = None if sight.sent_at is None else _row_at(times, sight.sent_at)
        rows.append(
            spacetime.Row(sight.host, texts[place], sight.source, sent_row, sight.kind, f"{sight.at / 1e9:.6f}")
        )
        times.append(sight.at)
        previous = place
    return rows


def _row_at(times: Sequence[int], at: int) -> float:
    after = bisect_right(times, at)
    return after - 1 if after and times[after - 1] == at else after - 0.5


def _texts(sights: Sequence[Sight]) -> list[str]:
    """Describe all events, since a packet that is shown may depend on earlier ones that are not."""
    decoders: dict[Hashable, Decoder] = {}
    texts = []
    for sight in sights:
        if isinstance(sight.content, str):
            texts.append(sight.content)
        else:
            key = sight.source, sight.stream
            if sight.stream is None or key not in decoders:
                decoders[key] = decoder_for(sight.stream)
            texts.append(decoders[key].describe(sight.content))
    return texts


def failure_page(test: str, lines: Sequence[str], error: BaseException, observer: Recording) -> str:
    """Return one HTML page with the error, the lines of the report, the diagram and the traceback."""

    def block(parts: Sequence[str], separator: str = "") -> str:
        return f"<pre>{escape(separator.join(parts))}</pre>"

    return spacetime.to_page(
        test,
        f'<div class="bad">{block(traceback.format_exception_only(error))}</div>',
        block(lines, "\n"),
        "<h2>The run, in simulated seconds</h2>",
        spacetime.to_svg(rows_of(observer, PAGE_ROW_COUNT_MAX)),
        f"<h2>Traceback</h2>{block(traceback.format_exception(error))}",
    )
