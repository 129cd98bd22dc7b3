"""What other threads ask of a session: to cancel its statement, to check its rights again, or to end."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.port.messages import SessionEnd
from quorate.sqlbase.values import sql_error


class SessionSignals:
    """A cancellation counts only while a statement runs, so that a late one cannot hit the next statement."""

    def __init__(self) -> None:
        self.ending: SessionEnd | None = None
        self.has_new_rights = False
        self._lock = threading.RLock()
        # That of the running statement.
        self._clock: StatementClock | None = None
        self._is_cancelled = False

    @contextmanager
    def cancellable(self, clock: StatementClock) -> Iterator[None]:
        """Run a statement in a block."""
        self._clock = clock
        try:
            self.check()
            yield
        finally:
            with self._lock:
                self._clock = None
                self._is_cancelled = False
                clock.is_interrupted = False

    @property
    def is_running(self) -> bool:
        """Whether a statement runs."""
        return self._clock is not None

    def cancel(self) -> None:
        """Stop the running statement, if there is one."""
        with self._lock:
            if self._clock is not None:
                self._is_cancelled = True
                self._clock.is_interrupted = True

    def repeat(self) -> None:
        """Cancel again. The engine forgets an interruption that comes while it compiles, or between its own steps."""
        with self._lock:
            if self._is_cancelled:
                self.cancel()

    def check(self) -> None:
        """Raise the error of a statement that has to stop."""
        if self.ending is not None:
            raise self.ending
        if self._is_cancelled:
            raise sql_error("57014", "canceling statement due to user request")
