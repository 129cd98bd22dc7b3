"""The turn of a database, which its coordinator holds for all transactions that lock rows.

A client that needs the whole database queues for the same tenure, as clients of earlier versions do. The coordinator
then admits no further transactions, and gives up the tenure when the open ones have ended. If one of those is slow, it
admits the waiting ones after all, at doubling intervals, so that they do not all stop for its sake.

A second tenure names the current coordinator. A new one takes it again, and every write requires its epoch. So once a
new coordinator answers, no commit of an earlier one can still happen.
"""

from collections.abc import Callable
from typing import Final

from quorate.kernel import marks, milliseconds, seconds
from quorate.node.server.sql.activity import OpenTransaction
from quorate.node.server.sql.locks import LockTable
from quorate.node.server.sql.site import HOLDER, Site
from quorate.node.store import Answer, Command, Hold, transaction
from quorate.sqlbase.core import messages

# A dead coordinator delays no client for this long, because the next leader gives up the turn when one waits.
_LEASE_MS: Final = b"60000"
_RENEW_AFTER: Final = seconds(20)
_FIRST_PATIENCE: Final = milliseconds(250)
GRACE: Final = milliseconds(1_200)
"""How long a new coordinator serves only clients that ask for their earlier locks.

If the last leader fell silent, a heartbeat first has to time out there. Together with the election, this is longer.
"""


class SharedTurn:
    """See the module. It opens and closes the lock table, and calls `on_lost` when it can no longer be relied on."""

    def __init__(self, site: Site, locks: LockTable[OpenTransaction], on_lost: Callable[[object], None]) -> None:
        self.hold: Hold | None = None
        self.is_held = False
        # Whether a client waits for the turn.
        self.is_wanted = False
        self._site, self._locks, self._on_lost = site, locks, on_lost
        self._name, self._own_name = site.turn, site.turn + b":node"
        self._is_writing = False
        self._on_current: list[Callable[[], None]] = []
        self._renewed_at = self._grace_until = self._wanted_since = self._admit_at = 0

    @property
    def is_current(self) -> bool:
        """Whether the applied state names this coordinator."""
        return self.hold is not None and self._site.tenure(self._own_name)[0].get(HOLDER) == self.hold.epoch

    @property
    def needs_logs(self) -> bool:
        """Whether a transaction has the lock BRANCH or FOLLOW, or may still come to take it again."""
        if messages.BRANCH in self._locks.holders or messages.FOLLOW in self._locks.holders:
            return True
        return self._site.clock.now() < self._site.reclaims_until

    def when_current(self, then: Callable[[], None]) -> None:
        """Call a function once earlier coordinators can no longer commit."""
        if self.hold is None:
            self._on_current.append(then)
            self.look()
        else:
            then()

    def look(self, *, was_used: bool = False) -> None:
        """Do what the tenure and the lock table call for."""
        if self._is_writing or self._site.is_closed:
            return
        locks, now = self._locks, self._site.clock.now()
        holders, waiting = self._site.tenure(self._name)
        is_used = was_used or messages.DATABASE in locks.holders or messages.DATABASE in locks.queues
        is_due = is_used and (now - self._renewed_at > _RENEW_AFTER or HOLDER not in (*holders, *waiting))
        if not self.is_wanted or not self.is_held:
            self._wanted_since, self._admit_at = now, now + _FIRST_PATIENCE
        self.is_wanted = any(one != HOLDER for one in waiting)
        if self.hold is None:
            if is_used or self._on_current or (HOLDER in holders and self.is_wanted):
                self._write(self._own_name, takes_turn=is_used)
        elif not self.is_current or (self.is_held and HOLDER not in holders):
            self._on_lost(None)
        elif is_due:
            self._write(None, takes_turn=True)
        elif HOLDER in holders:
            if holders[HOLDER] < self.hold.epoch and now < self._grace_until:
                locks.awaits_reclaims = True
                locks.admit(lambda one: one.request is not None and one.request.held_at is not None)
            else:
                self._serve(now)

    def _serve(self, now: int) -> None:
        locks, was_held, self.is_held = self._locks, self.is_held, True
        locks.is_closed = self.is_wanted
        locks.end_reclaims()
        if not (was_held and self.is_wanted):
            locks.admit()
        if not self.is_wanted:
            return
        # A transaction that has the database alone is about to ask for the turn itself, unless it is a branch.
        is_shared = messages.SHARE in locks.holders.get(messages.DATABASE, {}).values()
        if not is_shared and messages.BRANCH not in locks.holders:
            marks.hit("sql: the coordinator gave up the turn")
            self.is_held = False
            self._write(self._name, takes_turn=False)
        elif now >= self._admit_at:
            self._admit_at = 2 * now - self._wanted_since
            locks.admit()

    def _write(self, released: bytes | None, *, takes_turn: bool) -> None:
        def finish() -> None:
            self._is_writing = False
            if not isinstance(answer.reply, list):
                self._on_lost(answer.reply)
                return
            if self.hold is None:
                self.hold = Hold(self._own_name, answer.reply[1])
                self._grace_until = min(clock.now() + GRACE, self._site.reclaims_until)
            while self._on_current:
                self._on_current.pop(0)()
            self.look()

        clock, calls = self._site.clock, [] if released is None else [[b"QUORATE.RELEASE", released, HOLDER]]
        calls += [[b"QUORATE.TAKE", name, HOLDER, _LEASE_MS] for name in (self._own_name, self._name)[: 1 + takes_turn]]
        command = transaction(
            0, [], [Command(0, one) for one in calls], [self.hold] if self.hold else [], is_atomic=True
        )
        self._is_writing, self._renewed_at = True, clock.now() if takes_turn else self._renewed_at
        self._site.replica.group.write(command, answer := Answer(lambda: clock.call_soon(finish)))

    def check_invariants(self) -> None:
        """Assert that locks depend on the turn, and the turn on the epoch of this coordinator."""
        assert self._locks.is_closed or self.is_held, "locks are granted under the turn"
        assert self.hold is not None or not self.is_held, "earlier coordinators are fenced before the turn is used"
        assert self.hold is None or not self._on_current, "nothing waits for an epoch that is known"
