"""What a connection has shown of its current version. `reads.py` checks it against a newer one."""

import marshal
import sys
from collections.abc import Callable
from typing import Any, Final

from quorate.sql.dbapi.parameters import kept
from quorate.sql.dbapi.results import MARSHAL_VERSION, SeenResult

_COUNT_MAX: Final = 1_000
_CALL_BYTES_MAX: Final = 32 << 20
_CALL_OVERHEAD_BYTES: Final = 150
_UNKNOWN: Final = object()


class ReadLog:
    """The statements of a transaction before its first write."""

    def __init__(self) -> None:
        self.results: list[SeenResult] = []
        # The statements that open the transaction again, with its savepoints.
        self.controls: list[str] = []
        # False if something was read that cannot be read again.
        self.is_repeatable = True
        # Whether an outcome such as "no such table" was shown.
        self.depends_on_schema = False
        # The results of functions, and whether queries are being repeated with them.
        self._calls: dict[tuple[str, bytes], Any] = {}
        self._call_bytes = 0
        self.is_replaying = False

    def recorded(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function that is not deterministic, so that a repetition gets its earlier results, or fails.

        It may depend on the state of the application, such as the current user. With another state, the repetition
        would be another query, which can return the same rows although those of the first one have changed.
        """

        def call(*values: Any) -> Any:
            if not self.results:
                return function(*values)
            key = (name, marshal.dumps(values, MARSHAL_VERSION))
            if self.is_replaying:
                if (result := self._calls.get(key, _UNKNOWN)) is _UNKNOWN:
                    raise LookupError("the result for these arguments is unknown")
                return result
            result = function(*values)
            if key in self._calls:
                if self._calls[key] != result:
                    self._calls[key] = _UNKNOWN
            elif self._call_bytes < _CALL_BYTES_MAX:
                self._calls[key] = result
                self._call_bytes += len(key[1]) + sys.getsizeof(result) + _CALL_OVERHEAD_BYTES
            return result

        return call

    def add_query(self, text: str, parameters: Any) -> SeenResult | None:
        """Return the record for the rows of a query; None if there is no use for it."""
        if not self.is_repeatable or len(self.results) >= _COUNT_MAX:
            self.is_repeatable = False
            return None
        self.results.append(result := SeenResult(text, parameters if type(parameters) is tuple else kept(parameters)))
        return result

    @property
    def has_all_controls(self) -> bool:
        """Whether `controls` is below its limit."""
        return len(self.controls) < _COUNT_MAX

    def add_control(self, text: str) -> None:
        """Note BEGIN, or a statement about a savepoint."""
        if self.has_all_controls:
            self.controls.append(text)
        else:
            self.is_repeatable = False

    def clear(self) -> None:
        """Forget what was read."""
        while self.results:
            self.results.pop().is_needed = False
        self._calls.clear()
        self.is_repeatable, self.depends_on_schema, self._call_bytes = True, False, 0
