"""Keeps a replay from giving a call the result that was recorded for other arguments.

The first event of a call has a fingerprint: the digests of the workflow's code and of the arguments. If the same code
passes other arguments to a step or child, it is not deterministic. Other code may pass other arguments, but a loop must
keep its order: its calls must not exchange their results, and a new one must not repeat one whose result went to
another. Only this second rule applies to branches, which have no recorded result.
"""

import sys
import traceback
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

from quorate.services.workflows.history import Event

OTHER_ARGUMENTS: Final = "OtherArguments"
"""The type of the error with which the run pauses."""
ACCEPTED: Final = Event("patched", name="quorate.other-arguments")
"""A person has accepted that the calls before this event differ. To earlier releases, it is an unused patch."""

_ADVICE: Final = (
    "Loop over sorted(…) instead of a set, and get times, random values and I/O from steps. Restart the run from a "
    "step, which runs that and all later ones again, or resume it with `skip` if its recorded results are right "
    "for the new arguments"
)


class ReplayCheck:
    """Compares the calls of one run with its history, which may grow."""

    def __init__(self, history: Sequence[Event]) -> None:
        self._history = history
        self._accepted_index = 0
        # By place in the code and digest of arguments: recorded calls minus replayed ones, unless that is 0.
        self._surplus: defaultdict[object, Counter[str]] = defaultdict(Counter)
        self.note_acceptance(0)

    def note_acceptance(self, start: int) -> None:
        """Look for `ACCEPTED` among the events from an index on, before they are replayed."""
        for index in range(start, len(self._history)):
            if (self._history[index].type, self._history[index].name) == (ACCEPTED.type, ACCEPTED.name):
                self._accepted_index = index
                self._surplus.clear()

    def problem(self, call: Event, index: int) -> str | None:
        """Return why the run must pause, if its code makes this call at an index of the history or at its end."""
        code, _, arguments = call.fingerprint.partition(":")
        if index == len(self._history):
            return self._repetition(call, arguments) if self._surplus else None
        old_code, _, old_arguments = self._history[index].fingerprint.partition(":")
        if old_arguments in {"", arguments} or index < self._accepted_index:
            return None
        if old_code == code and call.kind != "branch":
            return _describe(call, "has other arguments than when it was recorded, although the code is the same")
        surplus = self._surplus[call.name, _place()]
        for digest, change in ((old_arguments, 1), (arguments, -1)):
            surplus[digest] += change
            if not surplus[digest]:
                del surplus[digest]
        return (
            None if surplus else _describe(call, "has the arguments of an earlier call: a loop has changed its order")
        )

    def _repetition(self, call: Event, arguments: str) -> str | None:
        surplus = self._surplus[call.name, _place()]
        if surplus[arguments] <= 0:
            return None
        paths = [one.path for one in self._history if one.name == call.name and one.fingerprint.endswith(arguments)]
        if len(paths) > 1:  # this loop repeats its arguments on purpose
            del surplus[arguments]
            return None
        return _describe(call, f"would repeat the arguments of {call.kind} {paths[0]}: a loop has changed its order")


def _describe(call: Event, problem: str) -> str:
    place = "".join(f" (at {file}:{line})" for file, line in _place()[:1])
    return f"{call.kind} {call.path} {call.name!r}{place} {problem}. {_ADVICE}"


def _place() -> tuple[tuple[str, int], ...]:
    """Return the lines of the application that the running branch is in, innermost first."""
    lines = []
    for frame, line in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__package__") != __package__:
            lines.append((frame.f_code.co_filename, line))
        elif frame.f_code.co_qualname.startswith("Branch."):
            break
    return tuple(lines)
