"""The time limits of a connection, and the clock of its running statement."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import apsw

from quorate.base.common.sql_errors import OperationalError, StatementTimeout
from quorate.kernel import SECOND
from quorate.sqlbase.core import with_code

STATEMENT_S: Final = 600.0
"""The default limit. Unlike one that was asked for, it spares changes of the schema, and leaves out waits for locks."""
DEADLOCK_AFTER_S: Final = 5.0
"""A wait without a limit counts as a deadlock after this time, if that could go through another database or lock."""


class StatementClock:
    """Decides when the running statement has to stop."""

    def __init__(self, now: Callable[[], int], timeout_s: float | None) -> None:
        self.now = now
        self.timeout_s = timeout_s
        self.deadline_ns = math.inf
        self.is_held = False
        # Set by another thread.
        self.is_interrupted = False
        # Whether the task that awaits the statement was cancelled. That ends only a wait for a lock.
        self.is_unwanted: Callable[[], bool] = bool
        # Whether a wait could be part of a cycle that no coordinator sees.
        self.may_hide_deadlock: Callable[[], bool] = bool
        # Called regularly with the key that a request waits for. It may end the wait with an error.
        self.on_wait: Callable[[str], object] = bool

    def start(self, *, is_schema_change: bool = False) -> None:
        """Begin a statement."""
        if self.is_held:
            return
        default_s = math.inf if is_schema_change else STATEMENT_S
        self.deadline_ns, self.is_interrupted = self.now() + (self.timeout_s or default_s) * SECOND, False

    def stop(self) -> None:
        """End it."""
        if not self.is_held:
            self.deadline_ns, self.is_interrupted = math.inf, False

    @contextmanager
    def held(self) -> Iterator[None]:
        """Time several statements as one."""
        was_held = self.is_held
        self.start()
        self.is_held = True
        try:
            yield
        finally:
            self.is_held = was_held
            self.stop()

    def note_wait(self, span_ns: int) -> None:
        """Note that it has waited for a lock."""
        if self.timeout_s is None:
            self.deadline_ns += span_ns

    def is_over(self) -> bool:
        """Return whether it has to stop. SQLite asks that too."""
        return self.is_interrupted or self.now() >= self.deadline_ns

    def check(self, detail: str = "") -> None:
        """Raise the error of a statement that has to stop."""
        if self.is_interrupted:
            raise with_code(OperationalError("interrupted"), apsw.SQLITE_INTERRUPT)
        if self.is_over():
            text = f"the statement took longer than {self.timeout_s or STATEMENT_S:g} s (statement_timeout){detail}"
            raise with_code(StatementTimeout(text), apsw.SQLITE_INTERRUPT)
