"""The rows that an open branch has written or locked in tables that others write too.

Such a statement locks rows and values as it does without a branch (`writes.py`), and extends the log. Where it would
move to a later version, the branch replays the commits up to that. The keys come from the schema of the branch. Other
transactions compute the same ones, because a table either has the definition that they know, or is locked as a whole.
For the foreign keys that refer to a table, see `Branch.has_other_keys`.

An ordinary commit replays its log on the current version, which finds every conflict. A branch cannot, because its
definitions lie between the entries. So it checks the commits of the others instead. Their replay compares each old row,
and SQLite checks the unique keys. That leaves three races to this module.

*A parent goes.* The parent of a deferred key is locked only at the commit, so another transaction may remove it first.
The child then joins the orphans of the transaction, which can still repair it. For any other key, or after the last
check, that needs lost locks, and fails the transaction. The same holds for a new child of a parent that it has removed.

*A row with a deferred duplicate changes.* The branch has locked the value, but not the other row that has it. A commit
that updates this row seems to violate the constraint. That is decided at the commit too.

*A lock was lost.* Another transaction may then change a row that the branch has only locked, or has changed and changed
back. Its log applies, and a value that the application has computed from the old row would overwrite it. The branch
may learn of the loss only after that replay. So it keeps the keys of both sides on disk, and compares them at the end.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from quorate.kernel import marks
from quorate.sql.concurrent.orphans import Orphans
from quorate.sql.concurrent.row_keys import key_of_row
from quorate.sql.concurrent.spooled import KEY_BYTES, RowLog, SpooledList
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sqlbase.core import Exclusion, ForeignKey, RowChange, Schema, broken_reference, conflicts_of

_COMPARED_COUNT_MAX: Final = 200_000


class _RowUse(NamedTuple):
    # Empty for an insert, whose conflicts SQLite finds.
    key: str
    # Of the commit that has changed the row, or of the last one that the branch had replayed when it got the lock.
    sequence: int


_USES: Final = msgspec.msgpack.Decoder(list[_RowUse])


class BranchRows:
    """See the module. It stays empty on a branch that only commits a large log."""

    def __init__(self, space: Workspace, orphans: Orphans) -> None:
        self._space = space
        self._orphans = orphans
        # One for each entry of the log.
        self._own = SpooledList(_USES)
        self._foreign = SpooledList(_USES)
        # Those that the running replay has left. A later part of it may repair them.
        self._replayed_orphans = Orphans(space)

    # -- its own statements --------

    def note_log(self) -> None:
        """Handle the log from before the branch."""
        space = self._space
        self._add_uses(self._own, space.schema, space.head.sequence, space.log)

    def extend_log(self, entries: RowLog) -> None:
        """Add those of a statement that has its locks, and is valid on the shown version. An error adds none."""
        space = self._space
        self._note_violations(entries)
        try:
            self._add_uses(self._own, space.schema, space.head.sequence, entries)
            space.log.extend(entries)
        finally:
            self.cut(len(space.log))

    def _note_violations(self, changes: RowLog) -> None:
        """Remember the deferred constraints that a statement has violated."""
        space = self._space
        schema = space.schema
        if space.has_foreign_keys and broken_reference(space.engine, schema, changes):
            self._orphans.add_from(schema, changes)
        else:
            self._orphans.follow(schema, changes)
        if any(schema.table(space.engine, name).exclusions for name in changes.tables):
            for exclusion, rowid in conflicts_of(space.engine, schema, changes):
                space.deferrals.late[exclusion.name].add(rowid)

    def cut(self, length: int) -> None:
        """Handle a rollback to a length of the log."""
        self._own.cut(length)

    def _add_uses(self, uses: SpooledList[_RowUse], schema: Schema, sequence: int, rows: Iterable[RowChange]) -> None:
        for one in rows:
            key = ""
            if one.old is not None:
                key = key_of_row(schema.table(self._space.engine, one.table), one.old_rowid, one.old)
            uses.append(_RowUse(key, sequence), 2 * KEY_BYTES)

    # -- the commits of others --------

    def begin_replay(self) -> None:
        """Forget a replay that was taken back."""
        self._replayed_orphans = Orphans(self._space)

    def note_replayed(
        self, schema: Schema, sequence: int, changes: list[RowChange], is_own: Callable[[str], bool]
    ) -> None:
        """Handle a part of a commit. `is_own` covers the tables that had another name when they entered the log."""

        def is_at_risk(key: ForeignKey) -> bool:
            return any(name in tables or is_own(name) for name in (key.child, key.parent))

        if not self._own:
            return
        tables = self._space.log.tables
        self._add_uses(self._foreign, schema, sequence, (one for one in changes if one.old and one.table in tables))
        self._orphans.follow(schema, changes)
        self._replayed_orphans.follow(schema, changes)
        if broken_reference(self._space.engine, schema, changes, is_at_risk):
            self._replayed_orphans.add_from(schema, changes)

    def end_replay(self, *, has_later_check: bool) -> None:
        """Raise SerializationFailure if it has left an orphan that the commit is not going to look at."""
        space = self._space
        rows = self._replayed_orphans.remaining()
        if not (rows and space.has_foreign_keys):
            return
        for row in rows:
            if not has_later_check or not (space.defers_all or row.key.is_deferrable):
                raise not_serializable(f"another transaction has left a row of {row.key.child} without its parent")
        marks.hit("sql: another commit left an orphan on a branch")
        self._orphans.add(rows)

    def maybe_defer(self, exclusion: Exclusion, rowid: int) -> bool:
        """Leave the conflict of a replayed row to the commit, if its own statements may have caused that."""
        if not (self._own and exclusion.is_deferrable):
            return False
        self._space.deferrals.late[exclusion.name].add(rowid)
        return True

    def check_lost_locks(self) -> None:
        """Raise SerializationFailure if a commit has changed a row after the branch had locked it."""
        foreign = iter(self._foreign)
        while part := list(islice(foreign, _COMPARED_COUNT_MAX)):
            last_changes = dict(sorted(part))
            if any(last_changes.get(one.key, 0) > one.sequence for one in self._own):
                raise not_serializable("its locks were lost, and another transaction has changed its rows meanwhile")

    def check_invariants(self) -> None:
        """Assert that it knows all rows of the log."""
        assert len(self._own) == len(self._space.log), "each entry of the log has its key"
