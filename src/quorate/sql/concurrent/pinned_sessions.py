"""The session of a connection that has an isolation level."""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from quorate.base.common.sql_errors import OperationalError
from quorate.kernel.errors import Denied
from quorate.sql.concurrent.options import DriverOptions
from quorate.sql.databases.keys import Step, repeated
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import Store
from quorate.sqlbase.core import (
    Changes,
    Head,
    View,
    decode,
)


class LockNote(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Tables, each with the `wall_ms` of its last lock in the mode ACCESS EXCLUSIVE. See `read_locks.py`."""

    times: dict[str, int]


class PinnedSession(Session):
    """Shows SQLite the version that the workspace has chosen. Without one, it is an ordinary session."""

    pinned: View | None = None
    # Set while the driver commits: takes the changed blocks.
    on_commit: Callable[[View, Changes | None], View] | None = None

    def __init__(self, runner: Runner, store: Store, timeout_s: float, options: DriverOptions) -> None:
        super().__init__(runner, store, timeout_s)
        self.options = options
        # Whether its queries wait for LOCK TABLE, and `LockNote.times` as of the last head that it has read.
        self.heeds_locks = False
        self.lock_times: dict[str, int] = {}

    async def _read_head(self) -> Head:
        pages = self.store.pages
        if not self.heeds_locks:
            return await pages.read_head()
        head, note = await repeated(pages.db, partial(pages.keys.get_many, [pages.layout.head, pages.layout.lock_note]))
        self.lock_times = decode(note, LockNote).times if note else {}
        return pages.to_head(head)

    def read_view(self) -> View:
        """See `Session`."""
        return self.pinned or super().read_view()

    deferred_view = read_view

    def write_view(self) -> View:
        """See `Session`."""
        return self.pinned or super().write_view()

    def keep(self, head: Head) -> None:
        """See `Session`. The workspace keeps its own version, also while it visits another one."""
        if self.pinned is None:
            super().keep(head)

    def may_write(self) -> bool:
        """Return whether its login has the right to change the database."""
        try:
            self.require_right_to_write()
        except Denied:
            return False
        return True

    def stop_reading(self) -> None:
        """See `Session`."""
        if self.pinned is None:
            super().stop_reading()

    def stop_writing(self) -> None:
        """See `Session`."""
        if self.pinned is None:
            super().stop_writing()

    def release(self) -> None:
        """Give up the turn and the version, although they are still pinned. Any thread may call it."""
        self.give_up_turn()
        super().stop_reading()

    def commit(self, view: View, changes: Changes | None, steps: Sequence[Step]) -> View:
        """See `Session`."""
        if self.pinned is None:
            return super().commit(view, changes, steps)
        if self.on_commit is None:
            raise OperationalError("this cannot be done inside a transaction")
        return self.on_commit(view, changes)
