"""Runs several statements of one text in PostgreSQL's implicit transactions (section 55.2.2.1 of its manual).

BEGIN, COMMIT and ROLLBACK divide a script into blocks. Outside of a transaction, a block begins one. The end of the
text commits it, an error rolls it back, and BEGIN turns it into an ordinary transaction.

Inside a transaction, an error undoes the block. Unless the connection is strict, the transaction stays usable,
and must not commit half of a script.

PostgreSQL refuses VACUUM in a script, but released programs have it. It ends a part, which runs like a whole script.
"""

import contextlib
import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Protocol

from quorate.sql.concurrent.driver import Driven
from quorate.sql.concurrent.kinds import control_of
from quorate.sql.dbapi.results import Outcome
from quorate.sql.typed.prepared import parse
from quorate.sql.typed.transaction_commands import command_of
from quorate.sql.typed.transaction_statements import needs_transaction
from quorate.sql.typed.utility_syntax import check_syntax
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS, PlainStatement
from quorate.sqlbase.syntax.reader import Reader

_CONTROL_VERBS: Final = ("begin", "start", "commit", "end", "rollback", "savepoint", "release")
_ROW_VERBS: Final = ("insert", "replace", "update", "delete")
_BEGIN: Final = PlainStatement("BEGIN", "begin")
_COMMIT: Final = PlainStatement("COMMIT", "commit")
_ROLLBACK: Final = PlainStatement("ROLLBACK", "rollback")
_NOTHING: Final = Outcome((), ())


class ScriptConnection(Driven, Protocol):
    """What a script needs of its connection."""

    _is_strict: bool

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        ...


def _locks_rows(statement: PlainStatement) -> bool:
    if statement.verb in ("with", "select", "("):
        tree = parse(statement.text, is_strict=False).tree
        return isinstance(tree, nodes.Change) or bool(tree.locking)
    return statement.verb in _ROW_VERBS


def _is_set_local(statement: PlainStatement) -> bool:
    return statement.verb == "set" and Reader(statement.text).has("set local")


@dataclass
class ScriptRun:
    """Runs a script on a connection."""

    connection: ScriptConnection
    # Runs a statement to its last row.
    execute: Callable[[PlainStatement], Outcome]
    # Makes the statements inside it succeed or fail together, in a transaction of their own if none is open.
    as_one: Callable[[], contextlib.AbstractContextManager[None]]
    # Gets the text and the outcome of each statement that the script has.
    on_outcome: Callable[[str, Outcome], None] | None = None

    def run(self, statements: Sequence[PlainStatement]) -> Outcome:
        """Return the outcome of the last statement."""
        for one in statements:  # a syntax error must stop even what a rollback would not undo
            if one.verb in COMPILED_VERBS:
                parse(one.text, is_strict=self.connection._is_strict)
            elif self.connection._is_strict:
                check_syntax(one)
        start = 0
        for end, one in enumerate(statements[:-1], 1):
            if one.verb == "vacuum":
                self._run_part(statements[start:end])
                start = end
        return self._run_part(statements[start:])

    def _control(self, statement: PlainStatement) -> str:
        """Return the verb of a statement about transactions, or the empty text for any other."""
        if self.connection._is_strict:
            command = command_of(statement)
            return command.verb if command else ""
        return control_of(statement.text).verb if statement.verb in _CONTROL_VERBS else ""

    def _runs_outside(self, statement: PlainStatement) -> bool:
        return not self._control(statement) and not needs_transaction(statement.text)

    def _run_part(self, statements: Sequence[PlainStatement]) -> Outcome:
        start = 0
        for place, control in enumerate(map(self._control, statements)):
            if control in ("begin", "commit", "rollback"):
                self._run_block(statements[start:place], statements[place])
                start = place + 1
        # VACUUM and most pragmas cannot be part of a transaction. At the end of a part, they follow its commit.
        end = len(statements)
        while end > start and self._runs_outside(statements[end - 1]):
            end -= 1
        outcome = self._run_block(statements[start:end], None)
        return self._run_each(statements[end:], outcome)

    def _run_each(self, statements: Sequence[PlainStatement], outcome: Outcome = _NOTHING) -> Outcome:
        for statement in statements:
            outcome = self.execute(statement)
            if self.on_outcome is not None:
                self.on_outcome(statement.text, outcome)
        return outcome

    def _run_block(self, block: Sequence[PlainStatement], ending: PlainStatement | None) -> Outcome:
        start = next((at for at, one in enumerate(block) if not self._runs_outside(one)), len(block))
        self._run_each(block[:start])
        block = block[start:]
        if ending is None and any(_locks_rows(one) or _is_set_local(one) for one in block):
            # Without autocommit, these begin a transaction that the application ends.
            self.connection._before_driven(is_write=True, is_rows=True)
        # `as_one` suffices unless the script controls the transaction. As in SQLite, SAVEPOINT begins one itself.
        is_controlled = ending is not None or any(map(self._control, block))
        if block and is_controlled and block[0].verb != "savepoint" and not self.connection.in_transaction:
            outcome = self._run_in_new_transaction(block, ending or _COMMIT)
            if ending is not None and self.on_outcome is not None:
                self.on_outcome(ending.text, _NOTHING)
            return outcome
        outcome = _NOTHING
        for control, group in groupby(block, self._control):
            with contextlib.nullcontext() if control else self.as_one():
                outcome = self._run_each(list(group))
        if ending is not None and not self._is_redundant(ending):
            self._run_each([ending])
        return outcome

    def _is_redundant(self, ending: PlainStatement) -> bool:
        """Return whether PostgreSQL would only warn that there is a transaction already, or that there is none."""
        if self.connection._is_strict:  # it has that rule itself
            return False
        if self._control(ending) == "begin":
            return self.connection.in_transaction and not control_of(ending.text).level
        return not self.connection.in_transaction

    def _run_in_new_transaction(self, block: Sequence[PlainStatement], ending: PlainStatement) -> Outcome:
        stays_open = self._control(ending) == "begin"
        self.execute(ending if stays_open else _BEGIN)
        try:
            outcome = self._run_each(block)
        except BaseException:
            with contextlib.suppress(sqlite3.Error):  # the transaction has ended, and the first error says why
                self.execute(_ROLLBACK)
            raise
        if not stays_open:
            self.execute(ending)
        return outcome
