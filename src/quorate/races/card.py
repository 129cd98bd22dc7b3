"""The result of a proof, and its text."""

import os
import sys
import textwrap
import warnings
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal, NamedTuple

from quorate.races.card_page import render_card, render_page
from quorate.races.columns import side_by_side

SERIAL: Final = "the outcome is that of a serial order"
ONCE_OR_NEVER: Final = "the request takes effect once, or not at all"
ONCE: Final = "the request takes effect once"
FAULTS: Final = {
    "crash": "the process is killed",
    "stop": "the process stops gracefully, and cancels the work that still runs",
    "pause": "the process is paused until its leases have ended",
    "drop": "the request is applied, but its reply is lost",
    "refuse": "the request is refused",
    "exhaust": "the request is applied, but its reply is lost in every attempt of the step",
    "conflict": "another client has changed a key that the transaction read",
    "repeat": "the job is delivered again",
    "fail": "the step fails permanently",
    "failover": "the leader of the cluster is killed",
    "overload": "the outside systems stall while calls continue to arrive",
}
INVARIANT: Final = "your invariant and assertions"
OTHER_SCHEDULES: Final = "all schedules but this one; after a fix, search again without a schedule"
# The names of the properties are part of the API. A card prints these words instead.
_PLAIN_CLAIMS: Final = {SERIAL: "each order ends as if the requests had run one after the other"}
_STORY_LINE_COUNT_MAX: Final = 30


class Refutation(NamedTuple):
    """A run that violates a property."""

    violation: str
    schedule: str
    # Seconds, process, place and event.
    story: list[tuple[float, str, str, str]]


