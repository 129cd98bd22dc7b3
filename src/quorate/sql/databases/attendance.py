"""Shows what one connection does to the heartbeats, and so to operators and to the transactions that wait for it."""

import math
from collections.abc import Callable
from typing import Final

from quorate.client.transaction import current_work
from quorate.kernel import milliseconds
from quorate.sql.concurrent.presence import Attendee, Presence
from quorate.sql.dbapi.statements import StatementWatch

_SLOW: Final = milliseconds(100)


class Attendance(StatementWatch):
    """The running statement of a connection, and the attendee that stands for its transaction."""

    def __init__(self, presence: Presence, call_soon: Callable[[Callable[[], object]], None]) -> None:
        self.presence = presence
        self.current: Attendee | None = None
        self.text = ""
        self._call_soon, self._now = call_soon, presence.now
        self._began_ns: int | None = None
        # False if `current` is a transaction with row locks, which has its own beginning and end.
        self._is_own = False

    def start(self, text: str) -> None:
        """See `StatementWatch`."""
        self.text, self._began_ns = text, self._now()
        if self._is_own and (one := self.current) is not None:
            one.statement, one.idle_since_ns = text, None

    def stop(self) -> None:
        """See `StatementWatch`."""
        now, began_ns, self._began_ns = self._now(), self._began_ns, None
        if self._is_own and (one := self.current) is not None:
            one.idle_since_ns = now
        if began_ns is not None and now - began_ns >= _SLOW:
            self.presence.note_slow(self.text, now - began_ns, self._call_soon)

    def note_begin(self, text: str) -> None:
        """Note a BEGIN that no cursor runs, so that the last statement of an earlier transaction is not shown."""
        if self._began_ns is None:
            self.text = text

    def attend(self) -> Attendee:
        """Return the attendee of the transaction, which begins now unless it is open."""
        if (one := self.current) is None:
            one = Attendee(self.presence, work=current_work.get(), idle_timeout_s=math.inf)
            one.statement, one.idle_since_ns = self.text, one.began_ns if self._began_ns is None else None
            self.current, self._is_own = one, True
            self.presence.enter(one, self._call_soon)
        return one

    def leave(self) -> None:
        """End what `attend` has begun. Any thread may call it."""
        if self._is_own and (one := self.current) is not None:
            self.current = None
            self.presence.attendees.pop(one.id, None)

    def replace(self, holder: Attendee | None) -> None:
        """Note that a transaction with row locks begins or ends."""
        self.leave()
        self.current, self._is_own = holder, False

    @property
    def refusal(self) -> str:
        """Why the transaction was ended from outside, if it was."""
        return "" if (one := self.current) is None else one.refusal
