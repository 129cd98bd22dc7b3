"""Saves most transactions the question whether their session may write tickets.

The answer changes with the role, with a read-only transaction, and with the grants. A recent "yes" holds while the
connection has run no statement that concerns one of these. If that misses a change, the insert of the ticket fails
its transaction, so no task is lost.
"""

import math
import re
import time
import weakref
from typing import Any, Final

_TRUST_S: Final = 10.0
_COMMAND: Final = re.compile(r"(?i)(?:^|;)\s*(?:SET|RESET|BEGIN|START|DISCARD|DO|CALL|GRANT|REVOKE|ALTER|DROP)\b")
_QUERIES: Final = ("SELECT", "INSERT", "UPDATE", "DELETE")


class SessionTrust:
    """That of one DatabaseWrapper, which may connect many times."""

    def __init__(self) -> None:
        self._trusted_until = -math.inf
        # The statements before the first question were not seen.
        self._has_asked = False
        self._changed: weakref.WeakSet[Any] = weakref.WeakSet()

    def note_statement(self, driver: Any, statement: object) -> None:
        """Handle a statement of the application, on a connection of the driver."""
        if isinstance(statement, str):
            is_one_query = statement.startswith(_QUERIES) and ";" not in statement
            if "set_config" not in statement and (is_one_query or not _COMMAND.search(statement)):
                return
        if driver is not None:
            self._changed.add(driver)
        self._trusted_until = -math.inf

    def note_answer(self, driver: Any, *, may_write: bool) -> None:
        """Handle the answer of the server."""
        is_general = may_write and self._has_asked and driver not in self._changed
        self._trusted_until = time.monotonic() + _TRUST_S if is_general else -math.inf
        self._has_asked = True

    def holds_for(self, driver: Any) -> bool:
        """Return whether the open transaction of a connection needs no question."""
        if driver is None or driver.closed or time.monotonic() >= self._trusted_until:
            return False
        reported = map(driver.info.parameter_status, ("default_transaction_read_only", "in_hot_standby"))
        return "on" not in reported and not (getattr(driver, "read_only", None) or getattr(driver, "readonly", None))
