"""Judges the primary of one epoch. Every member does, also the primary's own node.

A working primary answers, and its WAL grows, because its supervisor and its port commit several times a second. Both
are asked of the server itself. So neither the state of this node's standby nor that of Raft can cause a suspicion.

A member that cannot ask has learnt nothing about the primary. All members may have such a trouble at once, and an
election would not end it. So the member then suspects the primary only if its node has lost the link to the primary's
node as well.

A firewall may also stop new connections between all servers, while the open ones still replicate. An election would end
those, and no standby could connect to its winner. So a primary that only refuses new connections is suspected only by a
member that can connect to a third one, or after the primary's own node has failed to connect too.
"""

from enum import Enum

from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Answer, Asked
from quorate.postgresql.positions import History
from quorate.postgresql.record import Record


class Seems(Enum):
    """The states of the primary, as a member sees it. The values are for the status."""

    WORKING = "works"
    SILENT = "does not answer"
    STALLED = "writes no WAL"
    CLOSED = "accepts no connection"


class Suspicion:
    """One watch. `number` tells its facts from the late ones of an earlier watch."""

    def __init__(self, number: int, record: Record, *, node: int, suspect_after_s: float, now_s: float) -> None:
        self.number, self.epoch = number, record.epoch
        # Set once the primary has been promoted.
        self.history: History | None = None
        # Why this node could not ask the last time; empty if it could.
        self.own_trouble = ""
        self.reaches_only_others = False
        self._node, self._record = node, record
        self._suspect_after_s, self._stall_s = suspect_after_s, limits.STALL_FACTOR * suspect_after_s
        self._answered_s = self._progressed_s = self._accepted_s = now_s
        self._flushed_lsn = -1

    def note_record(self, now_s: float, record: Record) -> None:
        """A beat counts as progress, which the WAL cannot show before the promotion."""
        if record.beat != self._record.beat:
            self._progressed_s = now_s
        self._record = record

    def note(self, now_s: float, asked: Asked) -> None:
        """Handle the outcome of a question."""
        if asked.answer in (Answer.NONE, Answer.NOT_ASKED):
            self.own_trouble = asked.trouble
        is_excused = asked.answer is Answer.NOT_ASKED and asked.is_linked
        if not asked.is_new_connection:
            self._note_poll(now_s, asked, is_excused=is_excused)
        elif is_excused:
            self._accepted_s = now_s
        elif asked.answer in (Answer.GIVEN, Answer.EXCUSED):
            # It counts as an answer too, because the lasting connection may hang after a partition.
            self._accepted_s = self._answered_s = now_s
            self.own_trouble = ""

    def _note_poll(self, now_s: float, asked: Asked, *, is_excused: bool) -> None:
        if is_excused:
            self._answered_s = self._progressed_s = now_s
        elif asked.answer in (Answer.EXCUSED, Answer.REFUSED):
            self._answered_s = now_s
        elif asked.answer is Answer.GIVEN and asked.system_id == self._record.system_id:
            self._answered_s = now_s
            if asked.flushed.timeline == self.epoch and asked.flushed.lsn != self._flushed_lsn:
                self._flushed_lsn, self._progressed_s = asked.flushed.lsn, now_s

    def state(self, now_s: float) -> Seems:
        """Return how the primary seems."""
        if now_s - self._answered_s > self._suspect_after_s:
            return Seems.SILENT
        if now_s - self._progressed_s > self._stall_s:
            return Seems.STALLED
        return Seems.CLOSED if now_s - self._accepted_s > self._stall_s else Seems.WORKING

    def needs_failover(self, now_s: float) -> bool:
        """Return whether the primary seems to have failed, and another one could do better."""
        if (state := self.state(now_s)) is Seems.CLOSED:
            return self.reaches_only_others or self._record.primary in (self._node, *self._record.suspects)
        return state is not Seems.WORKING

    def wants_others_tried(self, now_s: float) -> bool:
        """Return whether new connections keep failing, so that the other servers should be compared."""
        return now_s - self._accepted_s > self._stall_s / 2

    def ends_long_step(self, now_s: float, record: Record) -> bool:
        """A repair may have taken hours, so it outlasts a silence, unless an election waits for this node."""
        if record.epoch != self.epoch or self.state(now_s) is Seems.WORKING:
            return False
        silence_s = now_s - min(self._answered_s, self._progressed_s, self._accepted_s)
        return silence_s > limits.REPAIR_SILENCE_S or record.is_quorum((*record.suspects, self._node))
