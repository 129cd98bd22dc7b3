"""The files of a run: its plan, and for each unit a log and a journal.

A journal only grows, also when a unit that was stopped runs again. So nothing can erase a failure.
"""

import contextlib
import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

# A test that takes longer hangs. pytest then prints where, and ends.
TEST_S_MAX = 3600

# A unit is `begun`, and then `stopped` or `ended`. A test is `waiting`, `begun`, and then has one of the last three.
Outcome = Literal["waiting", "begun", "stopped", "ended", "passed", "skipped", "failed"]
State = Literal["waiting", "unfinished", "passed", "skipped", "failed"]


@dataclass(frozen=True)
class Unit:
    """A file of tests, or a check."""

    name: str
    command: list[str]
    is_alone: bool = False
    # Whether the command runs pytest, which must then record at least one test.
    has_tests: bool = True
    # The exit status that passes beside 0.
    other_status: int = 0
    # The unit hangs if it records nothing for this time.
    silence_s_max: float = TEST_S_MAX + 100


@dataclass(frozen=True)
class Plan:
    """What a run consists of. It is fixed when the run begins."""

    commit: str
    units: list[Unit]

    def save(self, directory: Path) -> None:
        (draft := directory / "plan.new").write_text(json.dumps(asdict(self), indent=1))
        draft.replace(directory / "plan.json")

    @classmethod
    def load(cls, directory: Path) -> "Plan | None":
        if not (path := directory / "plan.json").exists():
            return None
        fields = json.loads(path.read_text())
        return cls(fields["commit"], [Unit(**unit) for unit in fields["units"]])


@dataclass(frozen=True)
class Event:
    """One line of a journal. It is about the whole unit if `test` is empty."""

    outcome: Outcome
    test: str = ""
    detail: str = ""


class Journal:
    """The events of one unit."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.log = path.with_suffix(".log")

    @classmethod
    def of(cls, directory: Path, unit_name: str) -> "Journal":
        return cls(directory / f"{unit_name}.journal")

    def record(self, *events: Event) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("a") as file:
            # The break comes first, so that a line which a crash has cut spoils no other.
            file.write("".join(f"\n{json.dumps(asdict(event))}" for event in events))

    def events(self) -> list[Event]:
        """Return the events, without those of tests during a stop, in which Ctrl-C can make a sound test fail."""
        events, is_stopped = [], False
        for line in self.path.read_text().splitlines() if self.path.exists() else ():
            with contextlib.suppress(json.JSONDecodeError):
                event = Event(**json.loads(line))
                if not event.test:
                    is_stopped = event.outcome == "stopped"
                if not (event.test and is_stopped):
                    events.append(event)
        return events

    def failures(self) -> list[Event]:
        return [event for event in self.events() if event.outcome == "failed"]

    def tests(self) -> dict[str, Event]:
        """Return the first failure of each test, or else its latest event."""
        tests: dict[str, Event] = {}
        for event in self.events():
            if event.test and (event.test not in tests or tests[event.test].outcome != "failed"):
                tests[event.test] = event
        return tests

    def has_ended(self) -> bool:
        return any(event.outcome == "ended" for event in self.events())

    def state(self) -> State:
        if self.failures():
            return "failed"
        if not self.has_ended():
            return "unfinished" if self.path.exists() else "waiting"
        return "skipped" if {test.outcome for test in self.tests().values()} == {"skipped"} else "passed"
