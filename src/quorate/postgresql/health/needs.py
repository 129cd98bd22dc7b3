"""Keeps what the last inventory has found, and decides when the next one is due."""

from typing import Final

from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Findings, InventoryFailed, View
from quorate.postgresql.record import Record

NEEDS_RESTART: Final = "a restart for its updated library"
"""How a node names that among the things that it lacks."""


class Needs:
    """One pass runs at a time."""

    def __init__(self, now_s: float) -> None:
        self.findings = Findings()
        # Why the running server has refused the last two passes; empty if it has not. A single error may be a cancel.
        self.refusal = ""
        # The runs of the server that cannot load their updated libraries, and that have lost their shared memory.
        self.outdated_run = self.memoryless_run = -1
        # It rises when the findings are outdated, because the server has become the primary or has another copy.
        self.request_count = 0
        self.due_s = now_s + limits.INVENTORY_S
        self._examined_count = 0
        # The time, the run of the server and `request_count` at the beginning of the last pass.
        self._began_s, self._run, self._count = now_s, 0, 0
        self._pass_s, self._was_refused, self._is_hastened = 0.0, False, False
        self._lacks_of_all: list[str] = []
        self._current: tuple[int, ...] = ()
        # When what the nodes lack has last changed, or a standby has caught up.
        self._changed_s = now_s

    @property
    def is_current(self) -> bool:
        """Whether the findings are from after the last request."""
        return self._examined_count == self.request_count

    def is_due(self, now_s: float) -> bool:
        """Return whether a pass should begin."""
        return self._is_hastened or now_s >= self.due_s

    def are_settled(self, now_s: float, record: Record) -> bool:
        """Return whether all nodes have had the time to see the same databases. Only a serving primary adds any."""
        replay_s = limits.SETTLING_S if record.is_serving else limits.LAG_S_MAX
        return now_s - self._changed_s > replay_s + 3 * self._pass_s

    def request(self) -> None:
        """Outdate the findings."""
        self.request_count += 1
        self._is_hastened = True

    def note_view(self, now_s: float, view: View) -> None:
        """What one node has noticed may concern this one too, and a standby that was behind could not see it."""
        if (lacks := [entry.lacks for entry in view.record.nodes.values() if entry.lacks]) != self._lacks_of_all:
            self._lacks_of_all, self._changed_s, self._is_hastened = lacks, now_s, True
        if {*view.current} - {*self._current}:
            self._changed_s = now_s
        self._current = view.current

    def note_following(self) -> None:
        """A new primary that lacks something hands over unless its standbys soon say that they lack it too."""
        self._is_hastened |= bool(self._lacks_of_all)

    def begin(self, now_s: float, run: int) -> None:
        """Note that a pass begins."""
        self._began_s, self._run, self._count, self._is_hastened = now_s, run, self.request_count, False
        self.due_s = now_s + limits.INVENTORY_S

    def finish(self, now_s: float, findings: Findings) -> None:
        """Handle the result of a pass."""
        self.findings, self._examined_count, self._pass_s = findings, self._count, now_s - self._began_s
        self.refusal, self._was_refused = "", False
        self.outdated_run = self._run if findings.needs_restart and self._run else -1
        interval_s = limits.INVENTORY_S if findings.is_standby or findings.lacks else limits.PRIMARY_INVENTORY_S
        self.due_s = now_s + max(interval_s, limits.INVENTORY_REST_FACTOR * self._pass_s)

    def fail(self, now_s: float, failure: InventoryFailed) -> None:
        """Handle a pass without a result. The last findings stay."""
        if failure.has_lost_shared_memory and self._run:
            self.memoryless_run = self._run
        self.refusal, self._was_refused = failure.error if self._was_refused else "", bool(failure.error)
        interval_s = limits.RETRY_S if self._lacks_of_all else limits.INVENTORY_S
        self.due_s = now_s + (interval_s if self.is_current else limits.ASK_S)