@dataclass
class Card:
    """What a proof tried and found. "Held" means that these runs did not refute a property, not that no run can."""

    target: str
    kind: str
    # Property → number of runs that put it to the test.
    tested: dict[str, int]
    has_own_scenario: bool = False
    # Property → its shortest failing run.
    refuted: dict[str, Refutation] = field(default_factory=dict)
    # Why there is no verdict, or "".
    obstacle: str = ""
    run_count: int = 0
    simulated_s: float = 0.0
    faults: Counter[str] = field(default_factory=Counter)
    # Awaits that no run reached, in functions that ran.
    unreached: list[str] = field(default_factory=list)
    # Further rows of the summary, with their labels.
    _remarks: list[tuple[str, str]] = field(default_factory=list, init=False, repr=False)
    # The work and the values that the verdict does not cover.
    _left_out: list[str] = field(default_factory=list, init=False, repr=False)
    # For a refuted race or crash: what has gone wrong, in whole sentences.
    _finding: str = field(default="", init=False, repr=False)
    # A remark for each of the two steps of the failing run that race.
    _marks: dict[int, str] = field(default_factory=dict, init=False, repr=False)
    # A longer name for some actors, such as the route of "request 1".
    _names: dict[str, str] = field(default_factory=dict, init=False, repr=False)
    # The limit on switches, if it has excluded an order.
    _switch_count_max: int | None = field(default=None, init=False, repr=False)

    @property
    def verdict(self) -> Literal["held", "refuted", "unknown"]:
        """The verdict about all properties."""
        return "refuted" if self.refuted else "unknown" if self.obstacle else "held"

    def check(self) -> None:
        """Raise AssertionError with the card unless the verdict is "held". Warn of what that verdict leaves out."""
        __tracebackhide__ = True
        if self.verdict != "held":
            raise AssertionError(str(self))
        if self._left_out:
            # Test runners hide what a passing test prints, and `warnings.warn` would fail it under `-W error`.
            caller = sys._getframe(1)
            warning = UserWarning(f"{self._headline()}; left out: {'; '.join(self._left_out)}")
            warnings.showwarning(warning, UserWarning, caller.f_code.co_filename, caller.f_lineno)

    def _headline(self) -> str:
        return f"{self.target} ({self.kind}): {self._full_verdict()}"

    def _full_verdict(self) -> str:
        if self.verdict != "held" or self._switch_count_max is None:
            return self.verdict
        return f"held up to {self._switch_count_max} {'switch' if self._switch_count_max == 1 else 'switches'}"

    def summary(self) -> str:
        """Return the card without the failing run."""
        lines = textwrap.wrap(self._finding, 120, break_long_words=False) or [self._headline()]
        for label, text in self._rows():
            first, *rest = textwrap.wrap(text, 108) if label in ("cure", "note", "left out") else [text]
            lines += [f"  {label:<10}{first}", *(f"{'':<12}{part}" for part in rest)]
        return "\n".join(lines)

    def write_html(self, path: str | os.PathLike[str]) -> None:
        """Write a page that shows the card, and the requests of the failing run side by side."""
        Path(path).write_text(render_page(self.target, [self._html()]), encoding="utf-8")

    def _html(self, prefix: str = "", before_run: str = "") -> str:
        rows = self._rows()
        _, schedule, story = next(iter(self.refuted.values()), Refutation("", "", []))
        if schedule:
            rows.append(("replay", f"schedule={schedule!r}"))
        if self._finding:
            return render_card(prefix + self._finding, "found", rows, story, self._marks, self._names, before_run)
        return render_card(f"{self.target} ({self.kind})", self._full_verdict(), rows, story, {}, {})

    def _rows(self) -> list[tuple[str, str]]:
        if self._finding:
            wrong = [("wrong", refutation.violation) for refutation in self.refuted.values()]
            return [("in", self.target), *wrong, *self._remarks, ("tried", _runs(self.run_count))]
        faults = ", ".join(f"{count} {name}" for name, count in sorted(self.faults.items())) or "no"
        rows = [
            (
                "tried",
                f"{_runs(self.run_count)}, {self.simulated_s:,.0f} simulated seconds"
                + f"; faults: {faults}" * (self.kind != "race"),
            )
        ]
        for name, count in self.tested.items():
            claim = _PLAIN_CLAIMS.get(name, name)
            if name in self.refuted:
                rows += [("REFUTED", claim), ("", self.refuted[name].violation)]
            elif self.kind in ("race", "crash") and self.verdict != "held":  # the search has not ended
                rows.append(("open", claim))
            else:
                rows.append(("held", f"{claim} ({_runs(count)})") if count else ("untested", claim))
        rows += [*self._remarks, *(("left out", one) for one in self._left_out)]
        rows += [("unreached", ", ".join(self.unreached)), ("UNKNOWN", self.obstacle)]
        return [(label, text) for label, text in rows if text]

    def __str__(self) -> str:
        if not self.refuted:
            return self.summary()
        _, schedule, story = next(iter(self.refuted.values()))
        replay = f"\nThe failing run, which schedule={schedule!r} replays:"
        if self.kind == "race":
            return "\n".join([self.summary(), replay, *side_by_side(story, self._marks, self._names)])
        width = max((len(place) for _, _, place, _ in story), default=0)
        event_width = 240 if self.kind == "crash" else 100
        lines = [
            (f"  {at:7.2f} s" if at else "")
            + f"  {process:<10} {place:<{width}}  {textwrap.shorten(event, event_width, placeholder=' …')}"
            for at, process, place, event in story
        ]
        if len(lines) > _STORY_LINE_COUNT_MAX:
            half = _STORY_LINE_COUNT_MAX // 2
            lines[half:-half] = ["  …", *(f"{line}\n  …" for line in lines[half:-half] if "FAULT" in line)]
        if self.kind == "crash":
            return "\n".join([self.summary(), replay, *lines])
        scenario = ", scenario" if self.has_own_scenario else ""
        return "\n".join(
            [
                self.summary(),
                f"\nShortest failing schedule: {schedule or 'no fault is needed'}",
                *lines,
                "\nThis test replays it:",
                "  from quorate.races import prove\n",
                f"  def test_{self.target.rpartition(':')[2].lower()}():",
                f"      prove({self.target!r}{scenario}, schedule={schedule!r}).check()",
            ]
        )


def _runs(count: int) -> str:
    return "1 run" if count == 1 else f"{count} runs"
