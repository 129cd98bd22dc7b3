"""Keeps a replay from giving a call the result that was recorded for other arguments.

The first event of a call has a fingerprint: the digests of the workflow's code and of the arguments. If the same code
passes other arguments to a step or child, it is not deterministic. Other code may pass other arguments, but a loop must
keep its order: its calls must not exchange their results, and a new one must not repeat one whose result went to
another. Only this second rule applies to branches, which have no recorded result.

The fingerprint of a step also has a digest of each context variable that the workflow has set. A variable that the code
of the step names is an argument. Only the second rule applies to the others: a library may read them, but a tracer
also sets a new span in every replay.
"""

import functools
import itertools
import logging
import sys
import traceback
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any, Final

from quorate.services.argument_digests import name_digest
from quorate.services.workflows.code_digests import context_variables_of
from quorate.services.workflows.history import Event
from quorate.services.workflows.operations import Call, Operation

log = logging.getLogger("quorate.workflows")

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
        # By place in the code, input and its digest: recorded calls minus replayed ones, unless that is 0.
        self._surplus: defaultdict[object, Counter[str]] = defaultdict(Counter)
        self.note_acceptance(0)

    def note_acceptance(self, start: int) -> None:
        """Look for `ACCEPTED` among the events from an index on, before they are replayed."""
        for index in range(start, len(self._history)):
            if (self._history[index].type, self._history[index].name) == (ACCEPTED.type, ACCEPTED.name):
                self._accepted_index = index
                self._surplus.clear()

    def problem(self, call: Event, index: int, operation: Operation[Any]) -> str | None:
        """Return why the run must pause, if its code makes this call at an index of the history or at its end."""
        if index == len(self._history):
            return self._repetition(call) if self._surplus else None
        if self._history[index].fingerprint in {"", call.fingerprint} or index < self._accepted_index:
            return None
        (code, new), (old_code, old) = _parse(call), _parse(self._history[index])
        for key in (key for key in new | old if new.get(key) != old.get(key)):
            # A variable is also missing if the workflow has set it to the value that its worker had.
            if key in new and key in old and (what := _describe_input(operation, key)):
                if old_code == code:
                    return _describe(call, f"has {what} than when it was recorded, although the code is the same")
                _warn_once(self._history[0].name, call.name, what)
            surplus = self._surplus[call.name, _place(), key]
            for digest, change in ((old.get(key, ""), 1), (new.get(key, ""), -1)):
                surplus[digest] += change
                if not surplus[digest]:
                    del surplus[digest]
            if not surplus:
                return _describe(call, f"has the {_noun(key)} of an earlier call: a loop has changed its order")
        return None

    def _repetition(self, call: Event) -> str | None:
        for key, digest in _parse(call)[1].items():
            surplus = self._surplus[call.name, _place(), key]
            if surplus[digest] > 0:
                paths = [one.path for one in self._history if one.name == call.name and digest in one.fingerprint]
                if len(paths) == 1:
                    repeated = f"the {_noun(key)} of {call.kind} {paths[0]}"
                    return _describe(call, f"would repeat {repeated}: a loop has changed its order")
                del surplus[digest]  # this loop repeats it on purpose
        return None


def arguments_in(fingerprint: str) -> str:
    """Return the digest of the arguments, without those of the code and the context variables."""
    return fingerprint.partition(":")[2].partition(":")[0]


def is_accepted(history: Sequence[Event], path: str) -> bool:
    """Return whether `ACCEPTED` follows the start of an operation."""
    since_start = itertools.dropwhile(lambda event: event.path != path, history)
    return any((event.type, event.name) == (ACCEPTED.type, ACCEPTED.name) for event in since_start)


def _parse(call: Event) -> tuple[str, dict[str, str]]:
    """Return the digest of the code, and those of the inputs by their key. The key of the arguments is empty."""
    code, *inputs = call.fingerprint.split(":")
    return code, dict(one.rpartition("=")[::2] for one in inputs)


def _noun(key: str) -> str:
    return "context variables" if key else "arguments"


def _describe_input(operation: Operation[Any], key: str) -> str | None:
    """Describe an input that differs, if the recorded result is known to depend on it."""
    if key and isinstance(operation, Call):
        name = _variables_of(operation.step).get(key)
        return name and f"another value of the context variable {name!r}"
    return None if operation.kind == "branch" else "other arguments"


@functools.lru_cache(maxsize=256)
def _variables_of(step: Any) -> dict[str, str]:
    return {name_digest(name): name for name in context_variables_of(step.function)}


@functools.lru_cache(maxsize=256)
def _warn_once(workflow: str, call: str, what: str) -> None:
    log.warning(
        "workflow %r: %r gets a result that a worker with other code or settings has recorded for %s. If you have "
        "deployed no such change, a constant differs between your workers; read it in a step",
        *(workflow, call, what),
    )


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
