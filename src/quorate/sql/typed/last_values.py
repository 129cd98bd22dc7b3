"""What `currval` and `lastval` return.

An identity key is the rowid, so an INSERT takes from its sequence without a call. The value is certain only if the
statement has generated an id for each row, and has stored each. After any other one, these functions raise an error.
"""

from collections import Counter
from typing import NamedTuple

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.identities import ids_name, rowid_column
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.schema_texts import shortened
from quorate.sqlbase.values import sql_error, uncertain


class IdUse(NamedTuple):
    """How a statement may generate ids."""

    # Empty for any sequence, as in a trigger.
    sequence: str
    is_certain: bool


def id_use(tree: nodes.Query | nodes.Change, catalog: Catalog) -> IdUse | None:
    """Return None for a statement that generates no ids."""
    if isinstance(tree, nodes.Query):
        return None
    if catalog.has_inserting_trigger or tree.insert:
        return IdUse("", is_certain=False)
    table = catalog.describe(str(tree.target.origin)) if tree.verb == "insert" else None
    if table is None or (key := rowid_column(table)) is None:
        return None
    names = [*map(folded, tree.target.column_names)]
    is_left_out = tree.rows is None or (bool(names) and folded(key.name) not in names)
    return IdUse(ids_name(table, key), is_left_out and not tree.conflicts and not tree.resolution)


class LastValues:
    """Those of one connection."""

    def __init__(self) -> None:
        # How often a function has read or moved each sequence.
        self.use_counts = Counter[str]()
        self.clear()

    def clear(self) -> None:
        """Forget all values."""
        self._of_calls: dict[str, int] = {}
        self._of_ids: dict[str, int] = {}
        # The sequence that was advanced last, or the empty text if that is unknown.
        self._latest = ""
        # The sequences for which PostgreSQL may have a value that is missing here, as in `IdUse`.
        self._unknown: set[str] = set()

    def forget_sequence(self, name: str) -> None:
        """Keep a later sequence from inheriting the value of one that was dropped or renamed."""
        for values in (self._of_calls, self._of_ids):
            if values.pop(name, None) is not None:
                self._unknown.add("")

    def copy_value(self, old: str, new: str) -> None:
        """Follow a sequence to a new name."""
        self.forget_sequence(new)
        for values in (self._of_calls, self._of_ids):
            if old in values:
                values[new] = values[old]
        if self._latest == old:
            self._latest = new

    def note_call(self, sequence: str, value: int, *, is_next: bool, is_of_ids: bool) -> None:
        """Note the result of `nextval` or `setval`."""
        self.use_counts[sequence] += 1
        (self._of_calls if is_of_ids else self._of_ids).pop(sequence, None)
        (self._of_ids if is_of_ids else self._of_calls)[sequence] = value
        self._latest = sequence if is_next else self._latest

    def forget(self, use: IdUse) -> None:
        """Begin a statement that may generate ids."""
        self._unknown.add(use.sequence)
        self._latest = ""
        self._of_ids.pop(use.sequence, None) if use.sequence else self._of_ids.clear()

    def note_ids(self, use: IdUse, last_id: int | None) -> None:
        """End that statement. None stands for an error, or for no rows."""
        has_called = bool(self._latest)  # then the order of the calls and the ids is unknown
        is_only_user = use.sequence not in self._of_ids
        self.forget(use)
        if use.is_certain and is_only_user and last_id is not None:
            self.note_call(use.sequence, last_id, is_next=not has_called, is_of_ids=True)

    def get(self, sequence: str | None = None) -> int:
        """Return the last value of a sequence, by default of the latest one."""
        name = self._latest if sequence is None else sequence
        if name not in self._of_calls:
            name = shortened(name)
        if (value := self._of_ids.get(name, self._of_calls.get(name))) is None:
            call = "lastval()" if sequence is None else f"currval('{sequence}')"
            error = sql_error("55000", f"{call} needs an earlier nextval, or a plain INSERT without ids; use RETURNING")
            may_exist = self._unknown if sequence is None else self._unknown & {name, ""}
            raise uncertain(error) if may_exist else error
        self.use_counts[name] += 1
        return value
