"""Computes the volatile defaults of the columns that one ALTER TABLE adds.

PostgreSQL fills all new columns row by row, which shows if two of them use one sequence. So consecutive columns get
their values in one UPDATE. Another action between them, or a column that copies the table, ends such a group.
"""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.identities import ids_name
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.syntax.tree_search import walk


class _SequenceCall(NamedTuple):
    # Empty if it can be any.
    sequence: str
    advances: bool

    def depends_on_order(self, other: "_SequenceCall") -> bool:
        may_be_same = self.sequence == other.sequence or "" in (self.sequence, other.sequence)
        return may_be_same and (self.advances or other.advances)


def _calls(table: TableDefinition, column: ColumnDefinition) -> Iterator[_SequenceCall]:
    if not column.default:
        if column.identity:
            yield _SequenceCall(ids_name(table, column), advances=True)
        return
    for node in walk(Parser(column.default).expression()):
        if isinstance(node, nodes.FunctionCall) and node.name in ("nextval", "setval", "currval", "lastval"):
            yield _SequenceCall(_constant_name(node.arguments), advances=node.name in ("nextval", "setval"))


def _constant_name(arguments: list[nodes.Term]) -> str:
    match arguments:
        case [nodes.Cast(term), *_]:
            return _constant_name([term])
        case [nodes.Constant(str(name)), *_]:
            return Reader(name).table_name()
    return ""


class NewValues:
    """Those of one locked table."""

    def __init__(self, editor: Editor, table: str) -> None:
        self._editor = editor
        self._table = table
        self._waiting: list[ColumnDefinition] = []
        self._earlier_calls: list[_SequenceCall] = []

    @property
    def is_waiting(self) -> bool:
        """Whether some columns still lack their values."""
        return bool(self._waiting)

    def add(self, column: ColumnDefinition) -> None:
        """Include a column in the next `fill`."""
        self._waiting.append(column)

    def fill(self) -> None:
        """Give the waiting columns their values."""
        if self._waiting:
            self.note_filled(self._waiting)
            assignments = ", ".join(f"{quoted(one.name)} = {one.stored.default}" for one in self._waiting)
            self._editor.run(f"UPDATE OR ABORT {quoted(self._table)} SET {assignments}")
            self._waiting.clear()

    def note_filled(self, columns: list[ColumnDefinition]) -> None:
        """Record a group of columns. Raise an error if it shares a sequence with an earlier one."""
        table = self._editor.find(self._table)
        calls = [one for column in columns for one in _calls(table, column)]
        is_shared = any(one.depends_on_order(other) for one, other in product(calls, self._earlier_calls))
        if is_shared and self._editor.has_row(self._table, skipped=1):
            raise unsupported("adding these columns, which share a sequence,", "add each in a statement of its own")
        self._earlier_calls += calls
