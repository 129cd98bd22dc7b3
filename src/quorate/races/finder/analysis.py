"""The steps of one recording that another action can meet."""

import functools
from collections.abc import Iterator, Sequence
from typing import Final

from quorate.races.finder.actions import JOBS, Role
from quorate.races.finder.cached_rows import OF_SESSION
from quorate.races.finder.steps import Rows, Step, comparable
from quorate.races.finder.targets import (
    CACHE,
    KINDS,
    SESSIONS,
    Kind,
    Recording,
    Target,
    candidate_of,
)
from quorate.races.finder.witnesses import Operation, changed_columns, numbers_of

# Most requests use these on the side. They are searched once for each line, and are no reason for a pair.
INCIDENTAL: Final = (CACHE, SESSIONS)
_READING_METHODS: Final = ("GET", "HEAD", "OPTIONS")
CLIENT_ERRORS: Final = range(400, 500)


class Analysis:
    """See the module."""

    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.steps = recording.steps
        self.writes = [(index, step, step.write) for index, step in enumerate(self.steps) if step.write]
        self.tables = {rows.table for _, _, rows in self.writes} - {*INCIDENTAL}
        self.has_written = any(rows.table != CACHE for _, _, rows in self.writes)
        self.may_write = self.has_written or recording.method not in _READING_METHODS
        # Table and id of each row that it has inserted.
        self.new_rows: set[tuple[str, str]] = set()
        # No other request knows a new row yet, so a later read of it cannot be stale.
        self.reads: list[tuple[int, Step, Rows]] = []
        for index, step in enumerate(self.steps):
            self.reads += [(index, step, rows) for rows in step.reads if not self.has_created(rows)]
            if step.verb == "insert" and step.write:
                ids = step.write.equal.get("id", [step.new_id])
                self.new_rows.update((step.write.table, new_id) for new_id in ids)
        self.candidates: dict[Kind, set[str]] = {kind: set() for kind in KINDS}
        self.witness = ""
        # Sessions and caches have other content in each test.
        self.own_steps = [step for step in self.steps if not _is_incidental(step)]

    def has_created(self, rows: Rows) -> bool:
        """Return whether some rows are chosen by the id of a new row. The column `order_id` refers to `shop_order`."""
        for column, values in rows.equal.items():
            owner = rows.table if column == "id" else column.removesuffix("_id")
            if column == "id" or column.endswith("_id"):
                known = {new_id for table, new_id in self.new_rows if table.endswith(owner.replace("_", ""))}
                known |= {new_id for table, new_id in self.new_rows if table == owner}
                if values <= known:
                    return True
        return False

    def guards(self, read_index: int, write_index: int) -> tuple[object, ...]:
        """Return what may protect a read up to a write. One view may lock before it calls code that others share."""
        read = self.steps[read_index]
        locks = {
            step.name
            for step in self.steps[:read_index]
            if step.is_opaque
            or step.verb == "cache.add"
            or (step.verb != "select" and step.transaction == read.transaction)
        }
        return sorted(locks), read.transaction == self.steps[write_index].transaction

    @property
    def is_unseen(self) -> bool:
        """Whether it may use a driver or a store that has no hook. Otherwise it has steps, or was refused at once."""
        return not self.steps and self.recording.status not in CLIENT_ERRORS

    def opaque_name(self, step: Step) -> tuple[str, str]:
        """One line may start different code for each route, and no step of the recording would show that."""
        return step.name, self.recording.name if step.is_deferred else ""

    def target(self, kind: Kind, test: str) -> Target:
        """Return it as a target without candidates."""
        recording = self.recording
        target = Target(kind, test, recording.position, recording.name, is_flushed=recording.is_flushed)
        target.writes = {f"{step.line} {[rows.table]}" for _, step, rows in self.writes}
        target.status = recording.status
        target.statements = self.statements
        target.operations = self._operations
        return target

    @functools.cached_property
    def statements(self) -> str:
        """See `SeenRequest`."""
        return candidate_of([step.form for step in self.steps], transaction_numbers(self.steps))

    @functools.cached_property
    def role(self) -> Role | None:
        """That of its user, or None if it has loaded no user."""
        users = self.recording.users
        if users is None or not self.recording.login:
            return None
        # The session of a test may have several users, so a statement tells more.
        loads = [step for step in self.steps if step.rows and users.name in step.tables]
        if not loads:
            return None
        first = min(loads, key=lambda step: step.line == OF_SESSION).rows[0]
        row = {name.removeprefix(f"{users.name}_"): value for name, value in first.items()}  # a label of SQLAlchemy
        values = {name: row[name] for name in sorted(users.role_columns & row.keys())}
        return {name: value for name, value in values.items() if value is None or isinstance(value, int | str)}

    @functools.cached_property
    def keys(self) -> dict[str, str]:
        """See `RowChange`.

        Two places may have the same value, as in /shops/1/orders/1; the first is read first. Among fields, one whose
        name ends like the column comes first, because an amount may well be equal to an id.
        """
        message = self.recording.message
        if message is None or self.recording.method in JOBS:
            return {}
        values = {place: comparable(value) for place, value in message.values().items()}
        keys: dict[str, str] = {}
        for rows in [rows for _, step, rows in self.reads if self._may_be_named(step, rows)]:
            for column, wanted in rows.equal.items():
                places = [place for place, value in values.items() if wanted == {value}]
                in_path = [place for place in places if place.startswith("path.")]
                named = [place for place in places if place.lower().endswith((column, "pk"))]
                if places := in_path + named or places:
                    unused = [place for place in places if place not in keys.values()]
                    keys.setdefault(f"{rows.table}.{column}", unused[0] if unused else places[-1])
        return keys

    def _may_be_named(self, step: Step, rows: Rows) -> bool:
        """The id of the user may be equal to one in the path. Only the read of a test's object has no text."""
        return rows.table not in INCIDENTAL and (bool(step.text) or not self.recording.login)

    @property
    def is_one_atomic_change(self) -> bool:
        """Whether it only meets its double click in one update or delete, for which PostgreSQL makes that wait."""
        if len(self.writes) != 1 or any(step.is_opaque for step in self.steps):
            return False
        _, change, _ = self.writes[0]
        readers = [step for _, step, rows in self.reads if self.rival_of(rows)]
        return change.is_read_committed and len(change.reads) == 1 and all(step is change for step in readers)

    @functools.cached_property
    def _operations(self) -> dict[str, Operation]:
        found: dict[str, Operation] = {}
        for index, step, rows in self.writes:
            if rows.table not in INCIDENTAL:
                first = found.get(rows.table, Operation(step.functions))
                found[rows.table] = Operation(first.functions, first.columns | changed_columns(self.steps, index))
        others = (Operation(step.functions) for step in self.steps if step.functions)
        return {"": next(iter(found.values()), None) or next(others, Operation()), **found}

    @functools.cached_property
    def numbers(self) -> list[list[str]]:
        """The numbers that it reads and writes."""
        return numbers_of(self.own_steps)

    def rival_of(self, rows: Rows) -> Step | None:
        """Return its first write that can change some rows."""
        return next((step for _, step, written in self.writes if written.may_change(rows)), None)

    def conflicts_with(self, other: "Analysis") -> Iterator[tuple[int, Step]]:
        """Yield the place of each of its steps that conflicts with one of another action, with that other step."""
        for index, _, rows in self.reads:
            if rows.table not in INCIDENTAL and (rival := other.rival_of(rows)):
                yield index, rival
        for index, _, written in self.writes:
            readers = (step for _, step, rows in other.reads if written.may_change(rows))
            if written.table not in INCIDENTAL and (reader := next(readers, None)):
                yield index, reader


def _is_incidental(step: Step) -> bool:
    return any(rows.table in INCIDENTAL for rows in [*step.reads, step.write] if rows)


def transaction_numbers(steps: Sequence[Step]) -> list[int]:
    """Return the number of the transaction of each step."""
    numbers: dict[object, int] = {}
    return [numbers.setdefault(step.transaction, len(numbers)) for step in steps]
