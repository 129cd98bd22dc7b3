"""What the routines on one engine have in common, and the functions by which SQLite reaches them."""

import logging
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

import apsw
from msgspec import msgpack

from quorate.sql.concurrent.spooled_rows import SpooledRows
from quorate.sqlbase.values import sql_error

CALL: Final = "quorate_call"
"""Takes the name of a function that only reads, a value that it ignores, and the arguments."""
PACK: Final = "quorate_pack"
"""Returns its arguments as one value, in MessagePack."""
GUARD: Final = "quorate_guard"
"""Takes the name of a guard, and whether its trigger fires for that event. It fails if the trigger would be skipped."""
VIEW_GUARD: Final = "quorate_view_guard"
"""Fails for a write to a materialized view that the compiler has not seen, except that of a refresh."""
TRANSITION_PART: Final = "quorate_transition_part"
"""Takes a position in `RoutineState.transition_parts`, and returns that text."""
DEPTH: Final = "pg_trigger_depth"

_log = logging.getLogger("quorate.sql")
_LEVELS: Final = {"WARNING": logging.WARNING, "NOTICE": logging.INFO, "INFO": logging.INFO}


class RoutineState:
    """The engine refers to it, so it refers only weakly to a connection."""

    def __init__(self, engine: apsw.Connection, is_typed_statement: Callable[[], bool]) -> None:
        self._is_typed_statement = is_typed_statement
        # A weak reference to `TypedDriver.routines`; None until a routine has run.
        self.caller: Callable[[], Any] | None = None
        # The guards that may pass once, because the triggers of the row that is being written are taken care of.
        self.open_guards: set[str] = set()
        # The last generated id of each table whose row is still in its BEFORE triggers.
        self.reserved_ids: dict[str, int] = {}
        # Each row has some rows of a transition table as JSON. A commit may repeat the queries that have read them.
        self.transition_parts = SpooledRows()
        self.is_refreshing = False
        self.call_depth = 0
        self.trigger_depth = 0
        # Each gets what RAISE NOTICE, INFO and WARNING say.
        self.notice_handlers: list[Callable[[SimpleNamespace], object]] = []
        functions: dict[str, Any] = {
            CALL: self._call,
            PACK: lambda *values: msgpack.encode(values),
            TRANSITION_PART: lambda position: self.transition_parts[position][0],
            GUARD: self._guard,
            VIEW_GUARD: self._guard_view,
        }
        for name, function in functions.items():
            flags = apsw.SQLITE_DIRECTONLY if name in (CALL, PACK, TRANSITION_PART) else apsw.SQLITE_INNOCUOUS
            engine.create_scalar_function(name, function, flags=flags)
        engine.create_scalar_function(DEPTH, lambda *_: self.trigger_depth, 0, flags=apsw.SQLITE_INNOCUOUS)

    def end_transaction(self) -> None:
        """Forget its transition tables."""
        if self.transition_parts:
            self.transition_parts = SpooledRows()

    def report(self, notice: SimpleNamespace) -> None:
        """Pass on a message that is not an error."""
        _log.log(_LEVELS.get(notice.severity, logging.DEBUG), "%s", notice.message_primary)
        if notice.severity in _LEVELS:
            for handler in self.notice_handlers:
                handler(notice)

    def _call(self, name: str, _tables: object, *arguments: Any) -> Any:
        return self.runtime().call(name, *arguments)

    def runtime(self) -> Any:
        """Return a `RoutineRuntime` of the connection that has used one last."""
        if self.caller is None or (routines := self.caller()) is None:
            raise sql_error("0A000", 'a stored function needs a connection with dialect="postgresql"')
        return routines()

    def _guard(self, name: str, is_fired: int) -> None:
        if name in self.open_guards:
            self.open_guards.remove(name)
        elif is_fired or not self._is_typed_statement():  # with OR REPLACE, any other write may delete rows
            raise sql_error(
                "0A000",
                "this write reaches a table whose triggers call functions, and cannot run them; use a connection "
                'with dialect="postgresql", and do not write that table from a trigger with BEGIN and END',
            )

    def _guard_view(self) -> None:
        if not (self.is_refreshing or self._is_typed_statement()):
            raise sql_error("42809", 'cannot change a materialized view; refresh it with dialect="postgresql"')
